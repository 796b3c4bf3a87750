//! Policy `client-certificate`: accepts only clients with a certificate from a CA that the listener
//! trusts (mTLS), and optionally only certain certificates. Fails closed.

use std::{collections::BTreeSet, sync::Arc};

use http::HeaderValue;
use model::{Code, Config, Name};
use policy::{
    BuildContext, BuildResult, Declaration, Exchange, Explain, Policy, PolicyType, Refusal, Stage,
    StreamVerdict, Verdict, Violations,
    authenticator::{Authenticator, Fit},
    caller::CallerFact,
    credential_source::CredentialSource,
    support::{ClientCertificate, distinguished_name},
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{csrf, reasons};

/// The maximum number of entries in a list.
const ENTRIES_MAX: usize = 1_000;
/// The number of hexadecimal digits in a SHA-256 fingerprint.
const FINGERPRINT_DIGITS: usize = 64;

/// Accepts only clients with a certificate that was verified in the TLS handshake.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// Accept only these certificates. One match in any of the three lists is enough. The default
    /// is every verified certificate.
    #[schemars(extend("x-access" = "allow"))]
    allow: Option<Allow>,
    /// Which part of the certificate is the name of the consumer, which must exist. Its limits,
    /// groups and the header `X-Consumer` then work as with `api-key`. The default is none.
    #[schemars(extend("x-access" = "check"))]
    consumer: Option<ConsumerBy>,
}

/// Certificates to accept. A certificate must be in at least one list.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
struct Allow {
    /// Subjects of certificates, as `CN=api,O=Acme` (RFC 4514).
    /// `openssl x509 -in FILE -noout -subject -nameopt RFC2253` prints one. Write a comma within a
    /// value as `\,`. Spaces after separators make no difference.
    #[serde(default)]
    #[schemars(length(max = ENTRIES_MAX), extend("x-text" = "plain"))]
    subjects: BTreeSet<String>,
    /// Alternative names of certificates, as `dns:a.example`, `uri:spiffe://a/b` or `email:a@b`. In
    /// `dns:*.example`, `*` stands for one label; in `uri:spiffe://a/*`, for any text.
    #[serde(default)]
    #[schemars(length(max = ENTRIES_MAX), inner(pattern("^(dns|uri|email):.")))]
    #[schemars(extend("x-text" = "plain"))]
    names: BTreeSet<String>,
    /// SHA-256 fingerprints of certificates in DER form, as 64 hexadecimal digits.
    #[serde(default)]
    #[schemars(length(max = ENTRIES_MAX), inner(pattern("^[0-9A-Fa-f]{64}$")))]
    #[schemars(extend("x-text" = "plain"))]
    fingerprints: BTreeSet<String>,
}

/// Which part of a certificate is the name of a consumer.
#[derive(Debug, Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
enum ConsumerBy {
    /// The common name of the subject.
    CommonName,
    /// The first DNS name among the alternative names.
    DnsName,
    /// The SHA-256 fingerprint.
    Fingerprint,
}

const SOURCES: [CredentialSource; 1] = [CredentialSource::Certificate];

#[derive(Debug)]
pub(crate) struct ClientCertificatePolicy {
    name: Name,
    allow: Option<Allow>,
    consumer: Option<ConsumerBy>,
}

impl PolicyType for ClientCertificatePolicy {
    const NAME: &'static str = "client-certificate";
    const EXAMPLE: &'static str = r#"{allow: {names: ["dns:*.partner.example"]}}"#;
    const STAGE: Stage = Stage::Authenticate;
    const EXPLAIN: Explain = Explain::Unable("it needs the client's certificate");
    type Spec = Spec;

    fn is_weakened(old: &Spec, new: &Spec, _: [&Config; 2]) -> bool {
        let Some((old, new)) = old.allow.as_ref().zip(new.allow.as_ref()) else {
            return false;
        };
        let mut added = new.names.difference(&old.names);
        added.any(|pattern| matches_all_uris(pattern))
    }

    fn build(mut spec: Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        if let Some(allow) = &mut spec.allow {
            check_allow(allow, &mut violations);
            allow.normalize();
        }

        violations.into_result()?;
        Ok(Arc::new(ClientCertificatePolicy {
            name: context.name.clone(),
            allow: spec.allow,
            consumer: spec.consumer,
        }))
    }
}

fn check_allow(allow: &Allow, violations: &mut Violations) {
    if allow.subjects.is_empty() && allow.names.is_empty() && allow.fingerprints.is_empty() {
        violations.add(
            "allow",
            "would refuse every request: name subjects, names or fingerprints".to_owned(),
        );
    }

    for text in &allow.subjects {
        if distinguished_name::canonical(text).is_some() {
            continue;
        }
        let message = format!(
            "{text:?} is not a distinguished name such as CN=api,O=Acme (RFC 4514); a comma in a \
             value is written \\,"
        );
        violations.add("allow.subjects", message);
    }

    for text in &allow.names {
        let (kind, name) = text.split_once(':').unwrap_or_default();
        if !matches!(kind, "dns" | "uri" | "email") || name.is_empty() {
            violations.add(
                "allow.names",
                format!("{text:?} must begin with dns:, uri: or email:"),
            );
        }
    }

    for text in &allow.fingerprints {
        if text.len() != FINGERPRINT_DIGITS || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            violations.add(
                "allow.fingerprints",
                format!("{text:?} is not 64 hexadecimal digits"),
            );
        }
    }
}

impl Allow {
    /// Converts the entries to the form in which certificates report them.
    fn normalize(&mut self) {
        self.fingerprints = self
            .fingerprints
            .iter()
            .map(|text| text.to_ascii_lowercase())
            .collect();
        self.subjects = self
            .subjects
            .iter()
            .filter_map(|text| distinguished_name::canonical(text))
            .collect();
    }

    fn matches(&self, certificate: &ClientCertificate) -> bool {
        let is_allowed_name = |name: &str| {
            self.names
                .iter()
                .any(|pattern| pattern_matches(pattern, name))
        };
        self.fingerprints.contains(&certificate.info.fingerprint)
            || self.subjects.contains(&certificate.info.subject)
            || certificate.names.iter().any(|name| is_allowed_name(name))
    }
}

/// True if an alternative name matches an entry of `allow.names`. `dns:*.example` matches exactly
/// one more label, and `uri:spiffe://a/*` matches any suffix.
fn pattern_matches(pattern: &str, name: &str) -> bool {
    if let Some(domain) = pattern.strip_prefix("dns:*.") {
        let labels = name
            .strip_prefix("dns:")
            .and_then(|host| host.split_once('.'));
        return labels
            .is_some_and(|(first, rest)| !first.is_empty() && rest.eq_ignore_ascii_case(domain));
    }
    if let Some(prefix) = pattern.strip_suffix('*')
        && prefix.starts_with("uri:")
    {
        return name.starts_with(prefix);
    }

    if pattern.starts_with("dns:") {
        pattern.eq_ignore_ascii_case(name)
    } else {
        pattern == name
    }
}

/// True for a pattern such as `uri:*` or `uri:spiffe://*`, which names no host or trust domain.
fn matches_all_uris(pattern: &str) -> bool {
    let start = pattern
        .strip_prefix("uri:")
        .and_then(|uri| uri.strip_suffix('*'));
    start.is_some_and(|start| !start.trim_end_matches([':', '/']).contains(':'))
}

impl ConsumerBy {
    /// Returns the part of the certificate that names the consumer.
    fn read(self, certificate: &ClientCertificate) -> Option<&str> {
        match self {
            Self::CommonName => certificate.common_name.as_deref(),
            Self::DnsName => certificate
                .names
                .iter()
                .find_map(|name| name.strip_prefix("dns:")),
            Self::Fingerprint => Some(&*certificate.info.fingerprint),
        }
    }
}

impl Policy for ClientCertificatePolicy {
    fn declare(&self) -> Declaration {
        let facts = match self.consumer {
            Some(_) => vec![CallerFact::Consumer, CallerFact::Groups],
            None => Vec::new(),
        };
        Declaration {
            gives: Some(facts),
            credentials: SOURCES.to_vec(),
            requires_credential: true,
            ..Declaration::complete()
        }
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        exchange.check_freshness(None)?;
        let refuse = |reason| {
            let text = match reason {
                reasons::CERTIFICATE_MISSING => "The connection has no client certificate.",
                _ => "The client certificate is not allowed for this request, or has expired.",
            };
            Refusal::new(Code::Denied, reason, text)
        };
        let certificate = exchange
            .certificate
            .ok_or_else(|| refuse(reasons::CERTIFICATE_MISSING))?;
        // A connection can outlive the certificate that its handshake has verified.
        if certificate.info.not_after_s <= exchange.now.as_secs() {
            return Err(refuse(reasons::CERTIFICATE_EXPIRED));
        }
        if let Some(allow) = &self.allow
            && !allow.matches(certificate)
        {
            return Err(refuse(reasons::CERTIFICATE_NOT_ALLOWED));
        }
        // Browsers send a client certificate automatically, like a cookie.
        csrf::check(&SOURCES, exchange)?;

        let Some(consumer_by) = self.consumer else {
            return Ok(Verdict::Pass);
        };
        let claimed_name = consumer_by
            .read(certificate)
            .ok_or_else(|| refuse(reasons::CONSUMER_UNKNOWN))?;

        // Common names often contain upper-case letters.
        let directory = exchange.directory;
        let (name, consumer) = directory
            .consumer(claimed_name)
            .or_else(|| directory.consumer(&claimed_name.to_ascii_lowercase()))
            .ok_or_else(|| refuse(reasons::CONSUMER_UNKNOWN))?;
        exchange.verified_consumer = Some(name);

        let mut caller = exchange.caller.clone().unwrap_or_default();
        caller.identify(name, consumer).map_err(refuse)?;
        exchange.set_caller(caller, &self.name);
        Ok(Verdict::Pass)
    }

    fn judge_stream(&self, exchange: &Exchange<'_>) -> StreamVerdict {
        let Some(certificate) = exchange.certificate else {
            return StreamVerdict::Refused;
        };
        let allow = self.allow.as_ref();
        StreamVerdict::accepted_if(allow.is_none_or(|allow| allow.matches(certificate)))
    }

    fn authenticator(&self) -> Option<&dyn Authenticator> {
        Some(self)
    }
}

impl Authenticator for ClientCertificatePolicy {
    fn fit(&self, exchange: &Exchange<'_>) -> Fit {
        let is_allowed = |certificate| {
            self.allow
                .as_ref()
                .is_none_or(|allow| allow.matches(certificate))
        };
        if exchange.certificate.is_some_and(is_allowed) {
            Fit::Good
        } else {
            Fit::Foreign
        }
    }

    fn challenge(&self) -> Option<HeaderValue> {
        // HTTP has no authentication scheme for client certificates.
        None
    }
}

#[cfg(test)]
mod tests {
    use model::Kind;
    use policy::Reason;
    use rustls_pki_types::CertificateDer;
    use testkit::{config, run, run_in};

    use super::*;
    use crate::{
        KIT,
        testing::{fit, with_request},
    };

    /// A certificate with this common name and these two alternative names.
    fn new_certificate(common_name: &str, host: &str, uri: &str) -> &'static ClientCertificate {
        let mut params = rcgen::CertificateParams::new([host.to_owned()]).unwrap();
        params
            .subject_alt_names
            .push(rcgen::SanType::URI(uri.try_into().unwrap()));
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, common_name);
        let made = params
            .self_signed(&rcgen::KeyPair::generate().unwrap())
            .unwrap();
        let read =
            ClientCertificate::from_der(&CertificateDer::from(made.der().to_vec()), true).unwrap();
        // Leaked, because exchanges borrow the certificate.
        Box::leak(Box::new(read))
    }

    #[test]
    fn only_allowed_certificates_pass() {
        let certificate = new_certificate("Acme", "api.acme.example", "spiffe://acme/api");
        let fingerprint = &certificate.info.fingerprint;
        for (allow, passes) in [
            (String::new(), true),
            (
                r#","allow":{"names":["dns:API.acme.example"]}"#.into(),
                true,
            ),
            (r#","allow":{"names":["dns:*.acme.example"]}"#.into(), true),
            (r#","allow":{"names":["dns:*.example"]}"#.into(), false),
            (r#","allow":{"names":["uri:spiffe://acme/*"]}"#.into(), true),
            (r#","allow":{"names":["uri:spiffe://acme"]}"#.into(), false),
            (
                format!(
                    r#","allow":{{"subjects":["{}"]}}"#,
                    certificate.info.subject
                ),
                true,
            ),
            (r#","allow":{"subjects":["CN=Other"]}"#.into(), false),
            (r#","allow":{"subjects":["CN=Acm"]}"#.into(), false),
            (r#","allow":{"subjects":["CN=Acme,O=Other"]}"#.into(), false),
            (
                format!(
                    r#","allow":{{"fingerprints":["{}"]}}"#,
                    fingerprint.to_uppercase()
                ),
                true,
            ),
            (
                format!(r#","allow":{{"fingerprints":["{}"]}}"#, "0".repeat(64)),
                false,
            ),
        ] {
            let built = KIT
                .policy(&format!(r#"{{"type":"client-certificate"{allow}}}"#))
                .unwrap();
            let ran = run(&built, |exchange| exchange.certificate = Some(certificate));
            assert_eq!(ran.is_ok(), passes, "{allow}");
            let found = with_request("GET /", |exchange| {
                exchange.certificate = Some(certificate);
                fit(&built, exchange)
            });
            assert_eq!(found == Fit::Good, passes, "{allow}");

            let none = run(&built, |_| ()).unwrap_err();
            assert_eq!(
                (none.code, none.reason),
                (Code::Denied, reasons::CERTIFICATE_MISSING)
            );
        }
    }

    #[test]
    fn a_wildcard_stands_for_one_label_or_the_end_of_a_uri() {
        for (pattern, name, want) in [
            ("dns:*.A.example", "dns:b.a.example", true),
            ("dns:*.a.example", "dns:a.example", false),
            ("dns:*.a.example", "dns:.a.example", false),
            ("dns:*.a.example", "dns:b.evila.example", false),
            ("dns:*.a.example", "dns:b.a.example.evil", false),
            ("dns:*.a.example", "email:eve@b.a.example", false),
            ("dns:a.example", "dns:a.example.evil", false),
            ("dns:a*", "dns:ab", false),
            ("uri:spiffe://a/*", "uri:spiffe://ab/c", false),
            ("uri:spiffe://a/*", "uri:x:uri:spiffe://a/b", false),
            ("uri:spiffe://a/B", "uri:spiffe://a/b", false),
            ("email:a@b", "email:a@b", true),
            ("email:a@b", "email:A@b", false),
            ("email:a*", "email:a@b", false),
        ] {
            assert_eq!(pattern_matches(pattern, name), want, "{pattern} {name}");
        }
    }

    #[test]
    fn subjects_match_in_any_notation() {
        let certificate = new_certificate("Acme, Inc.", "a.example", "uri:a");
        let policy = |subject: &str| {
            KIT.policy(&format!(
                r#"{{"type":"client-certificate","allow":{{"subjects":["{subject}"]}}}}"#
            ))
        };
        for subject in [r"CN=Acme\\, Inc.", r"cn = Acme\\2C\\20Inc."] {
            let ran = run(&policy(subject).unwrap(), |exchange| {
                exchange.certificate = Some(certificate)
            });
            assert!(ran.is_ok(), "{subject}");
        }

        let violations = policy("CN=Acme, Inc.").unwrap_err();
        assert!(
            violations[0]
                .message
                .contains("is not a distinguished name"),
            "{violations:?}"
        );
    }

    #[test]
    fn pages_of_other_origins_can_not_open_websockets_with_the_certificate() {
        let certificate = new_certificate("acme", "a.example", "uri:a");
        let built = KIT.policy(r#"{"type":"client-certificate"}"#).unwrap();
        let ran = run(&built, |exchange| {
            exchange.certificate = Some(certificate);
            exchange
                .headers
                .insert("origin", HeaderValue::from_static("https://evil.example"));
            exchange
                .headers
                .insert("sec-websocket-key", HeaderValue::from_static("a"));
        });
        assert_eq!(ran.unwrap_err().reason, Reason::OriginDenied);
    }

    #[test]
    fn each_mode_checks_the_node_the_expiry_and_the_origin() {
        let certificate = new_certificate("acme", "a.example", "uri:a");
        let consumers = config(&[(Kind::Consumer, "acme", "{}")]);
        let compiled = KIT.compiled_config().install(&consumers).unwrap();
        let late = policy::Timestamp::from_secs(certificate.info.not_after_s);
        for fields in [
            r#""consumer":"common-name""#,
            r#""allow":{"names":["dns:a.example"]}"#,
        ] {
            let built = KIT
                .policy(&format!(r#"{{"type":"client-certificate",{fields}}}"#))
                .unwrap();
            for want in [
                None,
                Some(Reason::Isolated),
                Some(reasons::CERTIFICATE_EXPIRED),
                Some(Reason::OriginDenied),
            ] {
                let world = testkit::World::default();
                world.freshness.set_removed(want == Some(Reason::Isolated));
                let prepare = |exchange: &mut Exchange<'_>| {
                    exchange.certificate = Some(certificate);
                    if want == Some(reasons::CERTIFICATE_EXPIRED) {
                        exchange.now = late;
                    }
                    if want == Some(Reason::OriginDenied) {
                        let site = HeaderValue::from_static("cross-site");
                        exchange.headers.insert("sec-fetch-site", site);
                        exchange.query = Some("_method=DELETE".into());
                    }
                };
                let ran = testkit::run_under(&world, &compiled, &built, prepare, |_| ());
                assert_eq!(ran.err().map(|refusal| refusal.reason), want, "{fields}");
            }
        }
    }

    #[test]
    fn an_expired_certificate_is_refused() {
        let mut certificate = new_certificate("acme", "a.example", "uri:a").clone();
        certificate.info.not_after_s = 1_000;
        let certificate: &'static _ = Box::leak(Box::new(certificate));
        let built = KIT.policy(r#"{"type":"client-certificate"}"#).unwrap();
        let refusal = run(&built, |exchange| exchange.certificate = Some(certificate)).unwrap_err();
        assert_eq!(refusal.reason, reasons::CERTIFICATE_EXPIRED);
    }

    #[test]
    fn the_certificate_can_identify_the_consumer() {
        let certificate = new_certificate("Acme", "b.example", "uri:a");
        let compiled = KIT
            .compiled_config()
            .install(&config(&[
                (Kind::Group, "gold", "{}"),
                (Kind::Consumer, "acme", r#"{"groups":["gold"]}"#),
                (Kind::Consumer, "b.example", r#"{"disabled":true}"#),
            ]))
            .unwrap();
        let run = |by: &str| {
            let built = KIT
                .policy(&format!(
                    r#"{{"type":"client-certificate","consumer":"{by}"}}"#
                ))
                .unwrap();
            let mut who = None;
            let ran = run_in(
                &compiled,
                &built,
                |exchange| exchange.certificate = Some(certificate),
                |exchange| {
                    let caller = exchange.caller.as_ref();
                    who = caller.map(|caller| {
                        (
                            caller.consumer.as_ref().unwrap().to_string(),
                            caller.groups.len(),
                        )
                    });
                },
            );
            ran.map(|()| who).map_err(|refusal| refusal.reason)
        };
        assert_eq!(run("common-name"), Ok(Some(("acme".to_owned(), 1))));
        assert_eq!(run("dns-name"), Err(Reason::ConsumerDisabled));
        assert_eq!(run("fingerprint"), Err(reasons::CONSUMER_UNKNOWN));

        let policy = KIT
            .policy(r#"{"type":"client-certificate","consumer":"common-name"}"#)
            .unwrap();
        let mut nameless = certificate.clone();
        nameless.common_name = None;
        let nameless: &'static ClientCertificate = Box::leak(Box::new(nameless));
        for (certificate, want) in [
            (certificate, Reason::ConsumerDiffers),
            (nameless, reasons::CONSUMER_UNKNOWN),
        ] {
            let prepare = |exchange: &mut Exchange<'_>| {
                exchange.certificate = Some(certificate);
                exchange.caller = testkit::caller("other");
            };
            let refusal = run_in(&compiled, &policy, prepare, |_| ()).unwrap_err();
            assert_eq!(refusal.reason, want);
        }
    }

    #[test]
    fn errors_name_their_field() {
        for (doc, path) in [
            (
                r#"{"type":"client-certificate","allow":{}}"#,
                "policies.p.allow",
            ),
            (
                r#"{"type":"client-certificate","allow":{"names":["a.example"]}}"#,
                "policies.p.allow.names",
            ),
            (
                r#"{"type":"client-certificate","allow":{"fingerprints":["ab"]}}"#,
                "policies.p.allow.fingerprints",
            ),
            (
                r#"{"type":"client-certificate","consumer":"me"}"#,
                "policies.p.consumer",
            ),
        ] {
            assert_eq!(KIT.policy(doc).unwrap_err()[0].path, path, "{doc}");
        }
    }
}
