//! Reports the parts of a config that an import leaves out.

use std::collections::BTreeSet;

use model::check::PROTECTED_HEADERS;

use super::Output;
use crate::{
    Effect,
    node::Node,
    report::Origin,
    rule::{Headers, Rule},
};

impl Output {
    /// Reports the options of an object that the importer has not read, except for those in
    /// `ignored`. `subject` names the object for the user, and `rules` are the rules that use it.
    pub(crate) fn report_unread(
        &mut self,
        subject: &str,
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
        let text = format!("these options of {subject} are left out: {names}");
        self.report_change(&first.position, text.as_str());
        for rule in rules {
            self.findings
                .add_rule(Effect::Changed, &first.position, &text, rule.clone());
        }
    }

    /// Removes and reports the changes to headers that routes can't make.
    pub(super) fn drop_reserved_headers(&mut self, rule: &mut Rule) {
        let treatment = &mut rule.treatment;
        let mut dropped = take_reserved(&mut treatment.request, &[]);
        dropped.extend(take_reserved(&mut treatment.response, &["date"]));
        for name in dropped {
            let name = name.to_ascii_lowercase();
            let text =
                format!("the change of the header `{name}` is left out: the gateway sets it");
            self.findings
                .add_route(Effect::Changed, &rule.position, &text, &rule.name);
        }

        // A request has only one id, so replace the header instead of adding a second value.
        if let Some(id) = treatment.request.add.remove("x-request-id") {
            treatment.request.set.insert("x-request-id".to_owned(), id);
        }
    }
}

/// Takes out the changes to protected headers, and the removals of `mandatory` headers. Returns
/// the names of these headers.
fn take_reserved(headers: &mut Headers, mandatory: &[&str]) -> Vec<String> {
    let mut names: Vec<String> = headers
        .remove
        .extract_if(.., |name| {
            is_protected(name)
                || mandatory
                    .iter()
                    .any(|header| name.eq_ignore_ascii_case(header))
        })
        .collect();
    for values in [&mut headers.set, &mut headers.add] {
        names.extend(values.keys().filter(|name| is_protected(name)).cloned());
        values.retain(|name, _| !is_protected(name));
    }
    names
}

fn is_protected(header: &str) -> bool {
    PROTECTED_HEADERS.contains(&header.to_ascii_lowercase().as_str())
}
