//! The reasons that only this crate gives.

policy::declare_reasons! {
    /// A policy of type `ip` does not allow the client's address.
    /// Next: Check `allow` and `deny`. Behind a load balancer, set `trusted_proxies`.
    ADDRESS_DENIED "address_denied" "denied" Client,
    /// A trusted proxy did not report the client's address in a readable form.
    /// Next: Correct the header that the proxy sends. See
    /// docs/reference/settings.md#trusted-proxies-and-the-client-ip-address.
    ADDRESS_UNREADABLE "address_unreadable" "denied" Client,
    /// A policy of type `fault` made the request fail.
    /// Next: Remove the policy if the test is over.
    FAULT "fault" "fault" Server,
}
