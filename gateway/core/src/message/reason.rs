//! The reasons for which the gateway itself rejects a request or fails to serve it. The access log,
//! the metrics, the problem documents, `gwctl route explain` and the docs use the same list.

use std::sync::OnceLock;

/// The maximum number of reasons that policy types can add.
const ADDED_MAX: usize = 64;
/// The name and the `code` of each reason that a policy type has added in this process.
static ADDED: [OnceLock<(&str, &str)>; ADDED_MAX] = [const { OnceLock::new() }; ADDED_MAX];

/// Identifies a reason from [`Reason::add`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddedReason(u8);

/// Defines [`Reason`]. Each row has a variant, its name in logs and metrics, and the `code` that
/// clients get.
macro_rules! reasons {
    ($($variant:ident $word:literal $code:literal,)*) => {
        /// The reason why the gateway itself rejected a request or failed to serve it.
        /// `docs/reference/monitoring.md` explains each reason.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Reason {
            $(#[doc = concat!("`", $word, "`")] $variant,)*
            /// A reason that a policy type has added.
            Added(AddedReason),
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
                    Self::Added(added) => Self::BUILT_IN.len() + usize::from(added.0),
                }
            }

            fn texts(self) -> (&'static str, &'static str) {
                match self {
                    $(Self::$variant => ($word, $code),)*
                    Self::Added(added) => ADDED[usize::from(added.0)].get().copied().unwrap_or_default(),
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
    AddressDenied "address_denied" "denied",
    AddressUnreadable "address_unreadable" "denied",
    OriginDenied "origin_denied" "denied",
    CredentialMissing "credential_missing" "unauthenticated",
    KeyMissing "key_missing" "unauthenticated",
    KeyMalformed "key_malformed" "unauthenticated",
    KeyRepeated "key_repeated" "unauthenticated",
    KeyUnknown "key_unknown" "unauthenticated",
    KeyExpired "key_expired" "unauthenticated",
    UserDiffers "user_differs" "unauthenticated",
    PasswordWrong "password_wrong" "unauthenticated",
    TokenMissing "token_missing" "unauthenticated",
    TokenRepeated "token_repeated" "invalid",
    TokenMalformed "token_malformed" "unauthenticated",
    TokenUnsupported "token_unsupported" "unauthenticated",
    TokenIssuer "token_issuer" "unauthenticated",
    TokenAudience "token_audience" "unauthenticated",
    TokenExpired "token_expired" "unauthenticated",
    TokenTooEarly "token_too_early" "unauthenticated",
    TokenKeyUnknown "token_key_unknown" "unauthenticated",
    TokenSignature "token_signature" "unauthenticated",
    TokenInactive "token_inactive" "unauthenticated",
    TokenRevoked "token_revoked" "unauthenticated",
    TokenBinding "token_binding" "unauthenticated",
    KeysUnavailable "keys_unavailable" "unavailable",
    SessionMissing "session_missing" "unauthenticated",
    LoginFailed "login_failed" "denied",
    LoginLoop "login_loop" "denied",
    SessionTooLarge "session_too_large" "denied",
    CertificateMissing "certificate_missing" "denied",
    CertificateExpired "certificate_expired" "denied",
    CertificateNotAllowed "certificate_not_allowed" "denied",
    ConsumerUnknown "consumer_unknown" "denied",
    ConsumerDisabled "consumer_disabled" "denied",
    ConsumerNotAllowed "consumer_not_allowed" "denied",
    ConsumerDiffers "consumer_differs" "denied",
    AccessEnded "access_ended" "denied",
    GroupsOmitted "groups_omitted" "denied",
    RuleDenied "rule_denied" "denied",
    ScopeMissing "scope_missing" "denied",
    AuthUnavailable "auth_unavailable" "unavailable",
    AttackFound "attack_found" "denied",
    RequestUnclear "request_unclear" "invalid",
    OperationUnknown "operation_unknown" "not_found",
    ContractBroken "contract_broken" "invalid",
    TransformFailed "transform_failed" "transform_failed",
    SoapFault "soap_fault" "soap_fault",
    GrpcError "grpc_error" "grpc_error",
    RateLimited "rate_limited" "exhausted",
    TooManyInFlight "too_many_in_flight" "exhausted",
    Overloaded "overloaded" "unavailable",
    Isolated "isolated" "unavailable",
    CutOff "cut_off" "unavailable",
    Fault "fault" "fault",
    PolicyTimeout "policy_timeout" "timeout",
    ProcessorFailed "processor_failed" "unavailable",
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
    ContractBrokenByTarget "contract_broken_by_target" "bad_gateway",
    LeakFound "leak_found" "bad_gateway",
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

    /// Returns the reason with this name, and adds it if it is new. Clients see only the `code`. A policy
    /// type must first call this in its `start`, because workers read the list only once.
    ///
    /// # Panics
    /// If the name has another `code` already, or if 64 reasons were added before.
    pub fn add(name: &'static str, code: &'static str) -> Self {
        let built_in = Self::BUILT_IN.iter().copied().find(|known| known.as_str() == name);
        let reason = built_in.or_else(|| {
            let (index, _) =
                (0..=u8::MAX).zip(&ADDED).find(|(_, slot)| slot.get_or_init(|| (name, code)).0 == name)?;
            Some(Self::Added(AddedReason(index)))
        });
        match reason {
            Some(reason) if reason.code() == code => reason,
            Some(reason) => panic!("the reason {name} already has the code {}", reason.code()),
            None => panic!("policy types can add at most {ADDED_MAX} reasons"),
        }
    }

    /// Returns all reasons in the order of their indexes.
    pub fn all() -> impl Iterator<Item = Self> {
        let added = (0..=u8::MAX).zip(&ADDED).take_while(|(_, slot)| slot.get().is_some());
        Self::BUILT_IN.iter().copied().chain(added.map(|(index, _)| Self::Added(AddedReason(index))))
    }

    /// Returns the name in the access log, the metrics and `route explain`.
    pub fn as_str(self) -> &'static str {
        self.texts().0
    }

    /// Returns the `code` in problem documents. It is less precise than the reason if the reason would
    /// help an attacker or reveal details of the upstream.
    pub(crate) fn code(self) -> &'static str {
        self.texts().1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCS: &str =
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/monitoring.md"));

    #[test]
    fn the_docs_explain_every_reason_in_its_order() {
        let table = DOCS.split("\n## Reasons\n").nth(1).unwrap().split("\n## ").next().unwrap();
        let rows = table.lines().filter(|line| line.starts_with("| `"));
        let documented: Vec<_> = rows
            .map(|row| {
                let cells: Vec<&str> = row.split('|').map(str::trim).collect();
                assert!(cells.len() == 4 && cells[2].contains("<br>→ "), "{row}");
                cells[1].trim_matches('`').split_once("`<br>code `").unwrap()
            })
            .collect();
        let known: Vec<_> = Reason::BUILT_IN.iter().map(|reason| (reason.as_str(), reason.code())).collect();
        assert_eq!(documented, known);
    }

    #[test]
    fn an_added_reason_has_one_index_after_the_built_in_ones() {
        let reason = Reason::add("tenant_unknown", "denied");
        assert_eq!((reason.as_str(), reason.code()), ("tenant_unknown", "denied"));
        assert_eq!(Reason::add("tenant_unknown", "denied"), reason);
        assert_ne!(Reason::add("tenant_blocked", "denied"), reason);
        assert_eq!(Reason::all().nth(reason.index()), Some(reason));
        assert_eq!(Reason::add("rule_denied", "denied"), Reason::RuleDenied);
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
