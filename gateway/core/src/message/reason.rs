//! The reasons for which the gateway itself rejects a request or fails to serve it. The access log,
//! the metrics, the problem documents, `gwctl route explain` and the docs use the same list.

use std::sync::OnceLock;

/// The maximum number of reasons that policy types can add.
const ADDED_MAX: usize = 128;
/// The reasons that policy types have added in this process.
static ADDED: [OnceLock<Reason>; ADDED_MAX] = [const { OnceLock::new() }; ADDED_MAX];

/// Declares reasons of a policy type as constants, and `ALL` with all of them for [`Reason::add`].
/// Each row has the constant, the name in logs and metrics, and the `code` that clients get.
#[macro_export]
macro_rules! declare_reasons {
    ($($constant:ident $name:literal $code:literal,)*) => {
        $(pub(crate) const $constant: $crate::message::reason::Reason =
            $crate::message::reason::Reason::Added(&($name, $code));)*
        pub(crate) const ALL: &[$crate::message::reason::Reason] = &[$($constant),*];
    };
}

/// Defines [`Reason`]. Each row has a variant, its name in logs and metrics, and the `code` that
/// clients get.
macro_rules! reasons {
    ($($variant:ident $word:literal $code:literal,)*) => {
        /// The reason why the gateway itself rejected a request or failed to serve it.
        /// `docs/reference/monitoring.md` explains each reason.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Reason {
            $(#[doc = concat!("`", $word, "`")] $variant,)*
            /// A reason of a policy type, with its name and its `code`. See `declare_reasons!`.
            Added(&'static (&'static str, &'static str)),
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

            fn texts(self) -> (&'static str, &'static str) {
                match self {
                    $(Self::$variant => ($word, $code),)*
                    Self::Added(added) => *added,
                }
            }
        }
    };
}

reasons! {
    // Problems with the request.
    Invalid "invalid" "invalid",
    TargetTooLong "target_too_long" "target_too_long",
    HeadersTooLarge "headers_too_large" "headers_too_large",
    BodyTooLarge "body_too_large" "body_too_large",
    HttpVersion "http_version" "http_version",
    Expectation "expectation" "expectation",
    Misdirected "misdirected" "misdirected",
    Loop "loop" "loop",
    ClientGone "client_gone" "client_gone",
    // Problems with the route.
    NoRoute "no_route" "no_route",
    RedirectLoop "redirect_loop" "redirect_loop",
    // Rejected by a policy.
    OriginDenied "origin_denied" "denied",
    KeysUnavailable "keys_unavailable" "unavailable",
    ConsumerDisabled "consumer_disabled" "denied",
    ConsumerDiffers "consumer_differs" "denied",
    AccessEnded "access_ended" "denied",
    RuleDenied "rule_denied" "denied",
    ScopeMissing "scope_missing" "denied",
    AuthUnavailable "auth_unavailable" "unavailable",
    TransformFailed "transform_failed" "transform_failed",
    SoapFault "soap_fault" "soap_fault",
    GrpcError "grpc_error" "grpc_error",
    Overloaded "overloaded" "unavailable",
    Isolated "isolated" "unavailable",
    PolicyTimeout "policy_timeout" "timeout",
    // Problems with the upstream.
    NoTarget "no_target" "unavailable",
    Overflow "overflow" "overflow",
    NoUpgrade "no_upgrade" "no_upgrade",
    ConnectRefused "connect_refused" "bad_gateway",
    ConnectTimeout "connect_timeout" "bad_gateway",
    TargetCertificate "target_certificate" "bad_gateway",
    TargetTls "target_tls" "bad_gateway",
    WrongProtocol "wrong_protocol" "bad_gateway",
    OutOfSockets "out_of_sockets" "bad_gateway",
    TargetClosed "target_closed" "bad_gateway",
    InvalidResponse "invalid_response" "bad_gateway",
    ResponseTimeout "response_timeout" "timeout",
    RequestTimeout "request_timeout" "timeout",
    ResponseIncomplete "response_incomplete" "response_incomplete",
    StepFailed "step_failed" "step_failed",
    // Problems of the gateway itself.
    PolicyRemoved "policy_removed" "unavailable",
    Internal "internal" "unavailable",
    Panic "panic" "internal",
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
        self.texts().0
    }

    /// Returns the `code` in problem documents. It is less precise than the reason if the reason would
    /// help an attacker or reveal details of the upstream.
    pub fn code(self) -> &'static str {
        self.texts().1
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
            UNKNOWN "tenant_unknown" "denied",
            BLOCKED "tenant_blocked" "denied",
        }
        Reason::add(ALL);
        Reason::add(ALL);
        assert_eq!((UNKNOWN.as_str(), UNKNOWN.code()), ("tenant_unknown", "denied"));
        assert_eq!(Reason::all().filter(|reason| *reason == UNKNOWN).count(), 1);
        assert_ne!(BLOCKED.index(), UNKNOWN.index());
        assert_eq!(Reason::all().nth(UNKNOWN.index()), Some(UNKNOWN));
    }

    #[test]
    #[should_panic(expected = "two reasons have the name rule_denied")]
    fn a_name_can_be_added_only_once() {
        Reason::add(&[Reason::Added(&("rule_denied", "denied"))]);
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
