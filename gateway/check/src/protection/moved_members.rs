//! Finds the members that a policy no longer hides, because another policy moves them first. After
//! `{'data': body}`, a removal of `ssn` misses `data.ssn`. A policy also stops hiding members if
//! the route or another policy changes what its condition reads.

use std::collections::BTreeSet;

use expression::Spelling;
use gateway_routes::Matched;
use model::{Name, Policy, Route, TextOrSecret};
use policy::{BodyMembers, Declaration, Stage};

use super::{losses::View, replacements::replaces};

const WHOLE_BODY: &[String] = &[];

/// The policies of a route or a step in one version of the config, in the order in which they get a
/// request.
pub(super) struct Chain<'c> {
    view: &'c View<'c>,
    policies: Box<[Name]>,
    /// `None` for a step.
    route: Option<&'c Route>,
}

/// Something that changes an input of a condition.
#[derive(PartialEq)]
enum Writer<'c> {
    /// The route sets or adds this response header, or removes it.
    Route(String, Option<&'c TextOrSecret>),
    /// A transformation, whose values the config chooses.
    Transform(&'c Policy),
    /// Another policy of this type.
    Other(&'c str),
}

impl<'c> Chain<'c> {
    /// The order comes from the config, because a view has not compiled the changed policies.
    pub(super) fn for_request(view: &'c View<'c>, matched: Matched<'c>) -> Self {
        let route = matched.route;
        let listed = view.compiled.config.policies_of(&route.name, route.spec());
        let mut names = listed.names();
        names.retain(|name| matched.runs(name));
        Self {
            view,
            policies: view.affected.kinds.sort(names),
            route: Some(route.spec()),
        }
    }

    pub(super) fn for_step(view: &'c View<'c>, names: &[Name]) -> Self {
        Self {
            view,
            policies: view.affected.kinds.sort(names.iter().collect()),
            route: None,
        }
    }

    /// True if `new` moves a member past the successor of `policy`, and this chain does not. Also
    /// true if the condition of `policy` gets other inputs there.
    pub(super) fn is_undone_in(&self, new: &Chain<'_>, policy: &Name) -> bool {
        let Some(hider) = self.view.affected.policy(policy) else {
            return false;
        };
        let hider = hider.declaration();
        let old_position = self.policies.iter().position(|own| own == policy);
        let mut successors = new.policies.iter();
        let new_position = successors.position(|own| replaces(new.view, own, self.view, policy));
        let Some((old_position, new_position)) = old_position.zip(new_position) else {
            return false;
        };

        let old_moved = self.find_moved(old_position, hider);
        !new.find_moved(new_position, hider).is_subset(&old_moved)
            || new.find_writers(new_position, hider) != self.find_writers(old_position, hider)
    }

    /// Returns what changes the inputs of the conditions of `hider` at this position.
    fn find_writers(&self, position: usize, hider: &Declaration) -> Vec<Writer<'c>> {
        let conditions = [&hider.request_members, &hider.response_members];
        let tested: Vec<&expression::Name> = conditions
            .iter()
            .flat_map(|members| &members.tested_variables)
            .collect();
        let mut writers = Vec::new();
        if tested.is_empty() {
            return writers;
        }

        for (index, name) in self.policies.iter().enumerate() {
            let entry = self.view.compiled.config.policies.get(name);
            let Some((entry, other)) = entry.zip(self.view.affected.policy(name)) else {
                continue;
            };
            let is_writer = (index < position && writes_request(other.declaration(), &tested))
                || (index > position && writes_response(other.declaration(), &tested));
            if is_writer {
                writers.push(match other.stage {
                    Stage::Transform => Writer::Transform(&entry.spec),
                    _ => Writer::Other(&entry.spec.kind),
                });
            }
        }

        // The route changes a response before the policies get it, and a request after them.
        let responses = self.route.into_iter().flat_map(|route| {
            let of_splits = route.upstreams.iter().map(|split| &*split.response);
            of_splits.chain([&*route.response])
        });
        for headers in responses.map(|response| &response.headers) {
            let written = headers.set.iter().chain(&headers.add);
            let removed = headers.remove.iter().map(|name| (name, None));
            for (name, value) in written
                .map(|(name, value)| (name, Some(value)))
                .chain(removed)
            {
                if reads_header(&tested, "response.headers", name) {
                    writers.push(Writer::Route(name.to_ascii_lowercase(), value));
                }
            }
        }
        writers
    }

    /// Returns the members of `hider` that may have moved when they get to this position.
    fn find_moved<'h>(&self, position: usize, hider: &'h Declaration) -> BTreeSet<&'h [String]> {
        let mut moved = BTreeSet::new();
        if self.route.is_some_and(|route| route.compose.is_some()) {
            moved.extend(hider.response_members.hidden.iter().map(Vec::as_slice));
        }
        for (index, name) in self.policies.iter().enumerate() {
            let Some(other) = self.view.affected.policy(name) else {
                continue;
            };
            let other = other.declaration();
            if index < position {
                moved.extend(overlap(&hider.request_members, &other.request_members));
            } else if index > position {
                moved.extend(overlap(&hider.response_members, &other.response_members));
            }
        }
        moved
    }
}

/// Returns the members of `hider` that pass if `mover` gets the body first.
fn overlap<'h>(hider: &'h BodyMembers, mover: &BodyMembers) -> Vec<&'h [String]> {
    let touches = |paths: &[Vec<String>], member: &[String]| {
        let mut paths = paths.iter();
        paths.any(|path| member.starts_with(path) || path.starts_with(member))
    };
    let mut tested = hider.tested.iter();
    if tested.any(|member| touches(&mover.moved, member) || touches(&mover.hidden, member)) {
        return vec![WHOLE_BODY];
    }

    let hidden = hider.hidden.iter().map(Vec::as_slice);
    hidden
        .filter(|member| touches(&mover.moved, member))
        .collect()
}

/// True if a policy changes a part of the request that these variables read.
fn writes_request(writer: &Declaration, variables: &[&expression::Name]) -> bool {
    let mut headers = writer
        .written_request_headers
        .iter()
        .chain(&writer.removed_request_headers)
        .chain(&writer.identity_headers);
    let reads_parameter = |parameter: &String| {
        variables.iter().any(|variable| {
            variable.as_str().starts_with("request.query")
                && variable.key().is_none_or(|key| {
                    // An expression or a wildcard can stand for any name.
                    parameter.contains(['{', '*']) || Spelling::Parameter.matches(parameter, key)
                })
        })
    };
    headers.any(|header| reads_header(variables, "request.headers", header.as_str()))
        || writer.changed_parameters.iter().any(reads_parameter)
}

/// True if a policy changes a part of the response that these variables read.
fn writes_response(writer: &Declaration, variables: &[&expression::Name]) -> bool {
    let mut headers = writer
        .response_headers
        .iter()
        .chain(&writer.removed_response_headers);
    let reads_status = variables
        .iter()
        .any(|variable| variable.as_str() == "response.status");
    (reads_status && writer.changes_status)
        || headers.any(|header| reads_header(variables, "response.headers", header.as_str()))
}

/// True if a variable looks up this header in `lookup`, or computes the name.
fn reads_header(variables: &[&expression::Name], lookup: &str, header: &str) -> bool {
    variables.iter().any(|variable| {
        variable.as_str() == lookup
            && variable
                .key()
                .is_none_or(|key| key.eq_ignore_ascii_case(header))
    })
}
