//! A drain keeps new requests away from an address of an upstream. This task ends the drains of
//! addresses that have left their upstream, because a new server may get such an address later.
//!
//! Each node measures how long an address has been missing. After 10 minutes, the leader asks all
//! nodes, and ends the drain if none has the address. After a restart of the leader, this can take
//! longer.

use std::{collections::BTreeMap, time::Duration};

use model::{Name, cluster::ClusterChange, event::Action};
use tokio::time::Instant;

use crate::{
    background::every,
    cluster::{handle::ClusterHandle, targets::FindTargets},
};

/// How often a node checks whether the drained addresses still exist.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long a drain lasts after its address has left the upstream.
const RETENTION: Duration = Duration::from_secs(600);
/// The author in the audit log.
const AUTHOR: &str = "expiry";
/// Time limit for committing a change.
const TIMEOUT: Duration = Duration::from_secs(10);

/// An upstream and an address.
type Drain = (Name, String);

/// Since when the address of each drain has been missing.
#[derive(Default)]
struct Absences(BTreeMap<Drain, Instant>);

impl Absences {
    /// Records which addresses are missing now. Returns the drains that have expired.
    fn update(&mut self, missing: Vec<Drain>, now: Instant) -> Vec<Drain> {
        let old = std::mem::take(&mut self.0);
        for drain in missing {
            let since = old.get(&drain).copied().unwrap_or(now);
            self.0.insert(drain, since);
        }
        self.0
            .iter()
            .filter(|(_, since)| now - **since >= RETENTION)
            .map(|(drain, _)| drain.clone())
            .collect()
    }
}

/// Ends expired drains while this node is the leader. Followers also keep the time, so that a new
/// leader does not begin again. `is_missing` is true if this node's data plane lacks an address.
pub(crate) async fn expire(cluster: &ClusterHandle, is_missing: impl Fn(&Name, &str) -> bool) {
    every(
        || INTERVAL,
        |absences| end_expired(cluster, absences, find_missing(cluster, &is_missing)),
    )
    .await;
}

fn find_missing(cluster: &ClusterHandle, is_missing: impl Fn(&Name, &str) -> bool) -> Vec<Drain> {
    let switches = cluster.consensus.cluster().borrow().switches.clone();
    switches
        .drains
        .iter()
        .filter(|(upstream, address)| is_missing(upstream, address))
        .map(|(upstream, address)| (upstream.clone(), address.clone()))
        .collect()
}

async fn end_expired(
    cluster: &ClusterHandle,
    mut absences: Absences,
    missing: Vec<Drain>,
) -> Absences {
    let expired = absences.update(missing, Instant::now());
    if cluster.leading_term().is_none() {
        return absences;
    }

    for drain in expired {
        if let Err(error) = Box::pin(end_if_missing_everywhere(cluster, drain.clone())).await {
            tracing::debug!(%error, "an expired drain ends later");
            break;
        }
        absences.0.remove(&drain);
    }
    absences
}

/// Ends a drain, unless another node still has its address.
async fn end_if_missing_everywhere(
    cluster: &ClusterHandle,
    (upstream, address): Drain,
) -> Result<(), raft::Error> {
    let query = FindTargets::one(&upstream, &address);
    if query.ask_all(cluster).await.targets > 0 {
        return Ok(());
    }

    let request = format!("POST /v1/upstreams/{upstream}/undrain");
    let action = Action::of_cluster(
        &request,
        format!("{address} left the upstream 10 minutes ago"),
    );
    let change = ClusterChange::Undrain {
        upstream: upstream.clone(),
        address: address.clone(),
    };
    cluster
        .consensus
        .act(change, AUTHOR, Some(action), None, TIMEOUT)
        .await?;
    tracing::info!(target: "audit", author = AUTHOR, %upstream, %address, "ended an expired drain");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_expires_when_its_address_was_missing_for_ten_minutes_in_a_row() {
        let drains = || vec![(Name::new("u").unwrap(), "10.0.0.1:80".to_owned())];
        let mut absences = Absences::default();
        let start = Instant::now();
        for (seconds, is_missing, has_expired) in [
            (0, true, false),
            (599, false, false),
            (600, true, false),
            (1_199, true, false),
            (1_200, true, true),
        ] {
            let missing = if is_missing { drains() } else { Vec::new() };
            let expired = absences.update(missing, start + Duration::from_secs(seconds));
            assert_eq!(expired == drains(), has_expired, "{seconds}");
        }
    }
}
