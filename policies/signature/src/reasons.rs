//! The reasons for refusals. `docs/reference/policies/signature.md` explains each of them.

policy::declare_reasons! {
    MISSING "signature_missing" "unauthenticated" Client,
    MALFORMED "signature_malformed" "unauthenticated" Client,
    EXPIRED "signature_expired" "unauthenticated" Client,
    WRONG "signature_wrong" "unauthenticated" Client,
}
