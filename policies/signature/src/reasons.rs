//! The reasons for refusals.

policy::declare_reasons! {
    /// A header of the webhook's signature is missing.
    /// Next: Check `format` of the policy, and that the sender has a secret.
    MISSING "signature_missing" "unauthenticated" Client Access,
    /// A header is repeated, has no usable signature or too many, the time is not a whole number,
    /// or the id has a dot.
    /// Next: Check `format` of the policy.
    MALFORMED "signature_malformed" "unauthenticated" Client Access,
    /// The timestamp of the signature is outside `tolerance`.
    /// Next: Compare the clocks of the sender and the nodes.
    EXPIRED "signature_expired" "unauthenticated" Client Access,
    /// No signature matches the body.
    /// Next: Check the secret, and that no proxy in front of the gateway changes the body.
    WRONG "signature_wrong" "unauthenticated" Client Access,
}
