//! Finds headers and hosts of routes and sinks that have no effect, because an upstream replaces
//! them.

use std::collections::BTreeSet;

use super::Violations;
use crate::{Change, Config, Kind, Name, Route, Upstream, Visibility, route::HeaderChanges};

pub(super) fn check(after: &Config, change: &Change, violations: &mut Violations) {
    check_sinks(after, change, violations);
    check_routes(after, change, violations);
}

fn check_routes(after: &Config, change: &Change, violations: &mut Violations) {
    let replaces_any = |name: &Name| {
        after
            .upstreams
            .get(name)
            .is_some_and(|entry| entry.spec.token.is_some() || !entry.spec.headers.is_empty())
    };
    // A changed upstream can make the headers of its routes ineffective.
    let upstreams = change.put_names(Kind::Upstream);
    let upstreams: BTreeSet<&Name> = upstreams.filter(|name| replaces_any(name)).collect();
    let mut names: BTreeSet<&Name> = change.put_names(Kind::Route).collect();
    if !upstreams.is_empty() {
        let visibility = Visibility::new(after.team_of_change(&change.ops));
        for (name, _) in after.routes_using(Kind::Upstream, &upstreams) {
            if visibility.includes(name.as_str()) {
                names.insert(name);
            }
        }
    }

    for name in names {
        let Some(entry) = after.routes.get(name) else {
            continue;
        };
        for setting in route_settings(&entry.spec) {
            if let Some(reason) = common_replacement_reason(after, &setting) {
                violations.set_object(Kind::Route, name);
                violations.add(setting.location, format!("has no effect, because {reason}"));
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
            if let Some(reason) = replacement_reason(&upstream.spec, header) {
                let message = format!(
                    "has no effect, because the upstream {} {reason}",
                    sink.spec.upstream
                );
                violations.add(format!("headers.{header}"), message);
            }
        }
    }
}

/// If all upstreams of a setting replace its header, returns the reason of the first upstream.
fn common_replacement_reason(config: &Config, setting: &HeaderSetting<'_>) -> Option<String> {
    let mut first_reason = None;
    for &name in &setting.upstreams {
        let upstream = config.upstreams.get(name)?;
        let reason = replacement_reason(&upstream.spec, setting.header)?;
        if first_reason.is_none() {
            first_reason = Some(format!("the upstream {name} {reason}"));
        }
    }
    first_reason
}

/// Says why an upstream replaces this header, and what to do. Returns `None` if it does not.
fn replacement_reason(upstream: &Upstream, header: &str) -> Option<String> {
    let header = normalise_name(header);
    let headers = &upstream.headers;
    if let Some(name) = headers.keys().find(|name| normalise_name(name) == header) {
        return Some(format!(
            "replaces it with its `headers.{name}`: remove one of them"
        ));
    }

    let reason = match header.as_str() {
        "authorization" if upstream.token.is_some() => {
            "replaces it with its `token`: remove one of them"
        }
        "host" if headers.values().any(|value| value.secret().is_some()) => {
            "has a secret in `headers`, and so sends the address of the target as Host: \
             set `headers.host` of the upstream instead"
        }
        _ => return None,
    };
    Some(reason.to_owned())
}

/// Returns the same spelling for header names that differ only in case and punctuation.
fn normalise_name(name: &str) -> String {
    name.to_ascii_lowercase()
        .replace(|char: char| !char.is_ascii_alphanumeric(), "-")
}

/// A header that a route sets.
struct HeaderSetting<'r> {
    /// The path of the field within the route.
    location: String,
    header: &'r str,
    /// The upstreams that the value is for.
    upstreams: Vec<&'r Name>,
}

/// Returns all headers that a route sets for targets, including `Host`.
fn route_settings(route: &Route) -> Vec<HeaderSetting<'_>> {
    let mut upstreams: Vec<&Name> = route.forwards_to().collect();
    let mut settings = header_settings("request", &route.request.headers, &upstreams);
    if route.request.host.is_some() {
        // Mirrored requests keep the host, so it has an effect unless their upstreams replace it
        // too.
        upstreams.extend(route.mirror.iter().map(|mirror| &mirror.upstream));
        settings.push(HeaderSetting {
            location: "request.host".to_owned(),
            header: "host",
            upstreams,
        });
    }

    for (index, split) in route.upstreams.iter().enumerate() {
        let field = format!("upstreams[{index}].request");
        let mut upstreams = Vec::from_iter(&split.upstream);
        settings.extend(header_settings(&field, &split.request.headers, &upstreams));
        if split.request.host.is_some() {
            upstreams.extend(route.mirror.iter().map(|mirror| &mirror.upstream));
            settings.push(HeaderSetting {
                location: format!("{field}.host"),
                header: "host",
                upstreams,
            });
        }
    }

    for (index, mirror) in route.mirror.iter().enumerate() {
        let field = format!("mirror[{index}].request");
        settings.extend(header_settings(
            &field,
            &mirror.request.headers,
            &[&mirror.upstream],
        ));
    }

    for (name, step) in route.compose.iter().flat_map(|compose| &compose.steps) {
        for header in step.headers.keys() {
            settings.push(HeaderSetting {
                location: format!("compose.steps.{name}.headers.{header}"),
                header,
                upstreams: vec![&step.upstream],
            });
        }
        for (index, header) in step.send.iter().enumerate() {
            settings.push(HeaderSetting {
                location: format!("compose.steps.{name}.send[{index}]"),
                header,
                upstreams: vec![&step.upstream],
            });
        }
    }
    settings
}

fn header_settings<'r>(
    field: &str,
    changes: &'r HeaderChanges,
    upstreams: &[&'r Name],
) -> Vec<HeaderSetting<'r>> {
    let mut settings = Vec::new();
    for (verb, values) in [("set", &changes.set), ("add", &changes.add)] {
        for header in values.keys() {
            settings.push(HeaderSetting {
                location: format!("{field}.headers.{verb}.{header}"),
                header,
                upstreams: upstreams.to_vec(),
            });
        }
    }
    settings
}
