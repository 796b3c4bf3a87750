//! The reasons for which the gateway itself rejects a request or fails to serve it. The access log,
//! the metrics, the problem documents, `gwctl route explain` and the docs use the same list.

use std::sync::OnceLock;

use model::{Visibility, api::ReasonHelp};
pub use traffic::Fault;

/// The maximum number of reasons that policy types can add.
const ADDED_MAX: usize = 128;
/// The reasons that policy types have added in this process.
static ADDED: [OnceLock<Reason>; ADDED_MAX] = [const { OnceLock::new() }; ADDED_MAX];

/// The properties of a [`Reason`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Definition {
    /// The name in logs and metrics.
    pub name: &'static str,
    /// The `code` that clients get.
    pub code: &'static str,
    /// Whose fault the reason is.
    pub fault: Fault,
    /// The latest phase of a request in which the reason is given.
    pub phase: Phase,
    /// The meaning, and after `Next:` the next step.
    pub help: &'static str,
}

/// When a reason is given. A limit can count only the reasons that are given after it has run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Before any limit: by admission, routing, a switch or a filter.
    BeforeLimits,
    /// By authentication or authorization, which follow only the early limits.
    Access,
    /// After the limits.
    AfterLimits,
}

impl Phase {
    /// Returns the phase that a row of `declare_reasons!` names, or else the default.
    pub const fn named_or_default(named: &[Self]) -> Self {
        match named {
            [phase, ..] => *phase,
            [] => Self::AfterLimits,
        }
    }
}

/// Declares reasons of a policy type as constants, and `ALL` with all of them for [`Reason::add`].
/// Each row has the constant, the name in logs and metrics, the `code` that clients get, the
/// [`Fault`], and the [`Phase`] unless that is `AfterLimits`. Its doc comment is for users: the
/// meaning, and after `Next:` what to do. If a team can't do that, add its step after `Teams:`.
#[macro_export]
macro_rules! declare_reasons {
    ($(
        $(#[doc = $help:literal])+
        $constant:ident $name:literal $code:literal $fault:ident $($phase:ident)?,
    )*) => {
        $(pub(crate) const $constant: $crate::message::reason::Reason =
            $crate::message::reason::Reason::Added(&$crate::message::reason::Definition {
                name: $name,
                code: $code,
                fault: $crate::message::reason::Fault::$fault,
                phase: $crate::message::reason::Phase::named_or_default(
                    &[$($crate::message::reason::Phase::$phase)?],
                ),
                help: concat!($($help),+),
            });)*
        pub(crate) const ALL: &[$crate::message::reason::Reason] = &[$($constant),*];
    };
}

/// Defines [`Reason`]. The rows are as in `declare_reasons!`.
macro_rules! reasons {
    ($(
        $(#[doc = $help:literal])+
        $variant:ident $word:literal $code:literal $fault:ident $($phase:ident)?,
    )*) => {
        /// The reason why the gateway itself rejected a request or failed to serve it.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Reason {
            $(#[doc = concat!("`", $word, "`")] $variant,)*
            /// A reason of a policy type. See `declare_reasons!`.
            Added(&'static Definition),
        }

        impl Reason {
            /// The built-in reasons, in the order of their indexes.
            const BUILT_IN: &[Self] = &[$(Self::$variant,)*];

            /// Returns the position in [`all`](Self::all), for counters and records.
            pub fn index(self) -> usize {
                enum Index {
                    $($variant,)*
                }
                match self {
                    $(Self::$variant => Index::$variant as usize,)*
                    Self::Added(_) => Self::BUILT_IN.len() + self.find_or_assign_slot(),
                }
            }

            fn definition(self) -> Definition {
                match self {
                    $(Self::$variant => Definition {
                        name: $word,
                        code: $code,
                        fault: Fault::$fault,
                        phase: Phase::named_or_default(&[$(Phase::$phase)?]),
                        help: concat!($($help),+),
                    },)*
                    Self::Added(added) => *added,
                }
            }
        }
    };
}

reasons! {
    // Problems with the request.
    /// The request breaks a rule of HTTP, or its path is not safe to forward.
    /// Next: Correct the client. The `detail` of the response names the rule. See
    /// docs/reference/http.md.
    Invalid "invalid" "invalid" Client,
    /// The URL is too long.
    /// Next: Raise `target_bytes_max`, or send less in the query.
    /// Teams: Send less in the query, or ask the platform for a higher limit.
    TargetTooLong "target_too_long" "target_too_long" Client BeforeLimits,
    /// The request has too many or too large headers.
    /// Next: Raise `headers_max` or `head_bytes_max`. Often the cause is a cookie that grows.
    /// Teams: Look for a cookie that grows, or ask the platform for a higher limit.
    HeadersTooLarge "headers_too_large" "headers_too_large" Client BeforeLimits,
    /// The body exceeds a `body-limit` policy or `body_bytes_max`.
    /// Next: Raise the limit for this route.
    /// Teams: Raise the limit of your policy. For any other limit, ask the platform.
    BodyTooLarge "body_too_large" "body_too_large" Client,
    /// The client speaks a version of HTTP other than 1.0, 1.1 and 2.
    /// Next: Correct the client.
    HttpVersion "http_version" "http_version" Client BeforeLimits,
    /// The request has an `Expect` header other than `100-continue`.
    /// Next: Remove the header in the client.
    Expectation "expectation" "expectation" Client BeforeLimits,
    /// The host does not accept the client certificate of this connection, or that certificate
    /// is revoked or has expired.
    /// Next: Nothing: browsers repeat the request on a new connection.
    Misdirected "misdirected" "misdirected" Client BeforeLimits,
    /// The host requires a client certificate, but the request has come over plain HTTP.
    /// Next: Use HTTPS, or give the route `https_redirect`.
    MtlsRequired "mtls_required" "denied" Client BeforeLimits,
    /// The route authenticates and its host has a certificate, but the request has come over plain
    /// HTTP.
    /// Next: Use HTTPS. To accept plain HTTP, give the route a match with `scheme: http`.
    HttpsRequired "https_required" "denied" Client BeforeLimits,
    /// A client has sent its credential over plain HTTP, although the host has a certificate.
    /// Next: Let the client use HTTPS, and replace its credential. To accept plain HTTP, give the
    /// route a match with `scheme: http`. See docs/reference/tls.md#credentials-need-https.
    CredentialUnencrypted "credential_unencrypted" "denied" Client BeforeLimits,
    /// The request has come through a proxy that the node does not trust, so the client's address
    /// or its use of HTTPS is unknown.
    /// Next: If a load balancer is in front of the nodes, add it to the setting `trusted_proxies`.
    /// See docs/reference/settings.md#trusted-proxies-and-the-client-ip-address.
    /// Teams: Ask the platform.
    ProxyUnlisted "proxy_unlisted" "denied" Client Access,
    /// The request has passed through such gateways eight times.
    /// Next: Look for an upstream that leads back to the gateway.
    Loop "loop" "loop" Client,
    /// The client closed the connection before the end of the response, or was too slow.
    /// Next: If there are many, compare `duration_ms` with the timeout of the clients.
    ClientGone "client_gone" "client_gone" Client,
    /// The client has used up its share of a budget of the node, or nothing is left of it:
    /// `body_memory`, the budget for open requests, or the queues for the checks of `basic` and
    /// `introspect`.
    /// Next: If many clients get it, raise `body_memory`, `request_memory` or the limit of open
    /// files. For the queues, add a rate limit by address. See docs/reference/tls.md#open-requests.
    /// Teams: If many clients get it, ask the platform.
    OverBudget "over_budget" "unavailable" Client,
    // Refused by a switch.
    /// The client's address is blocked.
    /// Next: `gwctl block list` shows why and for how long. `gwctl block delete` ends the block.
    /// Teams: Ask the platform.
    AddressBlocked "address_blocked" "denied" Client BeforeLimits,
    /// The host or the route is in maintenance.
    /// Next: `gwctl maintenance list` shows since when. `gwctl maintenance stop` ends it.
    Maintenance "maintenance" "maintenance" Client BeforeLimits,
    // Problems with the route.
    /// No route takes the request.
    /// Next: Compare the request with the nearest routes, which `gwctl route explain METHOD URL`
    /// shows.
    NoRoute "no_route" "no_route" Client BeforeLimits,
    /// The route redirects to the URL that was requested.
    /// Next: Add a route for the destination, or limit the redirect with `match`.
    RedirectLoop "redirect_loop" "redirect_loop" Client,
    // Rejected by a policy.
    /// A policy of type `cors` refuses requests of this web page, or the page may not use the
    /// credentials of the browser.
    /// Next: Add the page to `origins`, with `credentials: true` if it needs them. See
    /// docs/reference/authentication.md#cross-site-request-forgery-csrf.
    OriginDenied "origin_denied" "denied" Client Access,
    /// The identity provider can't be reached, or the cluster can't store a logout.
    /// Next: The log has the cause. Check `issuer`, `tls` and firewalls.
    /// Teams: Ask the platform.
    KeysUnavailable "keys_unavailable" "unavailable" Server,
    /// The consumer is disabled.
    /// Next: Enable it if it may call again.
    ConsumerDisabled "consumer_disabled" "denied" Client Access,
    /// A token and another credential of the request belong to different consumers.
    /// Next: Send credentials of one consumer.
    ConsumerDiffers "consumer_differs" "denied" Client Access,
    /// The caller lost its access, or was blocked, during a long upload or response.
    /// Next: The client must send the request again, with a valid credential. See
    /// docs/recipes/identity.md#revoke-keys-tokens-and-sessions.
    AccessEnded "access_ended" "denied" Client,
    /// An `authorize`, `forward-auth` or `ext-proc` policy does not allow the request, or
    /// `transcode` refuses a gRPC call.
    /// Next: Check the policy. For `authorize`, `gwctl request ID` names the rule. For gRPC calls,
    /// see docs/reference/policies/transcode.md#grpc-clients-on-the-same-route.
    RuleDenied "rule_denied" "denied" Client Access,
    /// The token lacks a scope that an `authorize` policy needs.
    /// Next: The client must ask for the scope that `WWW-Authenticate` names.
    ScopeMissing "scope_missing" "denied" Client Access,
    /// The service of a `forward-auth` policy gave no answer, or a 5xx.
    /// Next: Look at the service and its upstream: `gwctl targets`.
    /// Teams: Ask the platform.
    AuthUnavailable "auth_unavailable" "unavailable" Server Access,
    /// A `transform` policy can't change the body: it is not valid JSON, or lacks a member that an
    /// expression needs.
    /// Next: Send the same body with `gwctl route try`. The log has the reason at the level
    /// `debug`. See docs/reference/gwctl.md#try-a-route.
    /// Teams: Compare the policy with the body, which `gwctl tap --body 4KiB` shows.
    TransformFailed "transform_failed" "transform_failed" Server,
    /// A `transform` policy removes members, and the target has sent a page, events or other text
    /// that is not JSON, or has accepted a WebSocket. That could show these members.
    /// Next: If such responses never show the members, set `response.other: pass` in the policy.
    /// Otherwise let the target send JSON, or serve the pages by a route without the policy.
    ResponseNotJson "response_not_json" "transform_failed" Server,
    /// The service of a `soap` policy reports an error.
    /// Next: If the service blames the client, the problem document has its text. The log has the
    /// fault at the level `debug`.
    /// Teams: If the service blames the client, the problem document has its text. Otherwise, read
    /// the log of the service.
    SoapFault "soap_fault" "soap_fault" Server,
    /// The service of a `transcode` policy reports an error.
    /// Next: The problem document has its text, its gRPC status and its details.
    GrpcError "grpc_error" "grpc_error" Server,
    /// A policy with an adaptive limit protects a slow upstream. Or `body_memory` has no room for a
    /// response or a step.
    /// Next: Look for the cause in the upstream, or raise `body_memory`.
    /// Teams: Look for the cause in the upstream. If it is fast, ask the platform.
    Overloaded "overloaded" "unavailable" Server,
    /// The node can't reach a majority, so it can't know which API keys were revoked.
    /// Next: Repair the cluster: `gwctl cluster status`. Stop the node if it was removed.
    /// Teams: Ask the platform.
    Isolated "isolated" "unavailable" Unreachable Access,
    /// A policy waited longer than a minute for something that it needs, such as an answer.
    /// Next: Shorten the timeouts of the upstream that the policy asks.
    /// Teams: Ask the platform.
    PolicyTimeout "policy_timeout" "timeout" Server,
    // Problems with the upstream.
    /// No target of the upstream has a known address, or all targets are drained or not ready.
    /// Next: `gwctl targets` says why. Check the DNS, the registry or the hosts that register
    /// themselves, or end a drain with `gwctl upstream undrain`.
    /// Teams: `gwctl targets` says why. Check the DNS or the service. To end a drain, ask the
    /// platform.
    NoTarget "no_target" "unavailable" Unreachable,
    /// The upstream has as many requests or connections as its `limits` allow.
    /// Next: Raise the limits, or add targets.
    Overflow "overflow" "overflow" Server,
    /// The upstream speaks HTTP/2, and its target does not take this upgrade.
    /// Next: Set `protocol: http1` if the target speaks it.
    NoUpgrade "no_upgrade" "no_upgrade" Client,
    /// The target refused or reset the connection, or can't be reached.
    /// Next: Check that the target runs, its port, and firewalls.
    ConnectRefused "connect_refused" "bad_gateway" Unreachable,
    /// The target did not accept a connection in time.
    /// Next: Check firewalls and the load of the target.
    ConnectTimeout "connect_timeout" "bad_gateway" Unreachable,
    /// The target's certificate is not trusted, has expired, or has another name.
    /// Next: Set the CA or the name in `tls` of the upstream. The node's log has the details. See
    /// docs/reference/upstreams.md#tls-and-mtls-to-targets.
    /// Teams: Set the CA or the name in `tls` of the upstream. See
    /// docs/reference/upstreams.md#tls-and-mtls-to-targets.
    TargetCertificate "target_certificate" "bad_gateway" Server,
    /// The TLS handshake with the target failed.
    /// Next: Check `tls` of the upstream. The node's log has the details.
    /// Teams: Check `tls` of the upstream.
    TargetTls "target_tls" "bad_gateway" Server,
    /// The target speaks another protocol than the upstream is set to, for example only HTTP/2.
    /// Next: Set `protocol` or `tls` of the upstream. The log says which.
    /// Teams: Set `protocol` or `tls` of the upstream.
    WrongProtocol "wrong_protocol" "bad_gateway" Server,
    /// The node has no file descriptors, ports or memory for another connection.
    /// Next: Raise the limit of open files. See docs/reference/settings.md#file-descriptors.
    /// Teams: Ask the platform.
    OutOfSockets "out_of_sockets" "bad_gateway" Server,
    /// The target closed the connection before it answered.
    /// Next: Look for crashes in the target. If it closes idle connections early, allow retries.
    TargetClosed "target_closed" "bad_gateway" Server,
    /// The target's response breaks a rule of HTTP.
    /// Next: Repair the target. The node's log at the level `debug` names the rule.
    /// Teams: Repair the target. The platform can find the rule in the log of the node.
    InvalidResponse "invalid_response" "bad_gateway" Server,
    /// The target did not answer within `timeout.response`, or stopped in the middle for longer
    /// than `timeout.idle`.
    /// Next: Look for slow requests in the target, or raise the timeout. For one route, set its
    /// `timeout.request`.
    ResponseTimeout "response_timeout" "timeout" Server,
    /// The time for the request or an attempt was over: `timeout.request` or `timeout.attempt` of
    /// the upstream, or `timeout` of the route.
    /// Next: Look for slow requests in the target, or raise the timeout.
    RequestTimeout "request_timeout" "timeout" Server,
    /// The target aborted the response. The log has the status that the client got before.
    /// Next: Look for crashes in the target.
    ResponseIncomplete "response_incomplete" "response_incomplete" Server,
    /// A required step of a composition has failed.
    /// Next: `gwctl request ID` shows the step and its result. See docs/reference/compose.md.
    StepFailed "step_failed" "step_failed" Server,
    // Problems of the gateway itself.
    /// The node has no config yet, because it is in no cluster, is joining one, or can't use the
    /// cluster's config.
    /// Next: `/readyz` of the node says why. Let the load balancer check it.
    /// Teams: Ask the platform.
    NoConfig "no_config" "unavailable" Server BeforeLimits,
    /// The route has a stored policy that this node can't compile, as after the removal of its
    /// type.
    /// Next: Correct the policy, or remove it from the route. `gwctl doctor` names it. See
    /// docs/reference/compatibility.md#objects-that-cant-be-served.
    PolicyRemoved "policy_removed" "unavailable" Server,
    /// A part of the gateway that the request needs is missing. This should not happen.
    /// Next: Please report it.
    /// Teams: Ask the platform.
    Internal "internal" "unavailable" Server,
    /// A bug has ended the request: status 500, or an aborted response. Other requests are not
    /// affected.
    /// Next: Please report the log line `an operation has panicked`.
    /// Teams: Ask the platform.
    Panic "panic" "internal" Server,
}

impl Reason {
    /// True if the target itself has reported the error, and a policy has only translated it.
    pub fn is_reported_by_target(self) -> bool {
        matches!(self, Self::GrpcError | Self::SoapFault)
    }

    /// All indexes are below this number.
    pub const COUNT_MAX: usize = Self::BUILT_IN.len() + ADDED_MAX;

    /// Adds the reasons of a policy type to [`all`](Self::all). A type must call this in its
    /// `start` at the latest, because workers read the list only once.
    ///
    /// # Panics
    /// If another reason has the same name, or if more than 128 reasons are added.
    pub fn add(reasons: &[Self]) {
        for reason in reasons {
            let name = reason.as_str();
            let is_taken =
                Self::all().any(|existing| existing.as_str() == name && existing != *reason);
            assert!(!is_taken, "two reasons have the name {name}");
            // The first look-up assigns the index.
            reason.index();
        }
    }

    /// Returns the position in [`ADDED`], and takes the next free one for a new reason.
    fn find_or_assign_slot(self) -> usize {
        for (index, slot) in ADDED.iter().enumerate() {
            let occupant = *slot.get_or_init(|| self);
            if occupant == self {
                return index;
            }
        }
        panic!("policy types can add at most {ADDED_MAX} reasons")
    }

    /// Returns all reasons in the order of their indexes.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::BUILT_IN
            .iter()
            .copied()
            .chain(ADDED.iter().map_while(|slot| slot.get().copied()))
    }

    /// Returns the name in the access log, the metrics and `route explain`.
    pub fn as_str(self) -> &'static str {
        self.definition().name
    }

    /// Returns the `code` in problem documents. It is less precise than the reason if the reason
    /// would help an attacker or reveal details of the upstream.
    pub fn code(self) -> &'static str {
        self.definition().code
    }

    /// Returns whose fault the reason is. Traffic statistics, guards and canaries count a 5xx that
    /// is the client's fault as a client error.
    pub fn fault(self) -> Fault {
        self.definition().fault
    }

    /// Returns the latest phase of a request in which the reason is given.
    pub fn phase(self) -> Phase {
        self.definition().phase
    }

    /// Returns the meaning and the next step, for `gwctl`, the console and the docs.
    pub fn help(self) -> ReasonHelp {
        self.help_for(&Visibility::ALL)
    }

    /// Like [`Self::help`], with a next step that a caller with this visibility can take.
    pub fn help_for(self, visibility: &Visibility) -> ReasonHelp {
        let Definition {
            name, code, help, ..
        } = self.definition();
        let (meaning, next) = help.split_once(" Next: ").unwrap_or((help, ""));
        let (for_platform, for_teams) = next.split_once(" Teams: ").unwrap_or((next, next));
        let next = if visibility.is_all() {
            for_platform
        } else {
            for_teams
        };
        ReasonHelp {
            reason: name.to_owned(),
            code: code.to_owned(),
            meaning: meaning.trim().to_owned(),
            next: next.trim().to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_added_reason_has_one_index_after_the_built_in_ones() {
        declare_reasons! {
            /// The tenant does
            /// not exist.
            /// Next: Add it.
            UNKNOWN "tenant_unknown" "denied" Client,
            /// The tenant is blocked.
            /// Next: Unblock it.
            BLOCKED "tenant_blocked" "denied" Client,
        }

        Reason::add(ALL);
        Reason::add(ALL);
        assert_eq!(
            (UNKNOWN.as_str(), UNKNOWN.code()),
            ("tenant_unknown", "denied")
        );
        assert_eq!(UNKNOWN.fault(), Fault::Client);

        let help = UNKNOWN.help();
        assert_eq!(
            (&*help.meaning, &*help.next),
            ("The tenant does not exist.", "Add it.")
        );
        assert_eq!(Reason::all().filter(|reason| *reason == UNKNOWN).count(), 1);
        assert_ne!(BLOCKED.index(), UNKNOWN.index());
        assert_eq!(Reason::all().nth(UNKNOWN.index()), Some(UNKNOWN));
    }

    #[test]
    #[should_panic(expected = "two reasons have the name rule_denied")]
    fn a_name_can_be_added_only_once() {
        Reason::add(&[Reason::Added(&Definition {
            name: "rule_denied",
            code: "denied",
            fault: Fault::Client,
            phase: Phase::Access,
            help: "",
        })]);
    }

    #[test]
    fn the_names_of_reasons_are_unique() {
        for (at, reason) in Reason::BUILT_IN.iter().enumerate() {
            assert_eq!(reason.index(), at);
            assert!(
                Reason::BUILT_IN[..at]
                    .iter()
                    .all(|other| other.as_str() != reason.as_str()),
                "{reason:?}"
            );
        }
    }
}
