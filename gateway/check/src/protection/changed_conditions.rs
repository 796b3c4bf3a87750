//! Lists what changes the inputs of a condition under which a policy hides members. If two configs
//! have different lists, the condition may hold for fewer messages.

use expression::{Name as Variable, Spelling};
use gateway_routes::Matched;
use model::{Name, Policy, Route, TextOrSecret};
use policy::{Declaration, Stage};

use super::losses::View;

/// Something that decides an input of a condition.
#[derive(PartialEq)]
pub(super) enum Writer<'c> {
    /// The route changes a response header, in all responses or for one upstream.
    Header {
        upstream: Option<&'c Name>,
        name: String,
        change: HeaderChange<'c>,
    },
    /// The path pattern has a parameter after this many slashes.
    Parameter { name: String, slashes: usize },
    /// The condition computes the name of a parameter of this path pattern.
    Pattern(&'c str),
    /// A transformation, whose values the config chooses.
    Transform(&'c Policy),
    /// Another policy of this type.
    Other(&'c str),
}

#[derive(PartialEq)]
pub(super) enum HeaderChange<'c> {
    Remove,
    Set(&'c TextOrSecret),
    Add(&'c TextOrSecret),
}

/// Returns the writers for the conditions of `hider`, which has this position among `policies`.
/// `matched` is `None` for a step.
pub(super) fn find_writers<'c>(
    view: &'c View<'c>,
    matched: Option<Matched<'c>>,
    policies: &[Name],
    position: usize,
    hider: &Declaration,
) -> Vec<Writer<'c>> {
    let mut tested = hider.request_members.tested_variables.clone();
    tested.extend_from_slice(&hider.response_members.tested_variables);
    let mut writers = Vec::new();
    if tested.is_empty() {
        return writers;
    }

    // The search goes against the way of each message, because a writer has inputs of its own.
    type Test = fn(&Declaration, &[Variable]) -> bool;
    let later = policies[position + 1..]
        .iter()
        .map(|name| (name, writes_response as Test));
    let earlier = policies[..position]
        .iter()
        .rev()
        .map(|name| (name, writes_request as Test));
    for (name, writes) in later.chain(earlier) {
        if let Some(entry) = view.compiled.config.policies.get(name)
            && let Some(other) = view.affected.policy(name)
            && writes(other.declaration(), &tested)
        {
            tested.extend_from_slice(&other.declaration().variables);
            writers.push(match other.stage {
                Stage::Transform => Writer::Transform(&entry.spec),
                _ => Writer::Other(&entry.spec.kind),
            });
        }
    }

    if let Some(matched) = matched {
        writers.extend(find_header_changes(matched.route.spec(), &tested));
        let pattern = matched.pattern().text();
        let parameters = tested
            .iter()
            .filter(|name| name.as_str() == "request.params");
        writers.extend(parameters.filter_map(|parameter| find_parameter(pattern, parameter)));
    }
    writers
}

/// The route changes a response before the policies get it, and a request only after them.
fn find_header_changes<'c>(route: &'c Route, tested: &[Variable]) -> Vec<Writer<'c>> {
    let splits = route.upstreams.iter();
    let of_splits = splits.map(|split| (split.upstream.as_ref(), &split.response.headers));

    let mut writers = Vec::new();
    for (upstream, headers) in of_splits.chain([(None, &route.response.headers)]) {
        let removed = headers
            .remove
            .iter()
            .map(|name| (name, HeaderChange::Remove));
        let set = headers
            .set
            .iter()
            .map(|(name, value)| (name, HeaderChange::Set(value)));
        let added = headers
            .add
            .iter()
            .map(|(name, value)| (name, HeaderChange::Add(value)));
        for (name, change) in removed.chain(set).chain(added) {
            if reads_header(tested, "response.headers", name) {
                let name = name.to_ascii_lowercase();
                writers.push(Writer::Header {
                    upstream,
                    name,
                    change,
                });
            }
        }
    }
    writers
}

/// Returns where a template or a regex has the parameter that a variable reads.
fn find_parameter<'c>(pattern: &'c str, variable: &Variable) -> Option<Writer<'c>> {
    let Some(name) = variable.key() else {
        return Some(Writer::Pattern(pattern));
    };
    let spellings = [
        format!("{{{name}}}"),
        format!("{{{name}..."),
        format!("<{name}>"),
    ];
    let start = spellings.iter().find_map(|text| pattern.find(text))?;
    Some(Writer::Parameter {
        name: name.to_owned(),
        slashes: pattern[..start].matches('/').count(),
    })
}

/// True if a policy changes a part of the request that these variables read.
fn writes_request(writer: &Declaration, tested: &[Variable]) -> bool {
    let reads = |header: &str| {
        let is_cookies = |variable: &Variable| variable.as_str() == "request.cookies";
        reads_header(tested, "request.headers", header)
            || (header == "cookie" && tested.iter().any(is_cookies))
    };
    let reads_parameter = |parameter: &String| {
        tested.iter().any(|variable| {
            variable.as_str().starts_with("request.query")
                && variable.key().is_none_or(|key| {
                    // An expression or a wildcard can stand for any name.
                    parameter.contains(['{', '*']) || Spelling::Parameter.matches(parameter, key)
                })
        })
    };
    let mut headers = writer
        .written_request_headers
        .iter()
        .chain(&writer.removed_request_headers)
        .chain(&writer.identity_headers);
    headers.any(|header| reads(header.as_str()))
        || writer.changed_parameters.iter().any(reads_parameter)
}

/// True if a policy changes a part of the response that these variables read.
fn writes_response(writer: &Declaration, tested: &[Variable]) -> bool {
    let mut headers = writer
        .response_headers
        .iter()
        .chain(&writer.removed_response_headers);
    let reads_status = tested
        .iter()
        .any(|variable| variable.as_str() == "response.status");
    (reads_status && writer.changes_status)
        || headers.any(|header| reads_header(tested, "response.headers", header.as_str()))
}

/// True if a variable looks up this header in `lookup`, or computes the name.
fn reads_header(tested: &[Variable], lookup: &str, header: &str) -> bool {
    tested.iter().any(|variable| {
        variable.as_str() == lookup
            && variable
                .key()
                .is_none_or(|key| key.eq_ignore_ascii_case(header))
    })
}
