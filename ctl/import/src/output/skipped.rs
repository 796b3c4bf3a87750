//! Reports the parts of a config that an import leaves out.

use std::collections::BTreeSet;

use model::check::PROTECTED_HEADERS;

use super::Output;
use crate::{Effect, node::Node, report::Origin, rule::Rule};

impl Output {
    /// Reports the options of an object that the importer has not read, except for those in
    /// `ignored`. `what` names the object for the user, and `rules` are the rules that use it.
    pub(crate) fn report_unread(
        &mut self,
        what: &str,
        object: &Node,
        ignored: &[&str],
        rules: &[Origin],
    ) {
        let unread = object.unread(ignored);
        let Some((_, first)) = unread.first() else {
            return;
        };
        let names: BTreeSet<String> = unread.iter().map(|(path, _)| format!("`{path}`")).collect();
        let names = Vec::from_iter(names).join(", ");
        let text = format!("these options of {what} are left out: {names}");
        self.report_change(&first.position, text.as_str());
        for rule in rules {
            self.findings
                .add_rule(Effect::Changed, &first.position, &text, rule.clone());
        }
    }

    /// Removes and reports the changes to headers that routes can't make.
    pub(super) fn drop_reserved_headers(&mut self, rule: &mut Rule) {
        let treatment = &mut rule.treatment;
        for (headers, is_response) in [
            (&mut treatment.request, false),
            (&mut treatment.response, true),
        ] {
            let mut keep = |name: &str, is_removal: bool| {
                let name = name.to_ascii_lowercase();
                let is_reserved = PROTECTED_HEADERS.contains(&name.as_str())
                    || (is_response && is_removal && name == "date");
                if is_reserved {
                    let text = format!(
                        "the change of the header `{name}` is left out: the gateway sets it"
                    );
                    self.findings
                        .add_route(Effect::Changed, &rule.position, &text, &rule.name);
                }
                !is_reserved
            };
            headers.remove.retain(|name| keep(name, true));
            headers.set.retain(|name, _| keep(name, false));
            headers.add.retain(|name, _| keep(name, false));
        }
        // A request has only one id.
        if let Some(id) = treatment.request.add.remove("x-request-id") {
            treatment.request.set.insert("x-request-id".to_owned(), id);
        }
    }
}
