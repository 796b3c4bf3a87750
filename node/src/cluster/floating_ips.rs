//! The state machine of the floating IPs, as gossip, the task that drives it, and the admin API
//! share it. Its reports travel in the heartbeats.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use floating::{Machine, Malformed, Obstacle, Report, Trouble};
use model::NodeId;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Which node holds which floating IP.
pub(crate) struct FloatingIps {
    /// `None` while the config has no floating IP.
    pub(crate) machine: Mutex<Option<Machine>>,
    started_at: Instant,
    /// Notified when the report of another member has changed.
    pub(crate) tick_due: Notify,
    /// Notified when this node's report has changed.
    pub(crate) heartbeat_due: Notify,
}

impl Default for FloatingIps {
    fn default() -> Self {
        Self {
            machine: Mutex::default(),
            started_at: Instant::now(),
            tick_due: Notify::new(),
            heartbeat_due: Notify::new(),
        }
    }
}

impl FloatingIps {
    /// The time of the state machine.
    pub(crate) fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Stores the report in a heartbeat of the member `from`.
    pub(crate) fn receive(&self, from: NodeId, report: &[u8]) -> Result<(), Malformed> {
        let mut machine = self.machine.lock();
        let Some(machine) = machine.as_mut() else {
            return Ok(());
        };

        let has_changed = machine.receive(from.0, Report::decode(report)?, self.now());
        if has_changed {
            self.tick_due.notify_one();
        }
        Ok(())
    }

    /// Appends this node's report to a heartbeat.
    pub(crate) fn write_report(&self, heartbeat: &mut Vec<u8>) {
        let machine = self.machine.lock();
        if let Some(machine) = machine.as_ref()
            && !machine.is_paused(self.now())
        {
            machine.report().encode(heartbeat);
        }
    }

    /// True if the config has floating IPs, unless this node can never hold one.
    pub(crate) fn may_hold(&self) -> bool {
        let machine = self.machine.lock();
        let mut entries = machine
            .iter()
            .flat_map(|machine| machine.report().entries.values());
        entries.any(|entry| entry.obstacle != Some(Obstacle::NoAnnouncer))
    }

    /// Returns the addresses that a member holds, as far as this node hears it.
    pub(crate) fn held_by(&self, id: NodeId) -> Vec<IpAddr> {
        self.machine
            .lock()
            .iter()
            .flat_map(|machine| machine.held_by(id.0))
            .collect()
    }

    /// Returns why clients can't rely on the address, if this node can tell.
    pub(crate) fn trouble(&self, ip: IpAddr) -> Option<Trouble> {
        self.machine.lock().as_ref()?.trouble(ip)
    }
}
