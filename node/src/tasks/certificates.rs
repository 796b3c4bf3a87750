//! Warns about certificates that expire soon.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use base::clock::Timestamp;
use gateway_proxy::CertificateInfo;
use model::{Certificate, Config, Name, Objects, certificate::expiry_notice};

use crate::{background::every, cluster::handle::ClusterHandle};

/// The time until the first check, in which a new member receives the config.
const FIRST_DELAY: Duration = Duration::from_secs(10);
/// The time between two checks.
const INTERVAL: Duration = Duration::from_secs(12 * 3_600);
/// The maximum number of warnings per check.
const WARNINGS_MAX: usize = 20;
const DAY_S: i64 = 86_400;

/// Checks the certificates at intervals.
pub(crate) async fn watch(cluster: Arc<ClusterHandle>) {
    tokio::time::sleep(FIRST_DELAY).await;
    every(|| INTERVAL, |()| warn(&cluster)).await;
}

async fn warn(cluster: &ClusterHandle) {
    let config = cluster.consensus.config().borrow().clone();
    let expiring = Expiries::default().expiring(&config, Timestamp::now().as_secs());
    for (name, days_left) in expiring.into_iter().take(WARNINGS_MAX) {
        if days_left < 0 {
            tracing::warn!(certificate = %name, "a certificate has expired: clients reject it");
        } else {
            tracing::warn!(certificate = %name, days_left, "a certificate expires soon");
        }
    }
}

/// The expiry of one certificate. Times are in seconds since the Unix epoch.
struct Expiry {
    warns_after_s: u64,
    expires_at_s: u64,
}

impl Expiry {
    /// Returns `None` if the certificate can't be read.
    fn parse(certificate: &Certificate) -> Option<Self> {
        let leaf = CertificateInfo::from_chain(&certificate.chain).ok()?;
        let lifetime = Duration::from_secs(leaf.not_after_s.saturating_sub(leaf.not_before_s));
        let notice_s = expiry_notice(lifetime, certificate.acme.is_some()).as_secs();
        Some(Self {
            warns_after_s: leaf.not_after_s.saturating_sub(notice_s),
            expires_at_s: leaf.not_after_s,
        })
    }

    /// Rounds down, so the result is negative once the certificate has expired.
    fn days_left(&self, now_s: u64) -> i64 {
        let expires_at_s = i64::try_from(self.expires_at_s).unwrap_or(i64::MAX);
        let now_s = i64::try_from(now_s).unwrap_or(i64::MAX);
        (expires_at_s - now_s).div_euclid(DAY_S)
    }
}

/// The expiry times of the certificates. Only a changed certificate is parsed again.
#[derive(Default)]
pub(crate) struct Expiries {
    /// The certificates from which `entries` was built.
    parsed: Objects<Certificate>,
    entries: BTreeMap<Name, Expiry>,
}

impl Expiries {
    /// Returns the certificates that expire soon or have expired, with the days left. ACME
    /// certificates are renewed in the last third of their lifetime, so they are only reported in
    /// the last sixth.
    pub(crate) fn expiring(&mut self, config: &Config, now_s: u64) -> Vec<(Name, i64)> {
        for diff in self.parsed.diff(&config.certificates) {
            let name = diff.name();
            self.entries.remove(name);
            if let Some(entry) = config.certificates.get(name)
                && let Some(expiry) = Expiry::parse(&entry.spec)
            {
                self.entries.insert(name.clone(), expiry);
            }
        }
        self.parsed = config.certificates.clone();

        self.entries
            .iter()
            .filter(|(_, expiry)| expiry.warns_after_s < now_s)
            .map(|(name, expiry)| (name.clone(), expiry.days_left(now_s)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use model::{Change, Kind, Op, document};
    use serde_json::json;

    use super::*;

    #[test]
    fn certificates_that_expire_soon_are_found() {
        let made = rcgen::generate_simple_self_signed(["a.example".to_owned()]).unwrap();
        let spec = json!({"chain": made.cert.pem(), "key": made.signing_key.serialize_pem()});
        let mut config = Config::default();
        let name = Name::new("a").unwrap();
        let op = Op::Put {
            kind: Kind::Certificate,
            name: name.clone(),
            doc: document::canonical(&spec),
        };
        config.apply(&Change {
            base: config.revision,
            ops: vec![op],
        });

        let end_s = CertificateInfo::from_chain(&made.cert.pem())
            .unwrap()
            .not_after_s;
        let mut expiries = Expiries::default();
        assert_eq!(expiries.expiring(&config, end_s - 15 * 86_400), []);
        assert_eq!(
            expiries.expiring(&config, end_s - 86_400 - 1),
            [(name.clone(), 1)]
        );
        assert_eq!(expiries.expiring(&config, end_s + 1), [(name.clone(), -1)]);

        config.apply(&Change {
            base: config.revision,
            ops: vec![Op::Delete {
                kind: Kind::Certificate,
                name,
            }],
        });
        assert_eq!(expiries.expiring(&config, end_s + 1), []);
    }
}
