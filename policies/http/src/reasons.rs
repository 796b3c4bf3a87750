//! The reasons that only this crate gives.

policy::declare_reasons! {
    /// A policy of type `ip` does not allow the client's address.
    /// Next: Check `allow` and `deny`. Behind a load balancer, set `trusted_proxies`.
    /// Teams: Check `allow` and `deny`. If the client has the address of a load balancer, ask the
    /// platform.
    ADDRESS_DENIED "address_denied" "denied" Client BeforeLimits,
    /// A trusted proxy did not report the client's address in a readable form.
    /// Next: Correct the header that the proxy sends. See
    /// docs/reference/settings.md#trusted-proxies-and-the-client-ip-address.
    /// Teams: Ask the platform.
    ADDRESS_UNREADABLE "address_unreadable" "denied" Client BeforeLimits,
    /// A preflight asks for a method that the policy of type `cors` does not allow. It gets 204,
    /// and the browser does not send the request.
    /// Next: Add the method to `methods` of the policy. If the method has another route, add the
    /// policy to that route.
    CORS_METHOD_DENIED "cors_method_denied" "denied" Client BeforeLimits,
    /// A preflight asks for a header that the policy of type `cors` does not allow. It gets 204,
    /// and the browser does not send the request.
    /// Next: Add the header to `headers` of the policy. The browser's console names it.
    CORS_HEADER_DENIED "cors_header_denied" "denied" Client BeforeLimits,
    /// A policy of type `fault` made the request fail.
    /// Next: Remove the policy if the test is over.
    FAULT "fault" "fault" Server,
}
