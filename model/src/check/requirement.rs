//! Validates requirements.
//!
//! The entries of `for` and `except` are called shares. Each selects requests by host, by path
//! prefix, or by both.

use super::{Violations, foreign_syntax, path, route::check_policies, text};
use crate::{
    Requirement,
    requirement::{SHARES_MAX, Share},
};

pub(super) fn check(requirement: &Requirement, violations: &mut Violations) {
    check_policies("policies", &requirement.policies, violations);

    for (index, share) in requirement.shares.iter().enumerate().take(SHARES_MAX) {
        let location = format!("for[{index}]");
        check_entry(&location, share, &requirement.shares[..index], violations);
        if requirement.exempts_share(share) {
            let message = format!(
                "{share:?} has no effect, because `except` contains it and wins: narrow `except`"
            );
            violations.add(location, message);
        }
    }

    for (index, share) in requirement.except.iter().enumerate().take(SHARES_MAX) {
        let location = format!("except[{index}]");
        check_entry(&location, share, &requirement.except[..index], violations);
        if matches!(share.as_str(), "/" | "*/") {
            let message =
                format!("{share:?} would exempt all requests: it includes all paths below it");
            violations.add(location, message);
        }
    }
}

/// Checks that a share is valid, and repeats no `earlier` entry of its list.
pub(super) fn check_entry(
    location: &str,
    share: &str,
    earlier: &[String],
    violations: &mut Violations,
) {
    violations.report(location, check_share(share));

    let parsed = Share::parse(share);
    if earlier.iter().any(|entry| Share::parse(entry) == parsed) {
        violations.add(location, format!("{share:?} occurs twice"));
    }
}

/// Accepts `HOST`, `HOST/PREFIX` or `/PREFIX`. The prefix must have its plainest spelling, because
/// all other spellings of a request's path are reduced to it.
fn check_share(share: &str) -> Result<(), String> {
    let Share { host, prefix } = Share::parse(share);
    if share.is_empty() || share.contains("://") {
        return Err(format!(
            "{share:?} must be HOST, HOST/PREFIX or /PREFIX, as api.example/admin"
        ));
    }
    if !host.is_empty() {
        text::check_host_pattern(host)?;
    }
    if foreign_syntax::check_literal(prefix).is_err()
        || prefix.contains(';')
        || share.contains("//")
    {
        return Err(format!(
            "{share:?} must have a plain prefix, without wildcards, placeholders, a query, `;` \
             and `//`: it includes all paths below it. A segment that really has such characters \
             can only be covered together with its whole parent"
        ));
    }

    if !prefix.split('%').skip(1).all(is_needed_escape) {
        return Err(format!(
            "{share:?} may have escapes only for spaces and characters outside ASCII, in upper \
             case, as %20 and %C3%BC"
        ));
    }
    if prefix.is_empty() {
        Ok(())
    } else {
        let is_raw = false;
        path::check_path(prefix, is_raw)
    }
}

/// True if the text after a `%` encodes a space or a byte outside ASCII, in upper case.
fn is_needed_escape(after_percent: &str) -> bool {
    let Some(digits) = after_percent.get(..2) else {
        return false;
    };
    if digits.contains(char::is_lowercase) {
        return false;
    }
    u8::from_str_radix(digits, 16).is_ok_and(|byte| byte == b' ' || !byte.is_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_on_all_hosts_is_one_share_in_both_spellings() {
        let spec = serde_json::json!({"policies": ["p"], "for": ["/admin", "*/admin/"]});
        let mut violations = Violations {
            list: Vec::new(),
            object: String::new(),
        };
        check(&serde_json::from_value(spec).unwrap(), &mut violations);
        assert!(violations.list[0].message.contains("occurs twice"));
    }

    #[test]
    fn an_exception_for_all_requests_is_refused() {
        let spec = serde_json::json!({"policies": ["p"], "except": ["/health", "/"]});
        let mut violations = Violations {
            list: Vec::new(),
            object: String::new(),
        };
        check(&serde_json::from_value(spec).unwrap(), &mut violations);
        assert!(
            violations.list[0]
                .message
                .contains("would exempt all requests")
        );
    }

    #[test]
    fn shares_that_would_miss_requests_are_refused() {
        let pattern = regex::Regex::new(crate::pattern::SHARE).unwrap();
        for share in [
            "/admin",
            "*/admin",
            "/",
            "a.example",
            "*.example/",
            "[::1]/a",
            "a/Admin/@b/",
            "a/caf%C3%A9%20b",
        ] {
            assert!(
                check_share(share).is_ok() && pattern.is_match(share),
                "{share}"
            );
        }

        let bad = "//admin **/a */a/* A.example a:443/b https://a/b a. a/b/* a/{id} a/b;c a//b \
                   a// a/b/.. a/%61 a/b%2Fc a/%c3%a9 a/% a/b?c a/:id /a$ /a/.+ /v[0-9] a/\u{e9}";
        for share in bad.split(' ').chain([""]) {
            assert!(check_share(share).is_err(), "{share}");
        }
    }
}
