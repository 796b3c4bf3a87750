//! What a policy does to requests and responses. See docs/design/policies.md#declarations.

pub(crate) mod source;

use std::collections::{BTreeMap, BTreeSet};

use gateway_core::message::{changes::Dependence, reason::Reason};
use http::{HeaderName, StatusCode};
use model::Name;

use self::source::CredentialSource;
use crate::caller::CallerFact;

/// Members of a body, each by the names that lead to it. A policy undoes the removal of a member if
/// it moves that member first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BodyMembers {
    /// The members that the policy removes or masks at this position.
    pub hidden: Vec<Vec<String>>,
    /// The members that the policy may copy to another position. An empty path is the whole body.
    pub moved: Vec<Vec<String>>,
    /// The members by which the policy decides whether to change the body.
    pub tested: Vec<Vec<String>>,
    /// The variables by which the policy decides whether to change the body.
    pub tested_variables: Vec<expression::Name>,
}

/// What a policy reads, adds and removes. Other policies and the proxy derive their behavior from
/// this, so that none of them must know the policy's type.
///
/// A change is *personal* if it may differ between clients, so that a shared cache must not serve
/// its result to others. With the default, all changes of the policy count as personal. See
/// [`complete`](Self::complete).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Declaration {
    /// True if the other fields cover everything by which the policy's changes differ between
    /// clients. Otherwise the chain compares each request before and after the policy, and an
    /// earlier cache stores nothing (docs/design/policies.md#undeclared-changes).
    pub is_complete: bool,
    /// True if the policy's hooks call `make_private` for each response that they make personal.
    /// Without this or `is_complete`, each response for which the policy registers a hook or header
    /// is `private`.
    pub marks_personal_responses: bool,
    /// The request headers that the policy reads, besides credentials. `cors` allows them, and they
    /// are not dropped for an underscore in their name.
    pub reads: Vec<HeaderName>,
    /// Where the policy looks for credentials. Their headers count as read. Taps hide them, and
    /// responses vary by them.
    pub credentials: Vec<CredentialSource>,
    /// True if the policy refuses each request without such a credential.
    pub requires_credential: bool,
    /// True if each request needs the consent of another service, which decides which credentials
    /// it needs.
    pub delegates_authentication: bool,
    /// True if the policy removes the credential that it has accepted.
    pub hides_credential: bool,
    /// The request headers in which the policy describes the caller to targets. The policy must
    /// remove the client's values. They are part of a caller's cache key, and steps of compositions
    /// get them.
    pub identity_headers: Vec<HeaderName>,
    /// The facts about the caller that the policy can set. With `None`, a policy that authenticates
    /// may set all of them, and another policy sets none.
    pub gives: Option<Vec<CallerFact>>,
    /// The only claims that sessions store, by the name of the policy that drops all others: this
    /// policy, or one to which it delegates. `apply` warns if an expression reads another claim.
    pub session_claims: BTreeMap<Name, Vec<String>>,
    /// The facts about the caller that the policy uses. `apply` warns if no earlier policy gives
    /// one.
    pub needs: Vec<CallerFact>,
    /// The facts among `needs` without which a rule lets all requests pass. If the policy
    /// [controls access](crate::Stage::controls_access), `apply` refuses a route that lacks one.
    pub denies_by: Vec<CallerFact>,
    /// True if the policy names the callers that may pass, or states that everybody may. A route
    /// needs such a policy if anybody can get a token of its identity provider.
    pub selects_callers: bool,
    /// The variables that the policy's expressions read. Members of `caller` count as `needs`. The
    /// request headers among them are not dropped for an underscore in their name.
    pub variables: Vec<expression::Name>,
    /// True if the policy needs the request headers to judge a stream again. Each of its requests
    /// then costs a copy of them. If the policy is added, streams without this copy end.
    pub judges_streams_by_headers: bool,
    /// True if the policy makes requests that need HTTP/2 to the targets of its route or step.
    pub needs_http2: bool,
    /// The upstreams that the policy itself calls with HTTP/2. They must be among its references,
    /// and `apply` requires `protocol: http2` of them.
    pub http2_upstreams: Vec<Name>,
    /// The request headers that the policy sets or adds, besides `identity_headers`. If the policy
    /// is required, a route must not undo these or its other declared changes
    /// (docs/design/policies.md#required-policies).
    pub written_request_headers: Vec<HeaderName>,
    /// The request headers that the policy removes or replaces, besides credentials.
    pub removed_request_headers: Vec<HeaderName>,
    /// The headers that the policy writes into responses. `cors` exposes them.
    pub response_headers: Vec<HeaderName>,
    /// The response headers that the policy removes or replaces, even if another policy wrote them.
    pub removed_response_headers: Vec<HeaderName>,
    /// True if another service decides which request headers the policy changes. The headers in
    /// which the gateway describes the client are never among them.
    pub changes_any_request_header: bool,
    /// True if another service decides which response headers the policy changes.
    pub changes_any_response_header: bool,
    /// The query parameters that the policy sets, adds or removes.
    pub changed_parameters: Vec<String>,
    /// The parameters among `changed_parameters` that the policy sets.
    pub written_parameters: Vec<String>,
    /// The parameters among `changed_parameters` that the policy adds beside other values.
    pub added_parameters: Vec<String>,
    /// True if the policy can set, move or remove members of request bodies.
    pub changes_request_body: bool,
    /// True if the policy parses request bodies as their `Content-Type` and `Content-Encoding` say.
    /// If the policy is required, a route must not change these headers afterwards.
    pub parses_request_body: bool,
    /// True if the policy passes on no body that it has not parsed and changed. It may then give
    /// the new body a type, even after a required policy with `parses_request_body`.
    pub replaces_request_body: bool,
    /// True if the policy can set, move or remove members of response bodies.
    pub changes_response_body: bool,
    /// True if the policy keeps members of a body from the client or the target. That makes it a
    /// protection, which ends only with `--unprotect`.
    pub removes_members: bool,
    /// The members of request bodies that the policy hides or moves.
    pub request_members: BodyMembers,
    /// The members of response bodies that the policy hides or moves.
    pub response_members: BodyMembers,
    /// True if the headers or the status that the policy writes can depend on the response body.
    pub reveals_response_body: bool,
    /// True if the policy can change the status of the target's response.
    pub changes_status: bool,
    /// True if the policy skips responses whose status is not 2xx.
    pub skips_error_responses: bool,
    /// True if the policy answers or refuses each CORS preflight, and lets none pass. Its routes
    /// then get the preflights for their methods. Shadow mode does not apply to preflights.
    pub answers_preflights: bool,
    /// The request headers that distinguish all responses of the route. They are added to `Vary`.
    pub varies_by: Vec<HeaderName>,
    /// What the policy's changes to messages depend on, besides the URL.
    pub dependence: Dependence,
    /// True if the policy neither changes nor judges the content of messages. Otherwise, a change
    /// of the policy invalidates the responses that an earlier cache has stored.
    pub is_transparent: bool,
    /// True if the policy checks or changes the method, the path, the query or the body. `apply`
    /// warns if another policy lets clients send the same request in a form that bypasses this one.
    pub reads_content: bool,
    /// True if the policy reads the path only if `variables` has it. Another spelling of a path is
    /// then not refused for this policy's sake.
    pub reads_path_only_in_expressions: bool,
    /// How the policy finds query parameters and members of the body.
    pub field_names: FieldNames,
    /// The size above which the policy refuses request bodies. Policies that decide by the body
    /// read this much of it.
    pub body_bytes_max: Option<u64>,
    /// True for a limit that runs before authentication, and not at the position of its type. It
    /// must not need the caller, and no client may use up the limit of others
    /// (docs/design/limits.md#early-limits).
    pub is_early_limit: bool,
    /// True for a limit whose refusal refunds the charges of earlier limits.
    pub refunds_earlier_limits: bool,
    /// The identity of the counts that the cluster stores for a quota. `apply` warns if a change
    /// makes them start again at 0.
    pub stored_counts: Option<StoredCounts>,
    /// Set for a limit that counts only these failures. Its decision counts nothing, so
    /// `route explain` runs it.
    pub failures: Option<CountedFailures>,
}

/// The responses that a limit counts as failures.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CountedFailures {
    /// The gateway's own refusals with these reasons.
    pub reasons: Vec<Reason>,
    /// Other responses with these statuses.
    pub statuses: Vec<StatusCode>,
}

/// Everything that selects the stored counters of a policy, besides the name of the policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredCounts {
    /// The request properties that select a counter. These texts are only compared, never shown.
    pub by: Vec<String>,
    /// True if each route has its own counters, by its name.
    pub is_per_route: bool,
    /// The group, if this variant of the policy shares no counters with the other variants.
    pub group: Option<Name>,
    /// What each limit counts, as warnings show it: `requests per month (UTC)`.
    pub limits: BTreeSet<String>,
}

/// How a policy finds query parameters and members of a body by their names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FieldNames {
    /// The policy does not look for names.
    #[default]
    Unused,
    /// A name also matches in another case, and with or without underscores.
    AnySpelling,
    /// A name must match exactly.
    Exact,
}

impl Declaration {
    /// Returns the declaration of a policy whose changes are the same for all clients. Set
    /// `identity_headers`, `varies_by` or `dependence` for changes that are not.
    pub fn complete() -> Self {
        Self {
            is_complete: true,
            ..Self::default()
        }
    }

    /// Returns the dependence that an earlier cache must assume, or `None` if the policy is
    /// transparent.
    pub fn assumed_dependence(&self) -> Option<Dependence> {
        if self.is_complete {
            (!self.is_transparent).then_some(self.dependence)
        } else {
            Some(Dependence::Request)
        }
    }

    /// True if the policy lets no anonymous request pass. `gwctl plan` reports requests that lose
    /// their last such policy.
    pub fn requires_caller(&self) -> bool {
        self.requires_credential || self.delegates_authentication
    }

    /// Returns the request headers that can have credentials.
    pub fn credential_headers(&self) -> impl Iterator<Item = HeaderName> {
        self.credentials
            .iter()
            .filter_map(CredentialSource::header)
            .cloned()
    }

    /// Returns all request headers that the policy sets or adds by name.
    pub fn set_headers(&self) -> impl Iterator<Item = &HeaderName> {
        self.identity_headers
            .iter()
            .chain(&self.written_request_headers)
    }

    /// Returns all request headers that the policy reads.
    pub fn read_headers(&self) -> impl Iterator<Item = HeaderName> {
        self.reads.iter().cloned().chain(self.credential_headers())
    }
}
