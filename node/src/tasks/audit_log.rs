//! On the leader, passes the audit log to the data plane, which exports it to sinks.

use std::time::Duration;

use gateway::AuditLog;
use tokio::sync::watch;

use crate::cluster::member::Membership;

/// How often the node looks for new records.
const INTERVAL: Duration = Duration::from_millis(500);

/// Keeps `to` up to date.
pub(crate) async fn publish(membership: Membership, to: watch::Sender<AuditLog>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let member = membership.read().await;
        let leader = member
            .as_ref()
            .filter(|member| member.consensus.status().leader == Some(member.identity.node_id));
        let past = leader.map(|leader| leader.consensus.past());
        let past = past.filter(|past| past.config.sinks.values().any(|sink| sink.spec.audit));
        let events = || past.iter().flat_map(|past| past.history.events());
        let known = to.borrow().last().map(|event| event.number);
        if events().next().map(|event| event.number) != known {
            let mut all: Vec<_> = events().cloned().collect();
            all.reverse();
            to.send_replace(all.into());
        }
    }
}
