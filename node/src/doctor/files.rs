//! Checks whether the file descriptor limit is high enough for the connection limit.

use model::api::{FoundProblem, ProblemKind};

use super::CheckContext;

pub(super) fn check(context: &CheckContext<'_>) -> Vec<FoundProblem> {
    let wanted = context.node.settings.limits.connections_max;
    let possible = context.node.descriptors.clients_max;
    if possible >= wanted {
        return Vec::new();
    }
    vec![FoundProblem::new(
        ProblemKind::FewFiles,
        "",
        format!(
            "the system allows too few open files for connections_max: {possible} instead of \
             {wanted} clients"
        ),
        format!("connections above {possible} are refused"),
        "raise the limit of open files (ulimit -n, or LimitNOFILE of systemd), or lower \
         connections_max",
    )]
}
