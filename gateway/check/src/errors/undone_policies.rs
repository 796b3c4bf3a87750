//! Finds the routes that undo the changes of a required policy.
//! See docs/design/policies.md#required-policies.
//!
//! A *writer* is a part of a route that changes messages: the route's own fields, one of its
//! policies, or one of its upstreams. A [`Declaration`] describes each writer.
//!
//! The check compares the declared changes in the order in which they run. A body counts as a
//! whole, and a processor may change any header, so some harmless routes of teams are refused. The
//! controller closes an offending rule from Kubernetes, which stays open until the controller can
//! change the config.
//!
//! Writers include splits, mirrors, steps, and the `headers` and `token` of upstreams. If the
//! required policy does the first thing, a route must not do the second:
//!
//! - Authenticates, or checks a client certificate: change the headers that identify the caller
//!   afterwards.
//! - Sets or removes a request header: set it afterwards, or remove a header that was set.
//! - Changes a query parameter or the request body: change the same afterwards.
//! - Sets a request header or query parameter by `transform`: have a step that omits it. A step's
//!   `send` must also not name a header that the policy removes.
//! - Parses the request body: change its `Content-Type` or `Content-Encoding` afterwards, unless a
//!   `transform` or step replaces every body.
//! - Changes the response body: change the body first, copy from it into headers, change its
//!   `Content-Type` or `Content-Encoding`, or use `compose`.
//! - Sets or removes a response header: have a policy that changes it afterwards, as `cors` does
//!   after a `transform`. A route's `response.headers` run before all policies, so they can't undo
//!   it.
//! - Removes or replaces a header: read it first in an expression, also by a computed name or from
//!   a step.
//! - Decides by the status or a header of the response, as a `transform` without `when` does:
//!   change that status or header first.
//! - Is an `ext-proc`: change any request header or body that the processor could change.
//!
//! The platform's upstreams, authentication policies and `ext-proc` get only a warning, whichever
//! route uses them. A required `ext-proc` closes no rule from Kubernetes: the rule's filters can't
//! change the request headers that the processor has changed, but can add others.

mod writers;

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
};

use expression::Spelling;
use gateway_core::{
    message::headers::{
        describes_certificate, is_for_every_target, is_reserved, is_same_in_any_spelling,
    },
    support::violations::Violations,
};
use gateway_routes::route::PolicyKinds;
use http::{HeaderName, header};
use model::{Config, Kind, Name, Op, Owner, Route, compose::Step};
use policy::{
    CONSUMER_HEADER, Declaration, Stage, caller::CallerFact, credential_source::CredentialSource,
    host::GroupedPolicy,
};

use self::writers::{declare_route, declare_upstream, forwarding_template, response_variables};
use crate::affected::Affected;

/// A writer that can undo a required policy.
#[derive(PartialEq)]
struct Conflict {
    required: Name,
    /// For example `its upstream orders`.
    writer: String,
    cause: Cause,
    /// False for a warning, as for a change that the platform has chosen: it owns the requirement.
    is_error: bool,
}

/// How a writer undoes a required policy.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    /// Both change this part, for example `the request header x-consumer`, and the writer can win.
    Change(String),
    /// The writer reads this part before the policy removes it.
    Read(String),
    /// The writer changes this request header, by which the policy has parsed the body.
    BodyFormat(String),
    /// A step does not send this header, which the policy writes.
    MissingHeader(String),
    /// A step does not send this query parameter, which the policy writes.
    MissingParameter(String),
    /// A step can't pass on both values of this query parameter, which the policy adds.
    AddedParameter(String),
    /// A step sends this header, which the policy removes. The step would get a hidden credential.
    RestoredHeader(String),
}

impl Conflict {
    fn describe(&self, config: &Config, name: &Name, route: &Route) -> String {
        let writer = &self.writer;
        let required = config.policies_of(name, route).describe(&self.required);
        let reason = match &self.cause {
            Cause::Change(part) => format!("both can change {part}. Remove this change"),
            Cause::Read(part) => {
                format!("it can copy {part} before that policy removes it. Remove this expression")
            }
            Cause::BodyFormat(header) => format!(
                "that policy parses the request body by its {header}, and the target would get \
                 another one. Remove the change of this header"
            ),
            Cause::MissingHeader(header) => {
                format!("the step omits the request header {header}. Add it to the step's `send`")
            }
            Cause::MissingParameter(parameter) => format!(
                "the step omits the query parameter {parameter}. Set it to \"{}\" in the step's \
                 `query`",
                forwarding_template(parameter)
            ),
            Cause::AddedParameter(parameter) => format!(
                "that policy adds the query parameter {parameter}, and the step would pass on the \
                 client's value. Use `query.set` in that policy"
            ),
            Cause::RestoredHeader(header) => format!(
                "that policy removes the request header {header}, and `send` restores a credential \
                 in it. Remove the header from the step's `send`"
            ),
        };
        format!(
            "{writer} can undo policy {required}, because {reason}, or exempt the route's requests \
             in the requirement's `except`"
        )
    }
}

/// Refuses the conflicts that `ops` add to the config `before`, and those of changed routes.
pub(crate) fn check(
    before: &Config,
    affected: &Affected<'_>,
    ops: &[Op],
    violations: &mut Violations,
) {
    let PolicyKinds { catalog, config } = affected.kinds;
    let stored = LazyCell::new(|| Affected::new(PolicyKinds::new(catalog, before), &[], None));
    for (name, route) in routes_to_examine(affected, ops) {
        let is_unchanged = before
            .routes
            .get(name)
            .is_some_and(|old| *old.spec == *route);
        // The controller closes such a route after the change.
        if is_unchanged && route.kubernetes.is_some() {
            continue;
        }

        let mut errors = find_conflicts(affected, name, route);
        errors.retain(|conflict| conflict.is_error);
        if is_unchanged && !errors.is_empty() {
            // A conflict that an older release has accepted must not block other changes.
            let old = find_conflicts(&stored, name, route);
            errors.retain(|conflict| !old.contains(conflict));
        }
        for conflict in errors {
            violations.add(
                format!("routes.{name}"),
                conflict.describe(config, name, route),
            );
        }
    }
}

/// Returns a warning for each conflict of the routes that a valid change affects.
pub(crate) fn warnings(affected: &Affected<'_>, ops: &[Op]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, route) in routes_to_examine(affected, ops) {
        for conflict in find_conflicts(affected, name, route) {
            let effect = if conflict.is_error && route.kubernetes.is_some() {
                " will answer 500 until it changes in Kubernetes"
            } else {
                ""
            };
            let reason = conflict.describe(affected.kinds.config, name, route);
            warnings.push(format!("route {name}{effect}: {reason}"));
        }
    }
    warnings
}

/// Refuses a generated route that uses an upstream or policy from gwctl, and changes a header in
/// which the gateway describes the caller. These targets rely on such headers even without a
/// requirement, and the route's author is not their owner.
pub(crate) fn check_reserved_headers(name: &Name, route: &Route, violations: &mut Violations) {
    let mut referenced = route.all_upstreams().chain(&route.policies);
    if route.kubernetes.is_none() || referenced.all(Name::belongs_to_controller) {
        return;
    }

    for header in declare_route(route).removed_request_headers {
        if is_reserved(header.as_str()) {
            let message =
                format!("a rule with an upstream or policy from gwctl can't change {header}");
            violations.add(format!("routes.{name}"), message);
        }
    }
}

/// Returns the affected routes, and the routes to a changed upstream that writes headers.
fn routes_to_examine<'c>(affected: &Affected<'c>, ops: &[Op]) -> BTreeMap<&'c Name, &'c Route> {
    let config = affected.kinds.config;
    let mut routes = BTreeMap::new();
    if config.requirements.is_empty() {
        return routes;
    }
    for &(name, entry) in &affected.routes {
        routes.insert(name, &*entry.spec);
    }

    let mut upstreams = BTreeSet::new();
    for op in ops.iter().filter(|op| op.kind() == Kind::Upstream) {
        if let Some(entry) = config.upstreams.get(op.name())
            && !declare_upstream(&entry.spec)
                .written_request_headers
                .is_empty()
        {
            upstreams.insert(op.name());
        }
    }
    for (name, entry) in config.routes_using(Kind::Upstream, &upstreams) {
        routes.insert(name, &*entry.spec);
    }
    routes
}

/// Compares each required policy of a route with each writer.
fn find_conflicts(affected: &Affected<'_>, name: &Name, route: &Route) -> Vec<Conflict> {
    let config = affected.kinds.config;
    let is_platform = |name: &Name| config.owner(name.as_str()) == Owner::Platform;
    let policies = config.policies_of(name, route);
    let chain = affected.kinds.sort(policies.names());
    let fields = declare_route(route);
    // This compiles expressions, and few required policies need it.
    let variables = LazyCell::new(|| response_variables(route, &affected.kinds));

    let mut conflicts = Vec::new();
    for (position, required_name) in chain.iter().enumerate() {
        let requirements = || policies.requirements.iter();
        if !requirements().any(|entry| entry.spec.policies.contains(required_name)) {
            continue;
        }
        let Some(required) = affected.policy(required_name) else {
            continue;
        };
        // An error would close a working rule, although the processor may never touch that part.
        // The data plane keeps the headers that the processor does change.
        let is_tolerated =
            is_platform(name) || (route.kubernetes.is_some() && is_processor(&required));
        let mut report = |writer: String, cause: Cause, is_platform_choice: bool| {
            conflicts.push(Conflict {
                required: required_name.clone(),
                writer,
                cause,
                is_error: !is_platform_choice && !is_tolerated,
            });
        };

        for cause in undone_by_later(&required, &fields) {
            report("the route".to_owned(), cause, false);
        }
        if !required.declaration().removed_response_headers.is_empty() {
            for cause in read_response_headers(required.declaration(), &variables) {
                report("the route".to_owned(), cause, false);
            }
        }
        for (step_name, step) in route.compose.iter().flat_map(|compose| &compose.steps) {
            for cause in undone_by_step(&required, step) {
                report(format!("its step {step_name}"), cause, false);
            }
        }
        for upstream in route.all_upstreams() {
            let Some(entry) = config.upstreams.get(upstream) else {
                continue;
            };
            for cause in undone_by_later(&required, &declare_upstream(&entry.spec)) {
                report(
                    format!("its upstream {upstream}"),
                    cause,
                    is_platform(upstream),
                );
            }
        }

        // A policy is not the route's own if it would run with the required one anyway.
        let listed = route.policies.iter().filter(|own| {
            !requirements().any(|entry| {
                let names = &entry.spec.policies;
                names.contains(own) && (!entry.is_partial || names.contains(required_name))
            })
        });
        let listed = listed.map(|own| (own, chain[..position].contains(own)));
        let steps = route
            .compose
            .iter()
            .flat_map(|compose| compose.steps.values());
        let of_steps = steps
            .flat_map(|step| &step.policies)
            .map(|own| (own, false));
        for (own_name, is_earlier) in listed.chain(of_steps) {
            let Some(own) = affected.policy(own_name) else {
                continue;
            };
            // The route's owner can't choose the values that these policies write.
            let is_platform_choice =
                is_platform(own_name) && (is_processor(&own) || own.stage == Stage::Authenticate);
            for cause in undone_by_policy(&required, &own, is_earlier) {
                report(format!("its policy {own_name}"), cause, is_platform_choice);
            }
        }
    }
    conflicts
}

/// Describes the changes of `required` that the route's policy `own` can undo. An earlier policy
/// gets the request first, and the response last.
fn undone_by_policy(
    required: &GroupedPolicy,
    own: &GroupedPolicy,
    is_earlier: bool,
) -> BTreeSet<Cause> {
    let policy = required.declaration();
    let writer = own.declaration();
    let mut causes = BTreeSet::new();
    if !is_earlier {
        causes.extend(undone_by_later(required, writer));
        causes.extend(read_response_headers(policy, &writer.variables));
        if names_consumer(required) && names_consumer(own) {
            causes.insert(Cause::Change(format!(
                "the request header {CONSUMER_HEADER}"
            )));
        }
    }

    // Only a transformation can copy a header to another part of the request.
    if is_earlier && own.stage == Stage::Transform {
        let lookups = writer
            .variables
            .iter()
            .filter(|name| name.as_str() == "request.headers");
        for header in &policy.removed_request_headers {
            if lookups.clone().any(|lookup| may_read(lookup, header)) {
                causes.insert(Cause::Read(format!("the request header {header}")));
            }
        }
    }

    // Limits add their headers before the hooks of all policies run.
    if is_earlier || matches!(required.stage, Stage::EarlyLimit | Stage::Limit) {
        for header in &policy.response_headers {
            if writer.removed_response_headers.contains(header) {
                causes.insert(Cause::Change(format!("the response header {header}")));
            }
        }
        for header in &policy.removed_response_headers {
            if writer.changes_any_response_header || writer.response_headers.contains(header) {
                causes.insert(Cause::Change(format!("the response header {header}")));
            }
        }
    }
    causes
}

/// Returns the response headers that `policy` removes or replaces, and that these variables read.
fn read_response_headers(policy: &Declaration, variables: &[expression::Name]) -> BTreeSet<Cause> {
    // These are `response.headers` and `steps.NAME.headers`.
    let lookups = variables
        .iter()
        .filter(|name| name.is_lookup() && matches!(name.root(), "response" | "steps"));
    policy
        .removed_response_headers
        .iter()
        .filter(|header| lookups.clone().any(|lookup| may_read(lookup, header)))
        .map(|header| Cause::Read(format!("the response header {header}")))
        .collect()
}

/// True if a lookup of headers names this header, or computes the name.
fn may_read(lookup: &expression::Name, header: &HeaderName) -> bool {
    lookup.key().is_none_or(|key| header == key)
}

/// Returns the changes of `required` to headers and parameters that do not reach a step's target.
/// Only transformations count: all steps get the caller's identity, and no step needs to get a
/// credential.
fn undone_by_step(required: &GroupedPolicy, step: &Step) -> BTreeSet<Cause> {
    let mut causes = BTreeSet::new();
    if required.stage != Stage::Transform {
        return causes;
    }

    let policy = required.declaration();
    let is_sent = |header: &HeaderName| step.send.iter().any(|sent| header == sent.as_str());
    for header in &policy.written_request_headers {
        if !is_sent(header) && !is_for_every_target(header) {
            causes.insert(Cause::MissingHeader(header.to_string()));
        }
    }
    for header in &policy.removed_request_headers {
        if is_sent(header) && !policy.written_request_headers.contains(header) {
            causes.insert(Cause::RestoredHeader(header.to_string()));
        }
    }

    for parameter in &policy.added_parameters {
        causes.insert(Cause::AddedParameter(parameter.clone()));
    }
    for parameter in &policy.written_parameters {
        // Another value than the policy's is reported as a change.
        if !step.query.contains_key(parameter) {
            causes.insert(Cause::MissingParameter(parameter.clone()));
        }
    }
    causes
}

/// Describes the changes of `required` that a writer between the policy and the target can undo.
/// Such a writer has the last word on the request. It can also move a member of the response body
/// to a location where the policy does not look.
fn undone_by_later(required: &GroupedPolicy, writer: &Declaration) -> BTreeSet<Cause> {
    let policy = required.declaration();
    let checks_certificate = policy.credentials.contains(&CredentialSource::Certificate);
    let is_protected = |header: &HeaderName| {
        let is_consumer = is_same_in_any_spelling(header, CONSUMER_HEADER);
        has_header(&policy.identity_headers, header)
            || (required.stage == Stage::Authenticate && is_consumer)
            || (checks_certificate && describes_certificate(header.as_str()))
            || (policy.changes_any_request_header && !is_reserved(header.as_str()))
    };

    let mut parts = BTreeSet::new();
    for (changed, opposite) in [
        (
            &writer.written_request_headers,
            &policy.removed_request_headers,
        ),
        (
            &writer.removed_request_headers,
            &policy.written_request_headers,
        ),
        (&writer.identity_headers, &policy.written_request_headers),
    ] {
        for header in changed {
            if is_protected(header) || has_header(opposite, header) {
                parts.insert(format!("the request header {header}"));
            }
        }
    }
    for parameter in &writer.changed_parameters {
        if policy
            .changed_parameters
            .iter()
            .any(|other| may_be_same_parameter(parameter, other))
        {
            parts.insert(format!("the query parameter {parameter}"));
        }
    }

    if policy.changes_request_body && writer.changes_request_body {
        parts.insert("the request body".to_owned());
    }
    if policy.changes_response_body {
        if writer.changes_response_body || writer.reveals_response_body {
            parts.insert("what clients get of the response body".to_owned());
        }
        // A body that seems to have another format passes the policy unchanged.
        for header in writer
            .response_headers
            .iter()
            .chain(&writer.removed_response_headers)
        {
            if [header::CONTENT_TYPE, header::CONTENT_ENCODING].contains(header) {
                parts.insert(format!("the response body or its {header}"));
            }
        }
    }
    parts.extend(changed_inputs(policy, writer));

    let changes = parts.into_iter().map(Cause::Change);
    changes.chain(changed_body_format(policy, writer)).collect()
}

/// Returns the headers by which `writer` can make the target parse a request body in another way
/// than `policy` did. For example, a firewall skips an image, which then becomes a form.
fn changed_body_format(policy: &Declaration, writer: &Declaration) -> Vec<Cause> {
    if !policy.parses_request_body || writer.replaces_request_body {
        return Vec::new();
    }
    [header::CONTENT_TYPE, header::CONTENT_ENCODING]
        .iter()
        .filter(|header| {
            has_header(&writer.written_request_headers, header)
                || has_header(&writer.removed_request_headers, header)
        })
        .map(|header| Cause::BodyFormat(header.to_string()))
        .collect()
}

/// Describes the parts of a response that `writer` changes before `policy` decides by them.
fn changed_inputs(policy: &Declaration, writer: &Declaration) -> Vec<String> {
    let read = |variable| {
        policy
            .variables
            .iter()
            .filter(move |name| name.as_str() == variable)
    };

    let mut parts = Vec::new();
    let reads_status = policy.skips_error_responses || read("response.status").next().is_some();
    if reads_status && writer.changes_status {
        parts.push("the response or its status".to_owned());
    }
    for header in writer
        .response_headers
        .iter()
        .chain(&writer.removed_response_headers)
    {
        if read("response.headers").any(|lookup| may_read(lookup, header)) {
            parts.push(format!("the response or its {header}"));
        }
    }
    parts
}

/// True if targets may take two names for the same. An expression in `written` can give any name.
fn may_be_same_parameter(written: &str, required: &str) -> bool {
    written.contains('{')
        || Spelling::Parameter.matches(written, required)
        || Spelling::Parameter.matches(required, written)
}

/// True if another service decides what the policy changes.
fn is_processor(policy: &GroupedPolicy) -> bool {
    let declaration = policy.declaration();
    declaration.changes_any_request_header || declaration.changes_any_response_header
}

/// True if the policy can send a consumer's name to targets.
fn names_consumer(policy: &GroupedPolicy) -> bool {
    let facts = policy.declaration().gives.as_ref();
    policy.stage == Stage::Authenticate
        && facts.is_none_or(|facts| facts.contains(&CallerFact::Consumer))
}

fn has_header(headers: &[HeaderName], header: &HeaderName) -> bool {
    headers
        .iter()
        .any(|other| is_same_in_any_spelling(other, header))
}

#[cfg(test)]
mod tests;
