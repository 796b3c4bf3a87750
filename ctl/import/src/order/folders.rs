//! Keeps the redirect from `/docs` to `/docs/` for a site that is served below `/docs`.
//!
//! A site sends this redirect only if its route replaces a prefix. After any other rewrite, the
//! site sees `/` for both paths, and serves its index at a URL that breaks relative links.

use serde_json::json;

use crate::{
    path::Path,
    rule::{Rewrite, Rule},
};

/// Returns the prefix of `path` if it stands for the top folder of the rule's site, and also
/// matches without a trailing slash.
pub(super) fn find_top_folder<'p>(rule: &Rule, path: &'p Path) -> Option<&'p str> {
    let Path::Below(folder) = path else {
        return None;
    };
    let serves_site = rule.treatment.action.contains_key("site");
    (serves_site && rule.new_prefix() == Some("")).then_some(folder.as_str())
}

/// Makes the rule redirect to `folder` with a trailing slash. It keeps its policies and response
/// headers, because nginx applies them to this redirect too.
pub(super) fn redirect_to_slash(rule: &mut Rule, folder: &str) {
    let path = format!("{}/", model::template::escape(folder));
    let action = json!({"status": 301, "path": {"full": path}});
    rule.treatment.answer("redirect", action);
    rule.treatment.rewrite = Rewrite::None;
}

/// Moves the path of a site's top folder to a new rule that redirects, and returns that rule.
/// Returns `None` unless the only condition of `rule` has such a path.
pub(super) fn split_off_redirect(rule: &mut Rule) -> Option<Rule> {
    let [condition] = &rule.conditions[..] else {
        return None;
    };
    let folder = find_top_folder(rule, &condition.path)?.to_owned();

    let mut redirect = super::synthetic_copy(rule);
    redirect.name.push_str("-slash");
    redirect_to_slash(&mut redirect, &folder);
    redirect.conditions[0].path = Path::Exact(folder.clone());
    rule.conditions[0].path = Path::Inside(folder);
    Some(redirect)
}
