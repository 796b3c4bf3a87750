//! Answers to ACME challenges, with which a certificate authority checks that this gateway serves a
//! host before it issues a certificate (RFC 8555 and 8737).

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustls::{ServerConfig, server::ClientHello, sign::SingleCertAndKey};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use serde::{Deserialize, Serialize};

use super::certificate::PROVIDER;

/// The path prefix of HTTP-01 challenges.
const PATH_PREFIX: &str = "/.well-known/acme-challenge/";
/// The ALPN protocol of TLS-ALPN-01 challenges.
const PROTOCOL: &[u8] = b"acme-tls/1";
/// How long an answer is stored. A CA validates it within seconds.
const ANSWER_TTL: Duration = Duration::from_secs(3_600);
/// The maximum number of answers at a time.
const ANSWERS_MAX: usize = 10_000;

/// The answer to an ACME challenge.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChallengeAnswer {
    /// The content at `/.well-known/acme-challenge/TOKEN`.
    Http {
        /// The last part of the path.
        token: String,
        /// The content.
        content: String,
    },
    /// The certificate for a TLS handshake with the protocol `acme-tls/1`.
    Tls {
        /// The requested host.
        host: String,
        /// The certificate in DER format.
        certificate: Vec<u8>,
        /// Its private key in PKCS#8 format.
        key: Vec<u8>,
    },
}

/// The answers that this node knows.
#[derive(Debug, Default)]
pub struct Challenges {
    /// False while there are no answers, so that other requests cost nothing.
    has_answers: AtomicBool,
    /// The answers, by the path of an HTTP challenge or the host of a TLS challenge.
    answers: Mutex<HashMap<String, StoredAnswer>>,
}

#[derive(Debug)]
struct StoredAnswer {
    added_at: Instant,
    answer: ChallengeAnswer,
}

impl StoredAnswer {
    fn is_fresh(&self) -> bool {
        self.added_at.elapsed() < ANSWER_TTL
    }
}

impl Challenges {
    /// Remembers an answer for an hour.
    pub fn add(&self, answer: ChallengeAnswer) {
        let mut answers = self.answers.lock();
        answers.retain(|_, stored| stored.is_fresh());

        let name = match &answer {
            ChallengeAnswer::Http { token, .. } => format!("{PATH_PREFIX}{token}"),
            ChallengeAnswer::Tls { host, .. } => host.clone(),
        };
        if answers.len() < ANSWERS_MAX {
            let added_at = Instant::now();
            answers.insert(name, StoredAnswer { added_at, answer });
            self.has_answers.store(true, Relaxed);
        }
    }

    fn find(&self, name: &str) -> Option<ChallengeAnswer> {
        let answers = self.answers.lock();
        let stored = answers.get(name)?;
        stored.is_fresh().then(|| stored.answer.clone())
    }

    /// Returns the content for this path, if it is the path of a challenge.
    pub fn content(&self, path: &str) -> Option<String> {
        if !self.has_answers.load(Relaxed) || !path.starts_with(PATH_PREFIX) {
            return None;
        }
        match self.find(path)? {
            ChallengeAnswer::Http { content, .. } => Some(content),
            ChallengeAnswer::Tls { .. } => None,
        }
    }

    /// Returns the TLS configuration if this handshake is a TLS-ALPN-01 challenge.
    pub fn config(&self, hello: &ClientHello<'_>) -> Option<Arc<ServerConfig>> {
        if !self.has_answers.load(Relaxed) || !hello.alpn()?.any(|protocol| protocol == PROTOCOL) {
            return None;
        }
        let ChallengeAnswer::Tls {
            certificate, key, ..
        } = self.find(hello.server_name()?)?
        else {
            return None;
        };

        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key));
        let certified = rustls::sign::CertifiedKey::new(
            vec![CertificateDer::from(certificate)],
            PROVIDER.key_provider.load_private_key(key).ok()?,
        );
        let mut config = ServerConfig::builder_with_provider(PROVIDER.clone())
            .with_safe_default_protocol_versions()
            .ok()?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        Some(Arc::new(config))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_known_path_has_an_answer() {
        let challenges = Challenges::default();
        assert_eq!(challenges.content("/.well-known/acme-challenge/a"), None);
        challenges.add(ChallengeAnswer::Http {
            token: "a".into(),
            content: "a.b".into(),
        });
        assert_eq!(
            challenges
                .content("/.well-known/acme-challenge/a")
                .as_deref(),
            Some("a.b")
        );

        for other in [
            "/.well-known/acme-challenge/b",
            "/.well-known/acme-challenge/",
            "/a",
            "a",
        ] {
            assert_eq!(challenges.content(other), None, "{other}");
        }
    }
}
