//! Checks whether the last scheduled backup has failed.

use model::api::{FoundProblem, ProblemKind};

use super::CheckContext;

pub(super) fn check(visit: &CheckContext<'_>) -> Vec<FoundProblem> {
    let Some(folder) = &visit.node.settings.backup_dir else {
        return Vec::new();
    };
    let Some(reason) = visit.node.backups.failure() else {
        return Vec::new();
    };

    let name = visit.member.name_of(visit.member.identity.node_id);
    vec![FoundProblem::new(
        ProblemKind::BackupFailed,
        &name,
        format!(
            "the backup of node {name} to {} has failed: {reason}",
            folder.display()
        ),
        "not affected",
        "check that backup_dir exists and has space, and that the node may write there. The node \
         tries again by itself",
    )]
}
