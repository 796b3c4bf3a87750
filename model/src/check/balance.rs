//! Validates the load balancing settings of an upstream.

use super::{Violations, text};
use crate::{
    Upstream,
    upstream::{Balance, HashKey, SameSite, Sticky},
};

pub(super) fn check(upstream: &Upstream, violations: &mut Violations) {
    if let Balance::Maglev(hashing) = &upstream.balance {
        check_key("balance.maglev.by", &hashing.by, violations);
    }
    if let Some(sticky) = &upstream.sticky {
        check_sticky(sticky, violations);
    }
    for (index, target) in upstream.targets.iter().enumerate() {
        if let Some(zone) = &target.zone
            && !zone.bytes().all(|byte| byte.is_ascii_graphic())
        {
            violations.add(
                format!("targets[{index}].zone"),
                "must have only visible ASCII characters",
            );
        }
    }
}

/// Checks the key by which `maglev` or a canary divides requests.
pub(super) fn check_key(location: &str, key: &HashKey, violations: &mut Violations) {
    let (field, result) = match key {
        HashKey::Address | HashKey::Query(_) => return,
        HashKey::Header(name) => ("header", text::parse_header_name(name).map(drop)),
        HashKey::Cookie(name) => ("cookie", check_cookie_name(name)),
    };
    violations.report(format!("{location}.{field}"), result);
}

fn check_sticky(sticky: &Sticky, violations: &mut Violations) {
    violations.report("sticky.cookie", check_cookie_name(&sticky.cookie));

    let path = &sticky.path;
    // The characters that are allowed in the value of a cookie attribute (RFC 6265, section 4.1.1).
    let is_allowed = |byte: u8| (b' '..=b'~').contains(&byte) && byte != b';';
    if !path.starts_with('/') || !path.bytes().all(is_allowed) {
        violations.add(
            "sticky.path",
            format!(
                "{path:?} is not a valid cookie path: it must begin with / and must not contain ;"
            ),
        );
    }

    // RFC 6265bis, section 4.1.3.
    let name = sticky.cookie.to_ascii_lowercase();
    let is_for_host = name.starts_with("__host-");
    if (is_for_host || name.starts_with("__secure-")) && !sticky.secure {
        violations.add(
            "sticky.cookie",
            "has a prefix that browsers only accept with secure: true",
        );
    }
    if is_for_host && path != "/" {
        violations.add(
            "sticky.path",
            "must be /, or browsers refuse a cookie with the prefix __Host-",
        );
    }
    if sticky.same_site == Some(SameSite::None) && !sticky.secure {
        violations.add(
            "sticky.same_site",
            "is none, but browsers only accept this with secure: true",
        );
    }
}

/// A cookie name is a token, like a header name (RFC 6265, section 4.1.1).
fn check_cookie_name(name: &str) -> Result<(), String> {
    text::parse_header_name(name)
        .map(drop)
        .map_err(|_| format!("{name:?} is not a valid cookie name"))
}
