//! Protected headers: they state the client's identity or address. Only trusted peers may send
//! them, because other clients could use them to pretend to be someone else.
//!
//! The prefixes are wide, so they also cover [credentials](is_credential_header) such as
//! `X-Auth-Token`. A target verifies a credential, so every client may send one. The proxy makes
//! this exception, because it does not hold for a name that the config sets.

use super::spelling::{
    has_prefix_in_any_spelling, has_punctuation, is_same_in_any_spelling, resembles_hyphen,
};

/// Prefixes of protected headers: the gateway's own, and those in which common proxies send the
/// authenticated user.
const PROTECTED_PREFIXES: [&str; 20] = [
    "x-forwarded",
    "x-phalanx-",
    "x-consumer",
    "x-client-cert",
    "x-auth-",
    "cf-access-",
    "remote-",
    "x-amzn-oidc-",
    "x-authenticated-",
    "x-authentik-",
    "x-goog-authenticated-user-",
    "x-goog-iap-",
    "x-ms-client-principal",
    "x-remote-",
    "x-webauth-",
    "ssl-client",
    "x-arr-clientcert",
    "x-ssl-cert",
    "x-ssl-client",
    "x-tls-client",
];
/// How many of the first [`PROTECTED_PREFIXES`] are the gateway's own.
const GATEWAY_PREFIX_COUNT: usize = 4;
/// Protected headers for the client's identity or permitted path that no prefix covers.
const IDENTITY_HEADERS: [&str; 4] = [
    "client-cert",
    "client-cert-chain",
    "x-original-url",
    "x-rewrite-url",
];
/// The last words of the `X-Auth-*` headers that carry a credential, or a parameter of a signature.
/// Words such as `id`, `client` and `method` are missing, because a proxy can assert these.
const CREDENTIAL_WORDS: [&str; 24] = [
    "accesskey",
    "accesstoken",
    "algorithm",
    "apikey",
    "credential",
    "credentials",
    "date",
    "digest",
    "hash",
    "hmac",
    "jwt",
    "key",
    "nonce",
    "otp",
    "pass",
    "passphrase",
    "password",
    "secret",
    "sig",
    "sign",
    "signature",
    "timestamp",
    "token",
    "version",
];
/// The credentials with other protected prefixes: those of Cloudflare Access, and of APIs that call
/// their clients consumers. The remaining prefixes only have assertions of proxies. These include
/// tokens such as `X-Forwarded-Access-Token`, which many targets read without verifying them.
const CREDENTIAL_HEADERS: [&str; 6] = [
    "cf-access-client-id",
    "cf-access-client-secret",
    "cf-access-token",
    "x-consumer-key",
    "x-consumer-secret",
    "x-consumer-token",
];
/// Protected headers in which a proxy reports the client's address and connection. All other
/// protected headers state the client's identity or permitted path, for example `X-Forwarded-User`
/// and `X-Original-Url`.
const CLIENT_ADDRESS_HEADERS: [&str; 26] = [
    "forwarded",
    "true-client-ip",
    "x-client-ip",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-forwarded-protocol",
    "x-forwarded-scheme",
    "x-forwarded-server",
    "x-forwarded-ssl",
    "x-real-ip",
    "x-request-id",
    "cf-connecting-ip",
    "cf-connecting-ipv6",
    "client-ip",
    "fastly-client-ip",
    "fly-client-ip",
    "x-appengine-user-ip",
    "x-azure-clientip",
    "x-cluster-client-ip",
    "x-envoy-external-address",
    "x-nf-client-connection-ip",
    "x-original-forwarded-for",
    "x-vercel-forwarded-for",
];
/// Headers for framing, routing and the format of the body. They are valid, but their other
/// spellings, such as `content_length`, are dangerous.
pub(super) const STRUCTURAL_HEADERS: [&str; 6] = [
    "content-encoding",
    "content-type",
    "content-length",
    "transfer-encoding",
    "host",
    "connection",
];
/// Standard headers that policies replace, remove or check. Their other spellings, such as
/// `if_match`, are never forwarded, so these policies need not look for them.
const POLICY_MANAGED_HEADERS: [&str; 8] = [
    "accept-charset",
    "accept-encoding",
    "content-digest",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
];
/// The size of the buffer in which a name is normalised. All listed names are shorter, so a longer
/// name can only be protected by its prefix.
const NAME_BYTES_MAX: usize = 64;

/// Which protected headers of a peer are forwarded.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Trust {
    /// Headers about the client's address and connection.
    pub addresses: bool,
    /// Headers about the client's identity, and all other protected headers.
    pub identity: bool,
}

/// True if only trusted peers may send the header, unless the proxy makes an exception.
pub fn is_protected(name: &str) -> bool {
    CLIENT_ADDRESS_HEADERS.contains(&name)
        || IDENTITY_HEADERS.contains(&name)
        || PROTECTED_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix))
}

/// True for a protected header that carries the client's own credential, in any spelling.
pub fn is_credential_header(name: &str) -> bool {
    if has_prefix_in_any_spelling(name, "x-auth-") {
        let mut words = name.rsplit(|char: char| !char.is_ascii_alphanumeric());
        let last_word = words.next().unwrap_or_default();
        // In `X-Auth-Request-*`, oauth2-proxy describes a user whom it has authenticated.
        return CREDENTIAL_WORDS.contains(&last_word)
            && !has_prefix_in_any_spelling(name, "x-auth-request-");
    }
    CREDENTIAL_HEADERS
        .iter()
        .any(|listed| is_same_in_any_spelling(name, listed))
}

/// True for a header in which a proxy reports the client's address or connection.
pub fn describes_address(name: &str) -> bool {
    CLIENT_ADDRESS_HEADERS.contains(&name)
}

/// True for a header in which the gateway itself states the client's identity, without any config
/// that names the header.
pub fn is_own_identity_header(name: &str) -> bool {
    name == "x-consumer" || name.starts_with("x-phalanx-") || describes_certificate(name)
}

/// True for a header in which the gateway itself describes the client to targets, in any spelling.
/// The identity headers of other proxies, such as `Remote-User`, are no such headers.
pub fn is_reserved(name: &str) -> bool {
    const GATEWAY_HEADERS: [&str; 4] = ["forwarded", "via", "x-real-ip", "x-request-id"];
    GATEWAY_HEADERS
        .iter()
        .any(|own| is_same_in_any_spelling(name, own))
        || has_prefix_in_any_spelling(name, "client-cert")
        || has_any_prefix(name, &PROTECTED_PREFIXES[..GATEWAY_PREFIX_COUNT])
}

/// True for a header in which the gateway describes the client's certificate, in any spelling.
pub fn describes_certificate(name: &str) -> bool {
    has_any_prefix(name, &["x-client-cert", "client-cert"])
}

/// True if the name begins with any of these prefixes, in any spelling.
fn has_any_prefix(name: &str, prefixes: &[&str]) -> bool {
    prefixes
        .iter()
        .any(|prefix| has_prefix_in_any_spelling(name, prefix))
}

/// True for a protected header that states the client's identity.
pub(super) fn is_identity_header(name: &str) -> bool {
    is_protected(name) && !CLIENT_ADDRESS_HEADERS.contains(&name)
}

/// True if the peer must not send this header. Names are in lower case, as `http` keeps them.
pub fn must_not_send(name: &str, trust: Trust) -> bool {
    if has_punctuation(name) {
        return is_dangerous_spelling(name);
    }

    // All protected names begin with a letter from this list. Most headers need no further check.
    let may_be_protected = matches!(
        name.as_bytes().first(),
        Some(b'x' | b'f' | b't' | b'c' | b'r' | b's')
    );
    if !may_be_protected || !is_protected(name) {
        return false;
    }

    if CLIENT_ADDRESS_HEADERS.contains(&name) {
        !trust.addresses
    } else {
        !trust.identity
    }
}

/// True if a target could mistake this name with punctuation for a protected header, or for one in
/// [`STRUCTURAL_HEADERS`] or [`POLICY_MANAGED_HEADERS`].
///
/// Many servers treat `_` and `.` like `-`, and some treat every character that is not a letter or
/// digit like `-` (RFC 3875, section 4.1.18).
fn is_dangerous_spelling(name: &str) -> bool {
    let mut buffer = [0; NAME_BYTES_MAX];
    let Some(normalised) = buffer.get_mut(..name.len()) else {
        return has_any_prefix(name, &PROTECTED_PREFIXES);
    };
    for (to, from) in normalised.iter_mut().zip(name.bytes()) {
        *to = if resembles_hyphen(from) { b'-' } else { from };
    }
    std::str::from_utf8(normalised).is_ok_and(|name| {
        is_protected(name)
            || STRUCTURAL_HEADERS.contains(&name)
            || POLICY_MANAGED_HEADERS.contains(&name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trust_in_addresses_and_in_identities_is_separate() {
        for (trust, names, is_removed) in [
            (
                Trust {
                    addresses: true,
                    identity: false,
                },
                &CLIENT_ADDRESS_HEADERS[..],
                false,
            ),
            (
                Trust {
                    addresses: true,
                    identity: false,
                },
                &IDENTITY,
                true,
            ),
            (
                Trust {
                    addresses: false,
                    identity: true,
                },
                &CLIENT_ADDRESS_HEADERS,
                true,
            ),
            (
                Trust {
                    addresses: false,
                    identity: true,
                },
                &IDENTITY,
                false,
            ),
            (Trust::default(), &CLIENT_ADDRESS_HEADERS, true),
            (Trust::default(), &IDENTITY, true),
        ] {
            for name in names {
                assert_eq!(must_not_send(name, trust), is_removed, "{name}: {trust:?}");
            }
        }
    }

    #[test]
    fn headers_with_the_address_of_a_client_need_a_trusted_proxy() {
        for name in crate::client::client_address::IGNORED_HEADERS {
            assert!(must_not_send(name.as_str(), Trust::default()), "{name}");
            assert!(
                !must_not_send(
                    name.as_str(),
                    Trust {
                        addresses: true,
                        identity: false
                    }
                ),
                "{name}"
            );
        }
    }

    #[test]
    fn credentials_are_told_from_assertions_of_an_identity() {
        let credentials = [
            "x-auth-token",
            "x_auth_token",
            "x-auth-api-key",
            "x-auth-client-secret",
            "x-auth-nonce",
        ];
        for name in credentials.into_iter().chain(CREDENTIAL_HEADERS) {
            assert!(is_credential_header(name), "{name}");
        }

        let assertions = [
            "cf-access-jwt-assertion",
            "x-auth-bypass",
            "x-auth-client-id",
            "x-auth-email",
            "x-auth-request-access-token",
            "x-auth_request_token",
            "x-auth-token-subject",
            "x-forwarded-access-token",
        ];
        for name in assertions.into_iter().chain(IDENTITY) {
            assert!(!is_credential_header(name), "{name}");
        }
    }

    const IDENTITY: [&str; 18] = [
        "cf-access-authenticated-user-email",
        "client-cert",
        "remote-user",
        "ssl-client-s-dn",
        "x-amzn-oidc-identity",
        "x-auth-user",
        "x-authentik-username",
        "x-client-cert-subject",
        "x-consumer",
        "x-forwarded-client-cert",
        "x-forwarded-user",
        "x-goog-authenticated-user-email",
        "x-ms-client-principal-name",
        "x-original-url",
        "x-phalanx-",
        "x-ssl-client-cert",
        "x-ssl-client-verify",
        "x-webauth-user",
    ];
}
