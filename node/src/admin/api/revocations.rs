//! Revokes tokens, and rotates the signing keys of token issuers.

use std::{collections::BTreeSet, sync::Arc};

use base::clock::Timestamp;
use gateway_proxy::Catalog;
use model::{
    Code, Config, Kind, Name, Op, PolicyCatalog, Revocation, RotatingKey,
    api::{Created, RevokeTokens, RotateIssuer, WriteResult},
    document, revocation,
};
use serde_json::json;

use super::{objects, write};
use crate::{
    admin::server::{Answer, Call, Refusal, reply},
    node::Node,
    tasks::rotation,
    tokens,
};

endpoints!(add, rotate_issuer);

/// The longest duration of a revocation, in seconds.
const DURATION_S_MAX: u64 = 3_650 * 86_400;
/// The maximum number of issuers that an error lists.
const ISSUERS_SHOWN_MAX: usize = 10;

async fn add(node: Arc<Node>, call: Call<RevokeTokens>) -> Answer<Created> {
    let Call {
        context: call,
        body: request,
        ..
    } = call;
    let duration = request
        .ttl
        .as_deref()
        .map(model::duration::parse)
        .transpose();
    let duration_s = duration
        .map_err(Refusal::invalid)?
        .unwrap_or(revocation::DEFAULT_DURATION)
        .as_secs();
    if !(1..=DURATION_S_MAX).contains(&duration_s) {
        return Err(Refusal::invalid("ttl must be from 1s to 3650d"));
    }

    let config = objects::config(&node, &call).await?;
    let (issuer, is_own) = find_issuer(&node.catalog, &config, &request.issuer)?;
    let now_s = Timestamp::now().as_secs();
    // Also reject tokens that were issued in the current second.
    let difference_s = if is_own {
        1
    } else {
        revocation::CLOCK_DIFFERENCE.as_secs()
    };
    let revocation = Revocation {
        issuer,
        tokens: request.tokens,
        issued_before_s: now_s + difference_s,
        ends_at_s: now_s + duration_s,
    };
    let id = tokens::object_id('v');
    let op = Op::Put {
        kind: Kind::Revocation,
        name: id.clone(),
        doc: document::canonical(&json!(revocation)),
    };
    let WriteResult {
        revision, lagging, ..
    } = write::change(&node, &call, vec![op], Vec::new(), None).await?;
    reply::tagged(
        &Created {
            id,
            revision,
            lagging,
        },
        revision,
        revision,
    )
}

/// Returns the issuer with this address or policy, and whether this cluster is the issuer.
///
/// # Errors
/// If no policy has the issuer. A revocation with a mistyped issuer would refuse nothing.
fn find_issuer(catalog: &Catalog, config: &Config, named: &str) -> Result<(String, bool), Refusal> {
    let issuers = config.policies.iter().filter_map(|(name, entry)| {
        let declared = catalog.credentials(name, &entry.spec)?;
        Some((name, (declared.issuer?, declared.issues_tokens)))
    });
    let issuers: Vec<(&Name, (String, bool))> = issuers.collect();
    let fitting = issuers
        .iter()
        .filter(|(name, (issuer, _))| name.as_str() == named || issuer == named);
    fitting
        .map(|(_, found)| found.clone())
        .max_by_key(|(_, is_own)| *is_own)
        .ok_or_else(|| {
            let known: BTreeSet<&str> = issuers.iter().map(|(_, (issuer, _))| &**issuer).collect();
            let known = known
                .into_iter()
                .take(ISSUERS_SHOWN_MAX)
                .collect::<Vec<_>>()
                .join(", ");
            let hint = if known.is_empty() {
                known
            } else {
                format!("; write exactly one of these: {known}")
            };
            Refusal::invalid(format!(
                "no policy accepts tokens of the issuer {named}{hint}"
            ))
        })
}

async fn rotate_issuer(node: Arc<Node>, call: Call<RotateIssuer>) -> Answer<WriteResult> {
    let Call {
        context: call,
        parameters: RotateIssuer { name },
        body: request,
    } = call;
    let config = objects::newest(&node, &call).await?;
    let catalog = node.catalog.clone();
    let declared = config
        .policies
        .get(&name)
        .and_then(|entry| catalog.credentials(&name, &entry.spec));
    if !declared.is_some_and(|declared| declared.issues_tokens) {
        return Err(Refusal::not_found(format!(
            "there is no policy {name} of the type token-issuer"
        )));
    }

    let now_s = Timestamp::now().as_secs();
    let is_waiting = |key: &RotatingKey| key.policy == name && key.used_from_s > now_s;
    if !request.now
        && config
            .rotating_keys
            .values()
            .any(|key| is_waiting(&key.spec))
    {
        let text = format!(
            "{name} has a new key already, which is used within a day; --now rotates all keys at \
             once"
        );
        return Err(Refusal::from_code(Code::Conflict, text));
    }

    let ops = rotation::rotate(&catalog, &config, |one| *one == name, request.now);
    let applied = write::change(&node, &call, ops, Vec::new(), None).await?;
    reply::tagged(&applied, applied.revision, applied.revision)
}
