//! Promise 6: a node that knows of the revocation of a key rejects the key, and in the end all
//! nodes do.

use super::Observed;

/// An API key that was revoked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevokedKey {
    /// The id of the key.
    pub id: String,
    /// The revision that revoked the key, if known.
    pub revision: Option<u64>,
    /// When the revocation was acknowledged, in microseconds since the beginning.
    pub revoked_us: u64,
    /// Requests with the key, before and after the revocation.
    pub checks: Vec<KeyCheck>,
    /// A last request with the key to each node.
    pub last: Vec<KeyCheck>,
}

/// A request with an API key. Times are in microseconds since the beginning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyCheck {
    /// The name of the node.
    pub node: String,
    /// When the request was sent.
    pub began_us: u64,
    /// When the response was received.
    pub ended_us: u64,
    /// The status of the response.
    pub status: u16,
}

impl KeyCheck {
    /// Returns true if the node rejected the key.
    pub fn is_rejected(&self) -> bool {
        self.status == 401
    }
}

impl Observed {
    /// Returns the longest time that a node without impairments took to reject a key after its
    /// revocation was acknowledged, in microseconds, or `None` if no key was revoked. If the leader
    /// is killed before it replicates the revocation, this includes the election.
    pub fn slowest_revocation_us(&self) -> Option<u64> {
        let refusals = self.revoked.iter().flat_map(|revoked| {
            let after = revoked
                .checks
                .iter()
                .filter(move |check| check.ended_us >= revoked.revoked_us);
            after
                .filter(|check| check.is_rejected())
                .map(move |check| (check, revoked.revoked_us))
        });
        let of_healthy_nodes = refusals.filter(|(check, revoked_us)| {
            let mut of_node = self
                .impaired_periods
                .iter()
                .filter(|period| period.node == check.node);
            of_node.all(|period| period.to_us < *revoked_us || check.ended_us < period.from_us)
        });
        of_healthy_nodes
            .map(|(check, revoked_us)| check.ended_us - revoked_us)
            .max()
    }
}

/// Finds revoked keys that a node accepted although it knew of the revocation, or that are still
/// accepted in the end.
pub(super) fn check(observed: &Observed) -> Vec<String> {
    let mut problems = Vec::new();
    for revoked in &observed.revoked {
        for check in revoked.checks.iter().filter(|check| !check.is_rejected()) {
            let knew = observed.reports.samples.iter().find(|sample| {
                let is_before = sample.node == check.node && sample.at_us < check.began_us;
                is_before
                    && revoked
                        .revision
                        .is_some_and(|revision| sample.installed >= revision)
            });
            if let Some(knew) = knew.filter(|knew| !has_lost_config(observed, check, knew.at_us)) {
                let node = &check.node;
                let status = check.status;
                let since = knew.at_us;
                let what = format!(
                    "{node} responded {status} to the key {} at {} µs",
                    revoked.id, check.began_us
                );
                problems.push(format!(
                    "{what}, but knew of its revocation since {since} µs"
                ));
            }
        }
        for check in revoked.last.iter().filter(|check| !check.is_rejected()) {
            let node = &check.node;
            let status = check.status;
            problems.push(format!(
                "{node} still responds {status} to the revoked key {}",
                revoked.id
            ));
        }
    }
    problems
}

/// True for the 503 of a node that was impaired after this time. A wiped node has no config until
/// it joins again, and lets no request pass.
fn has_lost_config(observed: &Observed, check: &KeyCheck, since_us: u64) -> bool {
    let mut periods = observed.impaired_periods.iter();
    check.status == 503
        && periods.any(|period| {
            period.node == check.node
                && since_us <= period.to_us
                && period.from_us <= check.ended_us
        })
}

#[cfg(test)]
mod tests {
    use super::{
        super::{ImpairedPeriod, Impairment, samples::observed},
        *,
    };

    fn key_check(began_us: u64, status: u16) -> KeyCheck {
        KeyCheck {
            node: "node1".into(),
            began_us,
            ended_us: began_us + 1,
            status,
        }
    }

    /// Returns observations of a key that was revoked in revision 5, which `node1` had at 10 µs.
    fn planted(statuses: &[(u64, u16)], last: u16) -> Observed {
        let checks = statuses
            .iter()
            .map(|(at, status)| key_check(*at, *status))
            .collect();
        let mut observed = observed();
        observed.revoked = vec![RevokedKey {
            id: "k".into(),
            revision: Some(5),
            revoked_us: 8,
            checks,
            last: vec![key_check(90, last)],
        }];
        observed
    }

    #[test]
    fn a_revoked_key_that_a_node_accepts_is_found() {
        assert_eq!(
            check(&planted(&[(5, 200), (9, 200), (12, 401)], 401)),
            Vec::<String>::new()
        );
        assert_eq!(check(&planted(&[(5, 200), (12, 200)], 401)).len(), 1);
        assert_eq!(check(&planted(&[(12, 401), (14, 200)], 401)).len(), 1);
        assert_eq!(check(&planted(&[(12, 401)], 200)).len(), 1);
    }

    #[test]
    fn stopped_nodes_do_not_count_as_slow() {
        let mut observed = planted(&[(5, 200), (9, 200), (12, 401)], 401);
        assert_eq!(observed.slowest_revocation_us(), Some(5));
        observed.impaired_periods = vec![ImpairedPeriod {
            node: "node1".into(),
            impairment: Impairment::Down,
            from_us: 9,
            to_us: 10,
        }];
        assert_eq!(observed.slowest_revocation_us(), None);
    }
}
