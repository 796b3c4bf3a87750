//! Finds headers and hosts of routes and sinks that have no effect, because an upstream replaces
//! them.

use super::Violations;
use crate::{Change, Config, Kind, Name, Route, Upstream, route::HeaderChanges};

pub(super) fn check(after: &Config, change: &Change, violations: &mut Violations) {
    check_sinks(after, change, violations);

    let replaces_any = |name: &Name| {
        after
            .upstreams
            .get(name)
            .is_some_and(|entry| entry.spec.token.is_some() || !entry.spec.headers.is_empty())
    };
    let names: Vec<&Name> = if change.put_names(Kind::Upstream).any(replaces_any) {
        after.routes.keys().collect()
    } else {
        change.put_names(Kind::Route).collect()
    };
    for name in names {
        let Some(entry) = after.routes.get(name) else {
            continue;
        };
        for (location, header, upstreams) in settings(&entry.spec) {
            let reason = |upstream: &Name| {
                let reason = replacement(&after.upstreams.get(upstream)?.spec, header)?;
                Some(format!("the upstream {upstream} {reason}"))
            };
            let reasons: Option<Vec<String>> = upstreams.into_iter().map(reason).collect();
            if let Some(reason) = reasons.unwrap_or_default().first() {
                violations.set_object(Kind::Route, name);
                violations.add(location, format!("has no effect, because {reason}"));
            }
        }
    }
}

fn check_sinks(after: &Config, change: &Change, violations: &mut Violations) {
    for name in change.put_names(Kind::Sink) {
        let Some(sink) = after.sinks.get(name) else {
            continue;
        };
        let Some(upstream) = after.upstreams.get(&sink.spec.upstream) else {
            continue;
        };
        violations.set_object(Kind::Sink, name);
        for header in sink.spec.headers.keys() {
            if let Some(reason) = replacement(&upstream.spec, header) {
                let message = format!(
                    "has no effect, because the upstream {} {reason}",
                    sink.spec.upstream
                );
                violations.add(format!("headers.{header}"), message);
            }
        }
    }
}

/// Says why an upstream replaces this header, and what to do. Returns `None` if it does not.
fn replacement(upstream: &Upstream, header: &str) -> Option<String> {
    let spelling = |name: &str| {
        name.to_ascii_lowercase()
            .replace(|char: char| !char.is_ascii_alphanumeric(), "-")
    };
    let header = spelling(header);
    if let Some(name) = upstream
        .headers
        .keys()
        .find(|name| spelling(name) == header)
    {
        return Some(format!(
            "replaces it with its `headers.{name}`: remove one of them"
        ));
    }

    let reason = match header.as_str() {
        "authorization" if upstream.token.is_some() => {
            "replaces it with its `token`: remove one of them"
        }
        "host"
            if upstream
                .headers
                .values()
                .any(|value| value.secret().is_some()) =>
        {
            "has a secret in `headers`, and so sends the address of the target as Host: \
             set `headers.host` of the upstream instead"
        }
        _ => return None,
    };
    Some(reason.to_owned())
}

/// A location at which a route sets a header, the header, and the upstreams that the value is for.
type Setting<'r> = (String, &'r str, Vec<&'r Name>);

/// Returns all headers that a route sets for targets, including `Host`.
fn settings(route: &Route) -> Vec<Setting<'_>> {
    let mut all: Vec<&Name> = route.forwards_to().collect();
    let mut settings = header_settings("request", &route.request.headers, &all);
    if route.request.host.is_some() {
        // Copies keep the host, but not the other headers that the upstream replaces.
        all.extend(route.mirror.iter().map(|mirror| &mirror.upstream));
        settings.push(("request.host".to_owned(), "host", all));
    }
    for (at, split) in route.upstreams.iter().enumerate() {
        let field = format!("upstreams[{at}].request");
        let mut own = Vec::from_iter(&split.upstream);
        settings.extend(header_settings(&field, &split.request.headers, &own));
        if split.request.host.is_some() {
            own.extend(route.mirror.iter().map(|mirror| &mirror.upstream));
            settings.push((format!("{field}.host"), "host", own));
        }
    }

    for (at, mirror) in route.mirror.iter().enumerate() {
        let field = format!("mirror[{at}].request");
        settings.extend(header_settings(
            &field,
            &mirror.request.headers,
            &[&mirror.upstream],
        ));
    }

    for (name, step) in route.compose.iter().flat_map(|compose| &compose.steps) {
        let set = step
            .headers
            .keys()
            .map(|header| (format!("headers.{header}"), header));
        let sent = step
            .send
            .iter()
            .enumerate()
            .map(|(at, header)| (format!("send[{at}]"), header));
        for (field, header) in set.chain(sent) {
            settings.push((
                format!("compose.steps.{name}.{field}"),
                header.as_str(),
                vec![&step.upstream],
            ));
        }
    }
    settings
}

fn header_settings<'r>(
    field: &str,
    changes: &'r HeaderChanges,
    upstreams: &[&'r Name],
) -> Vec<Setting<'r>> {
    let mut settings = Vec::new();
    for (verb, values) in [("set", &changes.set), ("add", &changes.add)] {
        for header in values.keys() {
            settings.push((
                format!("{field}.headers.{verb}.{header}"),
                header.as_str(),
                upstreams.to_vec(),
            ));
        }
    }
    settings
}
