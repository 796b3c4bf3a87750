//! Warns about certificates that expire soon.

use std::time::Duration;

use base::clock;
use gateway::CertificateInfo;
use model::Config;

use crate::cluster::member::Membership;

/// The time between two checks.
const INTERVAL: Duration = Duration::from_secs(12 * 3_600);
/// The log warns about certificates that expire within this time, in seconds.
const EXPIRY_WARNING_S: u64 = 14 * 86_400;
/// The maximum number of warnings per check.
const WARNINGS_MAX: usize = 20;

/// Checks the certificates at intervals, and once when the config of a cluster arrives.
pub(crate) async fn watch(membership: Membership) {
    let mut wait = Duration::from_secs(10);
    loop {
        tokio::time::sleep(wait).await;
        wait = INTERVAL;
        let config = match &*membership.read().await {
            Some(member) => member.consensus.config().borrow().clone(),
            None => continue,
        };
        for (name, days_left) in expiring(&config, clock::unix_s()).into_iter().take(WARNINGS_MAX) {
            if days_left < 0 {
                tracing::warn!(certificate = %name, "a certificate has expired: clients reject it");
            } else {
                tracing::warn!(certificate = %name, days_left, "a certificate expires soon");
            }
        }
    }
}

/// Returns the certificates that expire soon or have expired, with the days left. ACME certificates
/// are renewed in the last third of their lifetime, so they are only reported in the last sixth.
pub(crate) fn expiring(config: &Config, now_s: u64) -> Vec<(model::Name, i64)> {
    let days = |end_s: u64| {
        let left_s = i64::try_from(end_s).unwrap_or(i64::MAX) - i64::try_from(now_s).unwrap_or(i64::MAX);
        left_s.div_euclid(86_400)
    };
    let facts = config.certificates.iter().filter_map(|(name, entry)| {
        let facts = CertificateInfo::from_chain(&entry.spec.chain).ok()?;
        let lifetime_s = facts.not_after_s.saturating_sub(facts.not_before_s);
        let soon_s =
            if entry.spec.acme.is_some() { EXPIRY_WARNING_S.min(lifetime_s / 6) } else { EXPIRY_WARNING_S };
        (facts.not_after_s < now_s + soon_s).then(|| (name.clone(), days(facts.not_after_s)))
    });
    facts.collect()
}

#[cfg(test)]
mod tests {
    use model::{Change, Kind, Name, Op, document};
    use serde_json::json;

    use super::*;

    #[test]
    fn certificates_that_expire_soon_are_found() {
        let made = rcgen::generate_simple_self_signed(["a.example".to_owned()]).unwrap();
        let spec = json!({"chain": made.cert.pem(), "key": made.signing_key.serialize_pem()});
        let mut config = Config::default();
        let name = Name::new("a").unwrap();
        let op = Op::Put { kind: Kind::Certificate, name: name.clone(), doc: document::canonical(&spec) };
        config.apply(&Change { base: config.revision, ops: vec![op] });
        let end_s = CertificateInfo::from_chain(&made.cert.pem()).unwrap().not_after_s;
        assert_eq!(expiring(&config, end_s - 15 * 86_400), []);
        assert_eq!(expiring(&config, end_s - 86_400 - 1), [(name.clone(), 1)]);
        assert_eq!(expiring(&config, end_s + 1), [(name, -1)]);
    }
}
