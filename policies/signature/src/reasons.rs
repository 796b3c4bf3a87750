//! The reasons for refusals. `docs/reference/policies/signature.md` explains each of them.

policy::declare_reasons! {
    MISSING "signature_missing" "unauthenticated",
    MALFORMED "signature_malformed" "unauthenticated",
    EXPIRED "signature_expired" "unauthenticated",
    WRONG "signature_wrong" "unauthenticated",
}
