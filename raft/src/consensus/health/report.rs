//! The reports that members exchange about their own health.

use std::time::Duration;

use base::clock::millis;
use cluster_proto::raft::{HealthReport, Transfer, UploadKind, health_report};
use model::{
    Revision,
    api::{TransferKind, TransferStatus},
};
use tokio::time::Instant;

/// A disk is stalled if an operation is this late.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(5);
/// The maximum length of the text in a report, in characters.
const TEXT_CHARS_MAX: usize = 400;

/// The reason why a running member can't store changes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// This disk operation hangs, or is extremely slow.
    #[error("its disk is stalled: {0} takes more than 5 s")]
    Stalled(String),
    /// The storage has failed with this error.
    #[error("it can't write to its disk: {0}")]
    Failed(String),
    /// The member has lost entries that it had acknowledged, and has not recovered them yet.
    #[error(
        "its disk was rolled back: it has lost changes that it had stored, and receives them again"
    )]
    RolledBack,
    /// The member has lacked a change for 10 s, while other members use it.
    #[error("it has not applied a change that other members have used for more than 10 s")]
    Behind,
}

/// The health of a member, according to that member.
#[derive(Debug, Clone)]
pub(crate) struct Report {
    pub(super) fault: Option<Fault>,
    /// The worst recent delay of its disk.
    pub(super) disk_delay: Duration,
    /// The revision with which it serves clients.
    pub(super) installed: Revision,
    /// The large transfer that it is receiving.
    pub(crate) transfer: Option<TransferStatus>,
    /// True if it leads with a quorum, or hears a leader.
    pub(super) has_leader: bool,
    /// When this node received or made the report.
    pub(super) at: Instant,
}

impl From<Report> for HealthReport {
    fn from(report: Report) -> Self {
        let fault = report.fault.map(|fault| match fault {
            Fault::Stalled(operation) => health_report::Fault::Stalled(operation),
            Fault::Failed(error) => health_report::Fault::Failed(error),
            Fault::RolledBack => health_report::Fault::RolledBack(true),
            Fault::Behind => health_report::Fault::Behind(true),
        });
        Self {
            fault,
            disk_delay_ms: millis(report.disk_delay),
            installed: report.installed.0,
            transfer: report.transfer.map(transfer_message),
            has_leader: report.has_leader,
        }
    }
}

impl From<HealthReport> for Report {
    fn from(report: HealthReport) -> Self {
        let fault = report.fault.map(|fault| match fault {
            health_report::Fault::Stalled(operation) => Fault::Stalled(sanitize(&operation)),
            health_report::Fault::Failed(error) => Fault::Failed(sanitize(&error)),
            health_report::Fault::RolledBack(_) => Fault::RolledBack,
            health_report::Fault::Behind(_) => Fault::Behind,
        });
        Self {
            fault,
            disk_delay: Duration::from_millis(report.disk_delay_ms),
            installed: Revision(report.installed),
            transfer: report.transfer.map(read_transfer),
            has_leader: report.has_leader,
            at: Instant::now(),
        }
    }
}

/// Removes control characters from the text of another member, and limits its length.
fn sanitize(text: &str) -> String {
    text.chars()
        .filter(|c| !c.is_control())
        .take(TEXT_CHARS_MAX)
        .collect()
}

fn transfer_message(status: TransferStatus) -> Transfer {
    let TransferStatus {
        kind,
        done_bytes,
        total_bytes,
    } = status;
    let kind = if kind == TransferKind::Snapshot {
        UploadKind::Snapshot
    } else {
        UploadKind::Changes
    };
    Transfer {
        kind: kind.into(),
        done_bytes,
        total_bytes,
    }
}

fn read_transfer(message: Transfer) -> TransferStatus {
    let kind = if message.kind() == UploadKind::Snapshot {
        TransferKind::Snapshot
    } else {
        TransferKind::Changes
    };
    TransferStatus {
        kind,
        done_bytes: message.done_bytes,
        total_bytes: message.total_bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_peer_is_bounded_and_has_no_control_characters() {
        let fault = Some(health_report::Fault::Failed("a\u{1b}\n".repeat(1_000)));
        let report = Report::from(HealthReport {
            fault,
            ..HealthReport::default()
        });
        assert_eq!(
            report.fault,
            Some(Fault::Failed("a".repeat(TEXT_CHARS_MAX)))
        );
    }
}
