//! Revokes tokens, and rotates the signing keys of token issuers.

use std::{collections::BTreeSet, sync::Arc};

use base::clock::Timestamp;
use gateway_proxy::Catalog;
use model::{
    Code, Config, Kind, Op, PolicyCatalog, Revocation,
    api::{Created, RevokeTokens, RotateIssuer, WriteResult},
    document, revocation,
};
use serde_json::json;

use super::{keys, objects, write};
use crate::{
    admin::server::{Answer, ApiError, Call, reply},
    node::Node,
    tasks::rotation,
    tokens,
};

endpoints!(add, rotate_issuer);

/// The maximum number of issuers that an error lists.
const ISSUERS_SHOWN_MAX: usize = 10;

async fn add(node: Arc<Node>, call: Call<RevokeTokens>) -> Answer<Created> {
    let Call {
        context: call,
        body: request,
        ..
    } = call;
    let ttl_s = request.ttl.as_deref().map(keys::parse_ttl_s).transpose()?;

    let config = objects::config(&node, &call).await?;
    let issuer = find_issuer(&node.catalog, &config, &request.issuer)?;
    let now_s = Timestamp::now().as_secs();
    let margin = if issuer.is_own {
        revocation::OWN_ISSUER_MARGIN
    } else {
        revocation::CLOCK_DIFFERENCE
    };
    let permanent = Revocation {
        issuer: issuer.address,
        tokens: request.tokens,
        issued_before_s: now_s + margin.as_secs(),
        ends_at_s: revocation::NEVER_S,
    };
    let revocation = match ttl_s {
        Some(ttl_s) => permanent.ending_at(now_s + ttl_s),
        None => permanent,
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
    let created = Created {
        id,
        revision,
        lagging,
    };
    reply::tagged(&created, revision, revision)
}

/// An issuer whose tokens a policy accepts.
struct Issuer {
    address: String,
    /// True if this cluster issues the tokens.
    is_own: bool,
}

/// Returns the issuer with this address or policy.
///
/// # Errors
/// If no policy has the issuer. A revocation with a mistyped issuer would refuse nothing.
fn find_issuer(
    catalog: &Catalog,
    config: &Config,
    name_or_address: &str,
) -> Result<Issuer, ApiError> {
    let mut matching = Vec::new();
    let mut other_addresses = BTreeSet::new();
    for (name, entry) in &config.policies {
        let Some(declared) = catalog.credentials(name, &entry.spec) else {
            continue;
        };
        let Some(address) = declared.issuer else {
            continue;
        };
        if name.as_str() == name_or_address || address == name_or_address {
            matching.push(Issuer {
                address,
                is_own: declared.issues_tokens,
            });
        } else {
            other_addresses.insert(address);
        }
    }
    // Several policies can name one issuer. Prefer the policy that issues the tokens.
    if let Some(issuer) = matching.into_iter().max_by_key(|issuer| issuer.is_own) {
        return Ok(issuer);
    }

    let shown: Vec<String> = other_addresses
        .into_iter()
        .take(ISSUERS_SHOWN_MAX)
        .collect();
    let list = shown.join(", ");
    let mut detail = format!("no policy accepts tokens of the issuer {name_or_address}");
    if !list.is_empty() {
        detail.push_str(&format!("; write exactly one of these: {list}"));
    }
    Err(ApiError::invalid(detail))
}

async fn rotate_issuer(node: Arc<Node>, call: Call<RotateIssuer>) -> Answer<WriteResult> {
    let Call {
        context: call,
        parameters: RotateIssuer { name },
        body: request,
    } = call;
    let config = objects::fetch_newest_config(&node, &call).await?;
    let catalog = node.catalog.clone();
    let declared = config
        .policies
        .get(&name)
        .and_then(|entry| catalog.credentials(&name, &entry.spec));
    if !declared.is_some_and(|declared| declared.issues_tokens) {
        return Err(ApiError::not_found(format!(
            "there is no policy {name} of the type token-issuer"
        )));
    }

    let now_s = Timestamp::now().as_secs();
    let has_next_key = config
        .rotating_keys
        .values()
        .any(|key| key.spec.policy == name && key.spec.used_from_s > now_s);
    if has_next_key && !request.now {
        let text = format!(
            "{name} has a new key already, which is used within a day; --now rotates all keys at \
             once"
        );
        return Err(ApiError::from_code(Code::Conflict, text));
    }

    let ops = rotation::rotate(&catalog, &config, |policy| *policy == name, request.now);
    let applied = write::change(&node, &call, ops, Vec::new(), None).await?;
    reply::tagged(&applied, applied.revision, applied.revision)
}
