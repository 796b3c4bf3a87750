//! The forms of `server_name`, as host patterns of Phalanx.

use regex_syntax::hir::{Hir, HirKind};

use crate::{host, pattern, text::literal};

/// The maximum number of hosts that one regex may stand for.
const HOSTS_MAX: usize = 64;

/// Returns the host patterns for a name, or `None` if no patterns can express it. `domains` replace
/// a wildcard at the end. A placeholder such as `_` has no patterns.
pub(super) fn hosts(name: &str, domains: &[String]) -> Option<Vec<String>> {
    let patterns = match (name.strip_prefix('~'), name.strip_prefix('.')) {
        (Some(regex), _) => expand_regex(regex)?,
        _ if name == "$hostname" || !name.contains(char::is_alphanumeric) => Vec::new(),
        // `.example.com` stands for the domain and all of its subdomains.
        (_, Some(rest)) => vec![rest.to_owned(), format!("*.{rest}")],
        _ => vec![name.to_owned()],
    };

    let mut hosts = Vec::new();
    for pattern in patterns {
        match pattern.strip_suffix(".*") {
            Some(_) if domains.is_empty() => return None,
            Some(start) => hosts.extend(domains.iter().map(|domain| format!("{start}.{domain}"))),
            None => hosts.push(pattern),
        }
    }

    for host in &mut hosts {
        host.make_ascii_lowercase();
    }
    hosts
        .iter()
        .all(|name| name == host::ANY || host::is_valid(name))
        .then_some(hosts)
}

/// Returns an expression that is true for at least the hosts of a name. Returns `None` if these
/// hosts are unknown.
pub(super) fn to_expression(name: &str) -> Option<String> {
    let regex = match (name.strip_prefix('~'), name.strip_prefix('.')) {
        (Some(regex), _) => pattern::without_look_around(regex)?,
        _ if name.contains('$') => return None,
        (_, Some(domain)) => format!(r"(^|\.){}$", regex::escape(domain)),
        _ => format!("^{}$", regex::escape(name).replace(r"\*", ".+")),
    };
    let regex = literal(&format!("(?i){regex}"));
    Some(format!("request.host.matches({regex})"))
}

/// Lists the texts that a regex for hosts matches. `*` stands for a repetition or an open end.
pub(super) fn expand_regex(regex: &str) -> Option<Vec<String>> {
    let mut texts = expand(&base::regex::parse(regex).ok()?)?;
    for text in &mut texts {
        if !regex.starts_with('^') && text.starts_with('.') {
            text.insert(0, '*');
        }
        if !regex.ends_with('$') && text.ends_with('.') {
            text.push('*');
        }
    }
    Some(texts)
}

fn expand(hir: &Hir) -> Option<Vec<String>> {
    let texts = match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => vec![String::new()],
        HirKind::Literal(literal) => vec![String::from_utf8_lossy(&literal.0).into_owned()],
        // People rarely escape the dots of a host.
        HirKind::Class(_) if base::regex::parse(".").is_ok_and(|dot| dot == *hir) => {
            vec![".".to_owned()]
        }
        HirKind::Class(_) => return None,
        HirKind::Capture(capture) => expand(&capture.sub)?,
        HirKind::Repetition(optional) if optional.max == Some(1) => {
            [vec![String::new()], expand(&optional.sub)?].concat()
        }
        HirKind::Repetition(_) => vec!["*".to_owned()],
        HirKind::Alternation(parts) => parts
            .iter()
            .map(expand)
            .collect::<Option<Vec<_>>>()?
            .concat(),
        HirKind::Concat(parts) => {
            let mut texts = vec![String::new()];
            for part in parts {
                let suffixes =
                    expand(part).filter(|suffixes| suffixes.len() * texts.len() <= HOSTS_MAX)?;
                let mut longer = Vec::new();
                for prefix in &texts {
                    longer.extend(suffixes.iter().map(|suffix| format!("{prefix}{suffix}")));
                }
                texts = longer;
            }
            texts
        }
    };
    (texts.len() <= HOSTS_MAX).then_some(texts)
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_become_host_patterns() {
        for (name, want) in [
            ("_", Some("")),
            (".A.example", Some("a.example *.a.example")),
            ("git.*", Some("git.example")),
            (r"~^(www\.)?a.example$", Some("a.example www.a.example")),
            (r"~^(?<user>.+)\.example$", Some("*.example")),
            (r"~^(git|code)\.", Some("git.example code.example")),
            ("~.*", Some("*")),
            (r"~^node\d+\.example$", None),
            ("${HOST}", None),
        ] {
            let hosts = super::hosts(name, &["example".to_owned()]).map(|hosts| hosts.join(" "));
            assert_eq!(hosts.as_deref(), want, "{name}");
        }
    }
}
