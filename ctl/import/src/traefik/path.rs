//! Middlewares that change the path. Phalanx replaces the part of the path that a route has
//! matched, so each change is applied to the path in the rule of the router.

use super::texts;
use crate::{
    node::Node,
    path::Path,
    pattern,
    rule::{Rewrite, Rule},
    text,
};

/// Applies a middleware to a rule with one condition. Returns `None` if its requests would need
/// different changes.
pub(super) fn change(kind: &str, config: &Node, rule: &mut Rule) -> Option<()> {
    let matched = rule.conditions.first()?.path.clone();
    if kind == "replacepath" {
        rule.treatment.rewrite = Rewrite::Full(config.text("path")?.to_owned());
        return Some(());
    }
    if kind == "replacepathregex" {
        return replace_by_regex(config, &matched, rule);
    }

    // The path prefix after the earlier middlewares, and whether it is the whole path.
    let (current, is_full_path) = match (&rule.treatment.rewrite, &matched) {
        (Rewrite::Full(path), _) | (Rewrite::None, Path::Exact(path)) => (path.clone(), true),
        (Rewrite::Prefix(path), _) | (Rewrite::None, Path::Start(path) | Path::Below(path)) => {
            (path.clone(), false)
        }
        _ => return None,
    };
    let new_path = match kind {
        "addprefix" => format!("{}{current}", config.text("prefix")?.trim_end_matches('/')),
        // `stripPrefix` removes the first prefix that matches.
        _ => {
            let prefixes = texts(config, "prefixes");
            let may_match = |prefix: &&String| {
                current.starts_with(*prefix) || (!is_full_path && prefix.starts_with(&current))
            };
            let Some(prefix) = prefixes.iter().find(may_match) else {
                // The middleware changes none of this rule's requests.
                return Some(());
            };

            // Give up if only some requests have the prefix, or if it ends within a segment.
            let rest = current.strip_prefix(prefix.trim_end_matches('/'))?;
            if !rest.is_empty() && !rest.starts_with('/') {
                return None;
            }
            rule.treatment.request.set.insert(
                "x-forwarded-prefix".to_owned(),
                model::template::escape(prefix),
            );
            rest.to_owned()
        }
    };

    rule.treatment.rewrite = if is_full_path {
        Rewrite::full_or_root(new_path)
    } else {
        Rewrite::Prefix(new_path.trim_end_matches('/').to_owned())
    };
    Some(())
}

/// Translates `replacePathRegex` if its regex is the rule's prefix plus one capture group.
fn replace_by_regex(config: &Node, matched: &Path, rule: &mut Rule) -> Option<()> {
    let regex = config.text("regex")?;
    let Path::Start(start) = matched else {
        return None;
    };

    let old = regex
        .strip_prefix('^')?
        .trim_end_matches('$')
        .strip_suffix("(.*)")?;
    let is_rule_prefix = old == start && pattern::literal_start(old) == *start;
    if rule.treatment.rewrite != Rewrite::None || !is_rule_prefix {
        return None;
    }

    let new = text::translate_replacement(&config.text("replacement")?.replace("${1}", "$1"))?;
    rule.conditions.first_mut()?.path = Path::Regex(format!("{old}(.*)"));
    rule.treatment.rewrite = Rewrite::Parts(new);
    Some(())
}
