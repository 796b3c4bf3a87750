//! The middleware `redirectRegex`, if it changes only the scheme and the host.
//!
//! Instead of translating the regex, this module runs it on sample URLs for each host and scheme of
//! the rule. If all keep their path and get the same new origin, a fixed redirect is equivalent.

use regex::Regex;
use serde_json::json;

use crate::{address::Address, node::Node, rule::Rule};

/// The paths of the sample URLs. Two are enough, because the regex has no condition for the path.
const PROBES: [&str; 2] = ["/", "/a/b?c=d"];

/// Applies the middleware to a rule with one condition. Returns `None` if its requests would need
/// different redirects.
pub(super) fn by_regex(config: &Node, rule: &mut Rule) -> Option<()> {
    let pattern = config.text("regex")?;
    let replacement = config.text("replacement")?;
    let has_exact_hosts =
        !rule.hosts.is_empty() && rule.hosts.iter().all(|host| !host.contains('*'));
    if !has_exact_hosts || !ignores_path(pattern) {
        return None;
    }

    let regex = Regex::new(pattern).ok()?;
    let schemes = match rule.conditions.first()?.scheme {
        Some(scheme) => vec![scheme],
        None if rule.treatment.https_redirect => vec!["https"],
        None => vec!["http", "https"],
    };

    // The new origin of each request, or `None` if the request passes.
    let mut origins = Vec::new();
    for host in &rule.hosts {
        for scheme in &schemes {
            for path in PROBES {
                let old = format!("{scheme}://{host}{path}");
                let new = regex.replace_all(&old, replacement);
                if new == old {
                    origins.push(None);
                } else {
                    origins.push(Some(new.strip_suffix(path)?.to_owned()));
                }
            }
        }
    }

    origins.dedup();
    let [origin] = &origins[..] else { return None };
    let Some(origin) = origin else {
        // None of the rule's requests is redirected.
        return Some(());
    };

    let target = Address::parse(origin).filter(|target| target.path.is_empty())?;
    let status = if config.is_on("permanent") { 301 } else { 302 };
    let mut redirect = json!({"status": status, "scheme": target.scheme, "host": target.host});
    let has_custom_port = target.authority() != target.host;
    if has_custom_port {
        redirect["port"] = json!(target.port);
    }
    rule.treatment.answer("redirect", redirect);
    Some(())
}

/// True if the regex consists of a condition for the origin and a group for the rest of the URL.
fn ignores_path(pattern: &str) -> bool {
    // The slash in `[^/]` doesn't begin a path, so replace the class with any letter.
    let pattern = pattern.replace("\\/", "/").replace("[^/]", "x");
    let pattern = pattern.trim_end_matches('$');
    let origin = ["(.*)", "(.+)", "(/.*)"]
        .iter()
        .find_map(|rest| pattern.strip_suffix(*rest));
    let Some((_, host)) = origin.and_then(|origin| origin.split_once("://")) else {
        return false;
    };

    let host = host.trim_end_matches('/');
    !["/", ".*", ".+"].iter().any(|part| host.contains(*part))
}
