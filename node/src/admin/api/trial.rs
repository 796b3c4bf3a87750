//! Runs trial requests through a route without affecting clients, and explains route matching.
//!
//! A trial counts as reading, but its document can send a stored secret to any server. So the trial
//! is in the audit log before a data plane gets its config. Without that record, and during a
//! freeze, the document may not affect an object that uses a secret. `Dependencies` finds the
//! affected objects. A new kind of reference to a secret must be in
//! `model/src/check/references.rs`.
//!
//! The same holds for objects that use a stored key, and for the consumers and groups of a token
//! issuer.

mod record;

use std::{ops::Range, sync::Arc};

use base::clock::Timestamp;
use gateway_proxy::{
    Catalog, Gateway,
    trial::{self, TrialError},
};
use model::{
    Code, Config, Visibility,
    api::{Explain, Explanation, PlannedVersion, Trial, TryRequest},
    cluster::Role,
    document::Document,
    secrets::{self, SecretUse},
};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::objects;
use crate::{
    admin::server::{Answer, ApiError, Call, Context, memory, reply},
    node::Node,
};

endpoints!(run, explain);

/// Limits concurrent trials, because each one spawns threads or compiles a whole config.
static TRIALS: Semaphore = Semaphore::const_new(2);

fn acquire_permit() -> Result<SemaphorePermit<'static>, ApiError> {
    TRIALS.try_acquire().map_err(|_| {
        let detail = "this node runs two trials already: try again in a few seconds";
        ApiError::from_code(Code::Exhausted, detail)
    })
}

async fn run(node: Arc<Node>, call: Call<TryRequest>) -> Answer<Trial> {
    let Call {
        context: call,
        body: request,
        ..
    } = call;
    let _permit = acquire_permit()?;
    let what = record::describe(&request.method, &request.url);
    let write = request.write;
    let author = &call.caller.label;
    let has_document = request.document.is_some();
    tracing::info!(
        target: "audit",
        author,
        token_id = call.caller.token_id,
        what,
        write,
        has_document,
        "tried"
    );

    let description = if write {
        format!("{what}, with write")
    } else {
        what
    };
    let config = match &request.document {
        Some(document) => {
            config_with(&node, &call, &description, document, &request.versions).await?
        }
        None => {
            if write {
                record::record(&node, &call, &description, &[]).await?;
            }
            Config::clone(&*objects::config(&node, &call).await?)
        }
    };

    let revision = config.revision;
    let settings = node.settings.data_plane(&node.data, &node.descriptors);
    let outcome = trial::run(settings, node.catalog.clone(), config, &request)
        .await
        .map_err(|error| match error {
            TrialError::Request(_) | TrialError::Config(_) => ApiError::invalid(error.to_string()),
            TrialError::Failed(_) => ApiError::from_code(Code::Internal, error.to_string()),
        })?;
    reply::tagged(&outcome, revision, revision)
}

async fn explain(node: Arc<Node>, call: Call<Explain>) -> Answer<Explanation> {
    /// Limits concurrent explanations, because each one blocks a thread for up to 2 s.
    static EXPLANATIONS: Semaphore = Semaphore::const_new(8);

    let Call {
        context: call,
        body: request,
        ..
    } = call;
    let _explanation_permit = EXPLANATIONS.acquire().await;

    let visibility = call.caller.visibility.clone();
    let compiled = node
        .with_gateway(Gateway::compiled_config)
        .map_err(|_| ApiError::draining())?;
    if !compiled.may_explain(&request, &visibility) {
        return Err(ApiError::denied(format!(
            "this request does not belong to {}: choose a host and a path in its `owns`",
            visibility.owner()
        )));
    }

    let mut config = None;
    // Declared here, so that the permits are held until the explanation is done.
    let mut _permits = None;
    if let Some(document) = &request.document {
        if call.caller.role < Role::Operator {
            return Err(ApiError::denied(
                "only operators can try a document. Leave it out to explain the present config",
            ));
        }
        _permits = Some((
            memory::for_document(document.len()).await?,
            acquire_permit()?,
        ));
        let description = record::describe(&request.method, &request.url);
        config = Some(config_with(&node, &call, &description, document, &request.versions).await?);
    }

    let explaining =
        node.with_gateway(|gateway| gateway.explain(request, config, call.caller.role, visibility));
    let explanation = explaining
        .map_err(|_| ApiError::draining())?
        .await
        .map_err(|error| ApiError::from_code(Code::Internal, error.to_string()))?
        .map_err(|error| ApiError::invalid(error.to_string()))?;
    reply::tagged(&explanation, explanation.revision, explanation.revision)
}

/// Returns the config for a trial with a document. Writes the audit record first, because a data
/// plane calls identity providers as soon as it installs a config.
async fn config_with(
    node: &Node,
    call: &Context,
    description: &str,
    document: &str,
    versions: &[PlannedVersion],
) -> Result<Config, ApiError> {
    let current = objects::with_versions(objects::config(node, call).await?, call, versions)?;
    let (config, uses) =
        apply_document(&node.catalog, &current, &call.caller.visibility, document)?;
    record::record(
        node,
        call,
        &format!("{description}, with a document"),
        &uses,
    )
    .await?;
    Ok(config)
}

/// Returns the config after this document was applied, and the secrets and addresses that it
/// affects.
fn apply_document(
    catalog: &Catalog,
    config: &Config,
    visibility: &Visibility,
    document: &str,
) -> Result<(Config, Vec<SecretUse>), ApiError> {
    let document = Document::read_for(document, config, catalog).map_err(ApiError::violations)?;
    if !visibility.is_all() {
        ApiError::unless_empty(model::check::foreign_objects(
            config,
            &document,
            visibility.owner(),
        ))?;
    }
    let change = document.change(config);
    let violations = crate::cluster::admission::violations(catalog, config, &change);
    if !violations.is_empty() {
        return Err(ApiError::violations(violations));
    }

    let mut after = config.clone();
    after.apply(&change);
    let after = after.into_committed(config, &change.ops, &Range::default(), Timestamp::now());
    // A team can only explain, and has no object that would send a secret in an explanation. The
    // list would name the secrets of shared policies and upstreams in errors.
    let uses = if visibility.is_all() {
        secrets::uses(config, &after, &change, catalog)
    } else {
        Vec::new()
    };
    Ok((after, uses))
}
