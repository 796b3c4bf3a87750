//! Imports consumers and their API keys in one revision.
//!
//! The node that gets the request hashes the keys and plans the change, so the leader gets ordinary
//! objects. An import only creates objects, and can be repeated after an unknown outcome.

mod plan;

use std::sync::Arc;

use model::{
    Change, Config, Kind, Violation,
    api::{ImportConsumers, ImportRequest, ImportResult},
    check::VIOLATIONS_MAX,
};
use raft::Edit;

use self::plan::{Lines, Plan};
use super::{
    keys, objects,
    write::{self, WriteOptions},
};
use crate::{
    admin::server::{Answer, ApiError, Call, Context, reply},
    cluster::admission,
    node::{Node, wait::Goal},
};

endpoints!(import);

/// How often an import is planned again after a conflict with another change.
const RETRIES_MAX: usize = 4;

async fn import(node: Arc<Node>, call: Call<ImportConsumers>) -> Answer<ImportResult> {
    let Call {
        context: call,
        body: request,
        ..
    } = call;

    // A conflict would tell a team that it has guessed the key of another owner.
    if call.caller.has_team_token && request.rows.iter().any(|row| row.key.is_some()) {
        return Err(ApiError::denied(
            "a team can't import keys: import only the consumers and create new keys, or ask the \
             platform to import the file with --team",
        ));
    }

    let mut retries = 0;
    loop {
        match Box::pin(attempt(&node, &call, &request)).await {
            Ok(result) => return reply::tagged(&result, result.revision, result.revision),
            Err(error) if error.is_outdated() && retries < RETRIES_MAX => retries += 1,
            Err(error) => return Err(error),
        }
    }
}

/// Plans the import for the newest config, and makes the change.
async fn attempt(
    node: &Arc<Node>,
    call: &Context,
    request: &ImportRequest,
) -> Result<ImportResult, ApiError> {
    let options = WriteOptions::read(call)?;
    let config = objects::fetch_newest_config(node, call).await?;
    let secrets = config
        .cluster_secrets
        .as_deref()
        .ok_or_else(ApiError::not_in_cluster)?;

    let visibility = &call.caller.visibility;
    let has_level_4 = keys::stores_origins(node);
    let Plan {
        ops,
        expect,
        lines,
        mut errors,
        error_code,
        key_holder,
        mut result,
    } = Plan::new(&config, secrets, request, visibility, has_level_4);
    let change = Change {
        base: config.revision,
        ops,
    };

    let mut violations = model::check::ownership(&config, &change.ops, visibility.owner());
    // The leader checks a real import. But a refusal names the errors of all rows at once.
    if violations.is_empty() && (request.dry_run || !errors.is_empty()) {
        violations = admission::violations(&node.catalog, &config, &change);
    }
    errors.extend(violations);
    if !errors.is_empty() {
        return Err(refuse(errors, &lines).with_code(error_code.unwrap_or("invalid")));
    }

    if let Some(consumer) = key_holder {
        let warnings = keys::unused_key_warnings(&node.catalog, &config, &consumer);
        result.warnings.extend(warnings);
    }
    if request.dry_run {
        return Ok(result);
    }
    // An empty change would conflict with the idempotency key of the import that it repeats.
    if change.ops.is_empty() {
        let cluster = &*node.cluster()?;
        options.check(cluster)?;
        let goal = Goal::Installed(config.revision);
        result.lagging = write::wait_for(node, cluster, &options, goal).await;
        return Ok(result);
    }

    // Revocations wait while the import is applied, which is faster in the order of names.
    let mut ops = change.ops;
    ops.sort_by(|left, right| left.target().cmp(&right.target()));
    let edit = Edit {
        ops,
        expect,
        ..unless_overwriting(&config, result.new_consumers)
    };
    let written = Box::pin(write::submit(node, call, edit)).await;
    let written = written.map_err(|error| error.map_violations(|all| lines.locate(all)))?;
    result.revision = written.revision;
    result.changed = written.changed;
    result.lagging = written.lagging;
    result.warnings.extend(written.warnings);
    Ok(result)
}

/// Returns an empty edit that conflicts if somebody creates one of its consumers after `config`.
/// An expectation for each consumer would not fit into a message to the leader.
fn unless_overwriting(config: &Config, new_consumers: usize) -> Edit {
    if new_consumers == 0 {
        return Edit::default();
    }
    // A leader of the previous release does not know all kinds with files.
    let is_kept = |kind: &Kind| kind.is_in_documents() && !kind.has_files();
    Edit {
        base: Some(config.revision),
        keep: Kind::ALL.into_iter().filter(is_kept).collect(),
        ..Edit::default()
    }
}

fn refuse(errors: Vec<Violation>, lines: &Lines) -> ApiError {
    // The detail counts all errors.
    ApiError::violations(errors).map_violations(|all| {
        let mut located = lines.locate(all);
        located.truncate(VIOLATIONS_MAX);
        located
    })
}
