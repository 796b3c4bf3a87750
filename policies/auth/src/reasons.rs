//! The reasons that only this crate gives.

policy::declare_reasons! {
    /// The request has no credential for any policy in the list of an `any-of` policy.
    /// Next: Compare the client with the policies in the list.
    CREDENTIAL_MISSING "credential_missing" "unauthenticated" Client Access,
    /// The request has no API key where the policy looks for it.
    /// Next: Compare the client with the field `in` of the policy.
    KEY_MISSING "key_missing" "unauthenticated" Client Access,
    /// The text is not an API key.
    /// Next: Check the client for cut or quoted keys.
    KEY_MALFORMED "key_malformed" "unauthenticated" Client Access,
    /// The header with the API key occurs more than once.
    /// Next: Send it once.
    KEY_REPEATED "key_repeated" "unauthenticated" Client Access,
    /// The API key does not exist, or was revoked.
    /// Next: Check `gwctl key list`, and issue a new key.
    KEY_UNKNOWN "key_unknown" "unauthenticated" Client Access,
    /// The API key has expired.
    /// Next: Issue a new key.
    KEY_EXPIRED "key_expired" "unauthenticated" Client Access,
    /// The user name is not the consumer to which the API key belongs.
    /// Next: Send the name of the consumer as user name.
    USER_DIFFERS "user_differs" "unauthenticated" Client Access,
    /// `users` of a `basic` policy has no such user, or the password is wrong.
    /// Next: Compare the client with the secret that `users` names.
    PASSWORD_WRONG "password_wrong" "unauthenticated" Client Access,
    /// The request has no token where the policy of type `jwt` looks for it.
    /// Next: Compare the client with the field `in` of the policy.
    TOKEN_MISSING "token_missing" "unauthenticated" Client Access,
    /// The request has more than one token.
    /// Next: Send it once.
    TOKEN_REPEATED "token_repeated" "invalid" Client Access,
    /// The text is not a JSON Web Token, or has more than 16 KiB.
    /// Next: Let the client ask for an audience: without one, some providers issue opaque tokens.
    TOKEN_MALFORMED "token_malformed" "unauthenticated" Client Access,
    /// The token has an algorithm, a type or an extension that is refused, such as `HS256`; or it
    /// is a refresh token.
    /// Next: Let the provider issue access tokens with RS256, ES256 or EdDSA.
    TOKEN_UNSUPPORTED "token_unsupported" "unauthenticated" Client Access,
    /// The token is from another issuer.
    /// Next: Copy `iss` of a token to `issuer` of the policy, also a final `/`.
    TOKEN_ISSUER "token_issuer" "unauthenticated" Client Access,
    /// The token is for another service.
    /// Next: Compare `aud` of the token with `audience` of the policy.
    TOKEN_AUDIENCE "token_audience" "unauthenticated" Client Access,
    /// The token has expired, or never expires.
    /// Next: The client must get a new one.
    TOKEN_EXPIRED "token_expired" "unauthenticated" Client Access,
    /// The token is not valid yet.
    /// Next: Compare the clocks of the provider and the node.
    TOKEN_TOO_EARLY "token_too_early" "unauthenticated" Client Access,
    /// The provider does not have the key that the token names.
    /// Next: If it is a new key, the next request works within 30 s.
    TOKEN_KEY_UNKNOWN "token_key_unknown" "unauthenticated" Client Access,
    /// A new token names a key that the provider did not have a moment ago.
    /// Next: If the provider publishes the key, the token works within 30 s.
    TOKEN_KEY_NEW "token_key_new" "unavailable" Client Access,
    /// The signature is not valid.
    /// Next: Check that the client sends the token unchanged. Otherwise, it is forged.
    TOKEN_SIGNATURE "token_signature" "unauthenticated" Client Access,
    /// The identity provider says that the token is not valid.
    /// Next: The client must get a new token.
    TOKEN_INACTIVE "token_inactive" "unauthenticated" Client Access,
    /// The token was revoked, or the API key that it was issued for.
    /// Next: The client must get a new token. See
    /// docs/recipes/identity.md#revoke-keys-tokens-and-sessions.
    TOKEN_REVOKED "token_revoked" "unauthenticated" Client Access,
    /// The token is bound to a client certificate that this client does not have.
    /// Next: Send the token over the connection with the certificate.
    TOKEN_BINDING "token_binding" "unauthenticated" Client Access,
    /// The request has no login session, or its session has expired.
    /// Next: Open a page in the browser to log in.
    SESSION_MISSING "session_missing" "unauthenticated" Client Access,
    /// The identity provider did not let the person in, or its answer can't be used.
    /// Next: The log of the node has the cause.
    /// Teams: Ask the platform.
    LOGIN_FAILED "login_failed" "denied" Client Access,
    /// A browser has logged in several times within a minute, and its session does not count.
    /// Next: The page names the cause, such as blocked cookies.
    LOGIN_LOOP "login_loop" "denied" Client Access,
    /// The provider says more about a person than fits in cookies.
    /// Next: Set `session.claims` of the `login` policy. See docs/reference/policies/login.md.
    SESSION_TOO_LARGE "session_too_large" "denied" Client Access,
    /// The client has not shown a certificate.
    /// Next: Check the client, and `client_ca` of the certificate for this host.
    CERTIFICATE_MISSING "certificate_missing" "denied" Client Access,
    /// The client's certificate has expired.
    /// Next: Renew it.
    CERTIFICATE_EXPIRED "certificate_expired" "denied" Client Access,
    /// The policy does not allow this client certificate.
    /// Next: Check `allow` of the policy.
    CERTIFICATE_NOT_ALLOWED "certificate_not_allowed" "denied" Client Access,
    /// No consumer belongs to the client certificate or token.
    /// Next: Add the consumer, or check the field `consumer` of the policy.
    CONSUMER_UNKNOWN "consumer_unknown" "denied" Client Access,
    /// The policy allows other consumers and groups.
    /// Next: Add the consumer to a group that is allowed.
    CONSUMER_NOT_ALLOWED "consumer_not_allowed" "denied" Client Access,
    /// The provider has left the groups out of the token, because the user has too many.
    /// Next: Let the provider send only groups that are assigned to the application, or use roles.
    GROUPS_OMITTED "groups_omitted" "denied" Client Access,
    /// A claim for `headers` of the policy has more than 8 KiB, or a control character.
    /// Next: Send less, such as with `filter` in the expression.
    CLAIM_UNSENDABLE "claim_unsendable" "denied" Client Access,
    /// The `when` of a `deny` rule can't be evaluated, so the `authorize` policy refuses the
    /// request.
    /// Next: `gwctl request ID` shows the rule and its error. Test optional values with `has()`, or
    /// read them with `.?` and `orValue()`.
    RULE_FAILED "rule_failed" "denied" Client Access,
    /// An `account` policy does not allow this call, or the caller has no consumer or API key.
    /// Next: Check `allow` of the policy, and the credential of the client.
    ACCOUNT_DENIED "account_denied" "denied" Client,
    /// An `account` policy has no such path.
    /// Next: Use `usage`, `keys` or `rotate`.
    ACCOUNT_PATH "account_path" "not_found" Client,
    /// The API key was rotated before.
    /// Next: If the customer lacks the new key, see `gwctl key list`.
    KEY_ROTATED "key_rotated" "conflict" Client,
    /// The consumer or the cluster has had too many rotations.
    /// Next: Wait for `Retry-After`, or use `gwctl key rotate`.
    ROTATION_LIMITED "rotation_limited" "exhausted" Client,
    /// The cluster can't store a rotation: it has no quorum, or its config is frozen.
    /// Next: Check `gwctl cluster status`.
    /// Teams: Ask the platform.
    ROTATION_UNAVAILABLE "rotation_unavailable" "unavailable" Server,
}
