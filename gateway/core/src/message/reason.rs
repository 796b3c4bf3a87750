//! The reasons for which the gateway itself rejects a request or fails to serve it. The access log,
//! the metrics, the problem documents, `gwctl route explain` and the docs use the same list.

use std::sync::OnceLock;

pub use traffic::Fault;

/// The maximum number of reasons that policy types can add.
const ADDED_MAX: usize = 128;
/// The reasons that policy types have added in this process.
static ADDED: [OnceLock<Reason>; ADDED_MAX] = [const { OnceLock::new() }; ADDED_MAX];

/// Declares reasons of a policy type as constants, and `ALL` with all of them for [`Reason::add`].
/// Each row has the constant, the name in logs and metrics, the `code` that clients get, and the
/// [`Fault`].
#[macro_export]
macro_rules! declare_reasons {
    ($($constant:ident $name:literal $code:literal $fault:ident,)*) => {
        $(pub(crate) const $constant: $crate::message::reason::Reason =
            $crate::message::reason::Reason::Added(&($name, $code, $crate::message::reason::Fault::$fault));)*
        pub(crate) const ALL: &[$crate::message::reason::Reason] = &[$($constant),*];
    };
}

/// Defines [`Reason`]. Each row has a variant, its name in logs and metrics, the `code` that
/// clients get, and its [`Fault`].
macro_rules! reasons {
    ($($variant:ident $word:literal $code:literal $fault:ident,)*) => {
        /// The reason why the gateway itself rejected a request or failed to serve it.
        /// `docs/reference/monitoring.md` explains each reason.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Reason {
            $(#[doc = concat!("`", $word, "`")] $variant,)*
            /// A reason of a policy type, with its name, `code` and fault. See `declare_reasons!`.
            Added(&'static (&'static str, &'static str, Fault)),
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
                    Self::Added(_) => Self::BUILT_IN.len() + self.added_index(),
                }
            }

            fn row(self) -> (&'static str, &'static str, Fault) {
                match self {
                    $(Self::$variant => ($word, $code, Fault::$fault),)*
                    Self::Added(added) => *added,
                }
            }
        }
    };
}

reasons! {
    // Problems with the request.
    Invalid "invalid" "invalid" Client,
    TargetTooLong "target_too_long" "target_too_long" Client,
    HeadersTooLarge "headers_too_large" "headers_too_large" Client,
    BodyTooLarge "body_too_large" "body_too_large" Client,
    HttpVersion "http_version" "http_version" Client,
    Expectation "expectation" "expectation" Client,
    Misdirected "misdirected" "misdirected" Client,
    Loop "loop" "loop" Client,
    ClientGone "client_gone" "client_gone" Client,
    OverBudget "over_budget" "unavailable" Client,
    // Problems with the route.
    NoRoute "no_route" "no_route" Client,
    RedirectLoop "redirect_loop" "redirect_loop" Client,
    // Rejected by a policy.
    OriginDenied "origin_denied" "denied" Client,
    KeysUnavailable "keys_unavailable" "unavailable" Server,
    ConsumerDisabled "consumer_disabled" "denied" Client,
    ConsumerDiffers "consumer_differs" "denied" Client,
    AccessEnded "access_ended" "denied" Client,
    RuleDenied "rule_denied" "denied" Client,
    ScopeMissing "scope_missing" "denied" Client,
    AuthUnavailable "auth_unavailable" "unavailable" Server,
    TransformFailed "transform_failed" "transform_failed" Server,
    SoapFault "soap_fault" "soap_fault" Server,
    GrpcError "grpc_error" "grpc_error" Server,
    Overloaded "overloaded" "unavailable" Server,
    Isolated "isolated" "unavailable" Unreachable,
    PolicyTimeout "policy_timeout" "timeout" Server,
    // Problems with the upstream.
    NoTarget "no_target" "unavailable" Unreachable,
    Overflow "overflow" "overflow" Server,
    NoUpgrade "no_upgrade" "no_upgrade" Client,
    ConnectRefused "connect_refused" "bad_gateway" Unreachable,
    ConnectTimeout "connect_timeout" "bad_gateway" Unreachable,
    TargetCertificate "target_certificate" "bad_gateway" Server,
    TargetTls "target_tls" "bad_gateway" Server,
    WrongProtocol "wrong_protocol" "bad_gateway" Server,
    OutOfSockets "out_of_sockets" "bad_gateway" Server,
    TargetClosed "target_closed" "bad_gateway" Server,
    InvalidResponse "invalid_response" "bad_gateway" Server,
    ResponseTimeout "response_timeout" "timeout" Server,
    RequestTimeout "request_timeout" "timeout" Server,
    ResponseIncomplete "response_incomplete" "response_incomplete" Server,
    StepFailed "step_failed" "step_failed" Server,
    // Problems of the gateway itself.
    PolicyRemoved "policy_removed" "unavailable" Server,
    Internal "internal" "unavailable" Server,
    Panic "panic" "internal" Server,
}

impl Reason {
    /// True if the target itself has reported the error, and a policy has only translated it.
    pub fn is_reported_by_target(self) -> bool {
        matches!(self, Self::GrpcError | Self::SoapFault)
    }

    /// All indexes are below this number.
    pub const COUNT_MAX: usize = Self::BUILT_IN.len() + ADDED_MAX;

    /// Adds the reasons of a policy type to [`all`](Self::all). A type must call this in its `start` at
    /// the latest, because workers read the list only once.
    ///
    /// # Panics
    /// If another reason has the same name, or if more than 128 reasons are added.
    pub fn add(reasons: &[Self]) {
        for reason in reasons {
            let is_other = |known: Self| known.as_str() == reason.as_str() && known != *reason;
            assert!(!Self::all().any(is_other), "two reasons have the name {}", reason.as_str());
            reason.index();
        }
    }

    /// Returns the position in [`ADDED`], and takes the next free one for a new reason.
    fn added_index(self) -> usize {
        let index = ADDED.iter().position(|slot| *slot.get_or_init(|| self) == self);
        index.unwrap_or_else(|| panic!("policy types can add at most {ADDED_MAX} reasons"))
    }

    /// Returns all reasons in the order of their indexes.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::BUILT_IN.iter().copied().chain(ADDED.iter().map_while(|slot| slot.get().copied()))
    }

    /// Returns the name in the access log, the metrics and `route explain`.
    pub fn as_str(self) -> &'static str {
        self.row().0
    }

    /// Returns the `code` in problem documents. It is less precise than the reason if the reason would
    /// help an attacker or reveal details of the upstream.
    pub fn code(self) -> &'static str {
        self.row().1
    }

    /// Returns whose fault the reason is. Traffic statistics, guards and canaries count a 5xx that is
    /// the client's fault as a client error.
    pub fn fault(self) -> Fault {
        self.row().2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCS: &str =
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/monitoring.md"));

    #[test]
    fn the_docs_explain_every_built_in_reason_in_its_order() {
        let table = DOCS.split("\n## Reasons\n").nth(1).unwrap().split("\n## ").next().unwrap();
        let rows = table.lines().filter(|line| line.starts_with("| `"));
        let documented: Vec<_> = rows
            .map(|row| {
                let cells: Vec<&str> = row.split('|').map(str::trim).collect();
                assert!(cells.len() == 4 && cells[2].contains("<br>→ "), "{row}");
                cells[1].trim_matches('`').split_once("`<br>code `").unwrap()
            })
            .filter(|(name, _)| Reason::BUILT_IN.iter().any(|reason| reason.as_str() == *name))
            .collect();
        let known: Vec<_> = Reason::BUILT_IN.iter().map(|reason| (reason.as_str(), reason.code())).collect();
        assert_eq!(documented, known);
    }

    #[test]
    fn an_added_reason_has_one_index_after_the_built_in_ones() {
        declare_reasons! {
            UNKNOWN "tenant_unknown" "denied" Client,
            BLOCKED "tenant_blocked" "denied" Client,
        }
        Reason::add(ALL);
        Reason::add(ALL);
        assert_eq!((UNKNOWN.as_str(), UNKNOWN.code()), ("tenant_unknown", "denied"));
        assert_eq!(UNKNOWN.fault(), Fault::Client);
        assert_eq!(Reason::all().filter(|reason| *reason == UNKNOWN).count(), 1);
        assert_ne!(BLOCKED.index(), UNKNOWN.index());
        assert_eq!(Reason::all().nth(UNKNOWN.index()), Some(UNKNOWN));
    }

    #[test]
    #[should_panic(expected = "two reasons have the name rule_denied")]
    fn a_name_can_be_added_only_once() {
        Reason::add(&[Reason::Added(&("rule_denied", "denied", Fault::Client))]);
    }

    #[test]
    fn the_names_of_reasons_are_unique() {
        for (at, reason) in Reason::BUILT_IN.iter().enumerate() {
            assert_eq!(reason.index(), at);
            assert!(
                Reason::BUILT_IN[..at].iter().all(|other| other.as_str() != reason.as_str()),
                "{reason:?}"
            );
        }
    }
}
