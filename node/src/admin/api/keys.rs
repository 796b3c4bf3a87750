//! API keys: issuing, importing and rotating them, and deleting expired ones together with their
//! consumer.
//!
//! The *credential* is the secret that clients send. The config stores only its digest, which is
//! keyed with the cluster's secret *pepper*.

pub(super) mod revocation;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use base::clock::Timestamp;
use gateway_proxy::Catalog;
use http::StatusCode;
use model::{
    Config, Kind, Name, NodeId, Op, PolicyCatalog, Revision,
    api::{IssueKey, KeyRotation, NewKey, Object, RotateKey, WriteResult},
    config::{Secrets, StoredObject},
    key::{self, KeyOrigin, StoredKey, import::ImportError},
};
use raft::Expect;

use super::{objects, write};
pub(super) use crate::tokens::{new_key, put_op};
use crate::{
    admin::server::{Answer, ApiError, Call, Context, reply},
    cluster::queries::Answers,
    node::{Node, queries::GetKeyUses},
    tokens,
};

endpoints!(issue, rotate);

/// The longest `ttl` of a key or a revocation, in seconds: ten years.
const TTL_S_MAX: u64 = 10 * 365 * 86_400;
pub(super) const LABEL_BYTES_MAX: usize = 256;
/// The first character of the public id of a key.
const ID_PREFIX: char = 'k';
/// The maximum number of ids that a query for the last use of keys lists.
const LISTED_IDS_MAX: usize = 256;
/// How long a rotated key stays valid by default.
const OVERLAP_DEFAULT: Duration = Duration::from_secs(7 * 86_400);

async fn issue(node: Arc<Node>, call: Call<IssueKey>) -> Answer<NewKey> {
    let Call {
        context: call,
        body: request,
        ..
    } = call;

    // A conflict would tell a team that it has guessed the key of another owner.
    if request.import.is_some() && !call.caller.visibility.is_all() {
        return Err(ApiError::denied(
            "import: a team can't import keys: create a new key, or ask the platform",
        ));
    }

    // Another node may have just imported the same key.
    let config = match request.import {
        Some(_) => objects::fetch_newest_config(&node, &call).await?,
        None => objects::config(&node, &call).await?,
    };
    let secrets = config
        .cluster_secrets
        .clone()
        .ok_or_else(ApiError::not_in_cluster)?;

    check_consumer(&node, &call, &config, &request.consumer).await?;
    if request.label.len() > LABEL_BYTES_MAX {
        return Err(ApiError::invalid("label may have at most 256 bytes"));
    }
    let ttl_s = request.ttl.as_deref().map(parse_ttl_s).transpose()?;
    if let Some(credential) = &request.import {
        check_import(credential, request.verbatim)?;
    }

    // Importing is idempotent, so an interrupted import can be repeated.
    if let Some(credential) = &request.import
        && let Some(id) = find_imported(&config, &secrets, credential, &request.consumer)?
    {
        let existing = NewKey {
            id,
            key: String::new(),
            rotation: None,
            warnings: unused_key_warnings(&node.catalog, &config, &request.consumer),
            revision: config.revision,
            lagging: Vec::new(),
        };
        return Ok(reply::json(&existing)?.with_status(StatusCode::OK));
    }

    let is_imported = request.import.is_some();
    let credential = request.import.unwrap_or_else(tokens::issue_key);
    let mut key = new_key(
        &secrets,
        &credential,
        request.consumer,
        request.label,
        ttl_s,
    );
    if stores_origins(&node) {
        key.origin = Some(if is_imported {
            KeyOrigin::Imported
        } else {
            KeyOrigin::Created
        });
    }
    let id = new_id();
    let ops = vec![put_op(&id, &key)];
    let written = write::change(&node, &call, ops, Vec::new(), None).await?;

    respond(&NewKey {
        id,
        // Only a generated key is returned. The caller already has an imported one.
        key: if is_imported {
            String::new()
        } else {
            credential
        },
        rotation: None,
        warnings: unused_key_warnings(&node.catalog, &config, &key.consumer),
        revision: written.revision,
        lagging: written.lagging,
    })
}

/// True if new keys say where they came from. A key must not raise the cluster's feature level.
pub(super) fn stores_origins(node: &Node) -> bool {
    node.cluster.get().is_some_and(|cluster| {
        cluster.consensus.cluster().borrow().feature_level.level >= key::ORIGIN_LEVEL
    })
}

/// Fails if the caller sees the consumer neither in `config` nor in the newest config.
async fn check_consumer(
    node: &Node,
    call: &Context,
    config: &Config,
    name: &Name,
) -> Result<(), ApiError> {
    let visibility = &call.caller.visibility;
    if visibility.includes(name.as_str()) && config.get(Kind::Consumer, name).is_some() {
        return Ok(());
    }

    // This node may not have received the consumer yet.
    let newest = objects::fetch_newest_config(node, call).await?;
    ApiError::unless_visible(&newest, visibility, Kind::Consumer, name)?;
    Ok(())
}

pub(super) fn parse_ttl_s(text: &str) -> Result<u64, ApiError> {
    let ttl = model::duration::parse(text).map_err(ApiError::invalid)?;
    if !(1..=TTL_S_MAX).contains(&ttl.as_secs()) {
        return Err(ApiError::invalid("ttl must be from 1s to 3650d"));
    }
    Ok(ttl.as_secs())
}

fn parse_overlap_s(text: &str) -> Result<u64, ApiError> {
    let overlap = model::duration::parse(text).map_err(ApiError::invalid)?;
    if !overlap.is_zero() && !(1..=TTL_S_MAX).contains(&overlap.as_secs()) {
        return Err(ApiError::invalid("overlap must be 0s, or from 1s to 3650d"));
    }
    Ok(overlap.as_secs())
}

async fn rotate(node: Arc<Node>, call: Call<RotateKey>) -> Answer<NewKey> {
    let Call {
        context: call,
        parameters: RotateKey { id: old_id },
        body: request,
    } = call;
    let overlap_s = match &request.overlap {
        Some(text) => parse_overlap_s(text)?,
        None => OVERLAP_DEFAULT.as_secs(),
    };

    let config = objects::fetch_newest_config(&node, &call).await?;
    let secrets = config
        .cluster_secrets
        .clone()
        .ok_or_else(ApiError::not_in_cluster)?;
    let entry = config
        .get(Kind::Key, &old_id)
        .filter(|_| config.is_visible(&call.caller.visibility, Kind::Key, &old_id))
        .ok_or_else(|| ApiError::not_found(format!("there is no key {old_id}")))?;
    let mut old_key: model::Key = serde_json::from_slice(&entry.doc).map_err(|error| {
        ApiError::invalid(format!("this version can't read the key {old_id}: {error}"))
    })?;
    let credential = tokens::issue_key();

    let ttl_s = issued_ttl_s(&config, &old_id, &old_key, &entry)?;
    let mut replacement = new_key(
        &secrets,
        &credential,
        old_key.consumer.clone(),
        old_key.label.to_string(),
        ttl_s,
    );

    let old_expires_at_s = old_key.end_after(replacement.issued_at_s + overlap_s);

    let id = new_id();
    if stores_origins(&node) {
        replacement.origin = Some(KeyOrigin::Rotated);
        replacement.replaces = Some(old_id.clone());
        old_key.replaced_by = Some(id.clone());
    }
    let mut warnings = unused_key_warnings(&node.catalog, &config, &replacement.consumer);
    if let Some(newest) = config.keys.successors(old_id.as_str()).last() {
        warnings.push(format!(
            "the holder of {old_id} has rotated it too, and the key {} stays valid. If {old_id} \
             was stolen, run: gwctl key delete {old_id}",
            newest.id()
        ));
    }

    let ops = vec![put_op(&id, &replacement), put_op(&old_id, &old_key)];
    // Otherwise this write could restore an old key that was revoked in the meantime.
    let expect = vec![Expect {
        kind: Kind::Key,
        name: old_id,
        changed: Some(entry.changed),
    }];
    let WriteResult {
        revision, lagging, ..
    } = write::change(&node, &call, ops, expect, None).await?;
    respond(&NewKey {
        id,
        key: credential,
        rotation: Some(KeyRotation {
            new_expires_at_s: replacement.expires_at_s,
            old_expires_at_s,
        }),
        warnings,
        revision,
        lagging,
    })
}

/// Returns the lifetime with which a key was issued, or `None` if it was to last for ever.
///
/// Only a rotation changes a key, and it overwrites the expiry. The same revision creates the
/// successor, which inherits the lifetime.
///
/// # Errors
/// If the key was rotated, and its successor is deleted.
fn issued_ttl_s(
    config: &Config,
    id: &Name,
    key: &model::Key,
    stored: &StoredObject,
) -> Result<Option<u64>, ApiError> {
    let ttl_s = |key: &model::Key| Some(key.expires_at_s?.saturating_sub(start_s(config, key)));
    if key.expires_at_s.is_none() || stored.changed <= stored.created {
        return Ok(ttl_s(key));
    }

    let by_creation: BTreeMap<Revision, StoredObject> = config
        .keys
        .of_consumer(&key.consumer)
        .filter_map(|other| config.get(Kind::Key, &other.name()))
        .map(|other| (other.created, other))
        .collect();
    // A successor may have been rotated too.
    let mut successor = by_creation.get(&stored.changed);
    while let Some(rotated) = successor.filter(|other| other.changed > other.created) {
        successor = by_creation.get(&rotated.changed);
    }

    let Some(Ok(newest)) = successor.map(|other| serde_json::from_slice::<model::Key>(&other.doc))
    else {
        let text = format!(
            "the key {id} was rotated before, and its successor is deleted, so its lifetime is \
             unknown. Issue a new key: gwctl key create --consumer {}",
            key.consumer
        );
        return Err(ApiError::from_code(model::Code::Conflict, text));
    };
    Ok(ttl_s(&newest))
}

/// Returns when the lifetime of a key began. A key from self-service has only the rest of the
/// lifetime of the key that it replaces.
fn start_s(config: &Config, key: &model::Key) -> u64 {
    let mut first = key.clone();
    while first.origin == Some(KeyOrigin::SelfService)
        && let Some(id) = first.replaces.take()
        && let Some(stored) = config.get(Kind::Key, &id)
        && let Ok(earlier) = serde_json::from_slice::<model::Key>(&stored.doc)
    {
        first = earlier;
    }
    first.issued_at_s
}

/// Returns a random id for a key.
pub(super) fn new_id() -> Name {
    tokens::object_id(ID_PREFIX)
}

/// Returns the response with a new key, which must not be cached.
fn respond(issued: &NewKey) -> Answer<NewKey> {
    let reply = reply::tagged(issued, issued.revision, issued.revision)?;
    Ok(reply.with_header(
        http::header::CACHE_CONTROL,
        http::HeaderValue::from_static("no-store"),
    ))
}

/// Fails for a text that is no key of another gateway.
fn check_import(credential: &str, is_verbatim: bool) -> Result<(), ApiError> {
    key::import::check(credential, is_verbatim).map_err(|error| {
        let advice = match error {
            ImportError::Unusable => "",
            _ => ". Send only the key. If this really is the key, add \"verbatim\": true",
        };
        ApiError::invalid(format!("the key to import {error}{advice}"))
    })
}

/// Returns the key with this credential.
pub(super) fn find_stored<'c>(
    config: &'c Config,
    secrets: &Secrets,
    credential: &str,
) -> Option<&'c StoredKey> {
    // A stored digest may have been computed with a pepper that has since been rotated.
    let peppers = std::iter::once(&secrets.pepper).chain(&secrets.old_peppers);
    let mut digests = peppers.map(|pepper| tokens::key_digest(pepper, credential));
    digests.find_map(|digest| config.keys.by_digest(&digest))
}

/// Returns the id of the key if this consumer has it already.
///
/// # Errors
/// Fails if another consumer has the key.
fn find_imported(
    config: &Config,
    secrets: &Secrets,
    credential: &str,
    consumer: &Name,
) -> Result<Option<Name>, ApiError> {
    match find_stored(config, secrets, credential) {
        Some(key) if key.consumer == *consumer => Ok(Some(key.name())),
        Some(key) => Err(ApiError::from_code(
            model::Code::Conflict,
            format!(
                "this key already exists: {}, of the consumer {}",
                key.id(),
                key.consumer
            ),
        )),
        None => Ok(None),
    }
}

/// Returns a warning if no route has a policy of the consumer's owner that accepts API keys.
pub(super) fn unused_key_warnings(
    catalog: &Catalog,
    config: &Config,
    consumer: &Name,
) -> Vec<String> {
    let owner = config.owner(consumer.as_str());
    let mut key_policies = BTreeSet::new();
    for (name, entry) in &config.policies {
        if config.belongs_to(owner, name.as_str())
            && let Some(declared) = catalog.credentials(name, &entry.spec)
            && declared.accepts_api_keys
        {
            // A token issuer accepts keys at its own endpoints, without being attached to a route.
            if declared.issues_tokens {
                return Vec::new();
            }
            key_policies.insert(name);
        }
    }

    let mut attached_policies = config
        .routes
        .iter()
        .flat_map(|(name, route)| config.policies_of(name, &route.spec).names());
    if attached_policies.any(|name| key_policies.contains(name)) {
        return Vec::new();
    }

    if !config.teams.is_empty() {
        let owner = config.owner(consumer.as_str());
        return vec![format!(
            "no route accepts this key: add an api-key policy of {owner} to a route"
        )];
    }
    let text = "no route asks for keys, so everybody can call them all: add a policy of the type \
                api-key to a route";
    vec![text.to_owned()]
}

/// Asks all nodes when these API keys were last used, and adds `last_used_s` to each key, or
/// `unused_since_s` if no node has seen it since then. Returns the nodes that have not answered.
pub(super) async fn add_last_use(
    node: &Node,
    keys: &mut [Object],
) -> Result<Vec<NodeId>, ApiError> {
    let names = || keys.iter().map(|key| &key.name);
    let Some(first) = names().min() else {
        return Ok(Vec::new());
    };
    let last = names().max().unwrap_or(first);

    // A range is shorter than many ids. But a few keys can have all others between them.
    let is_short = keys.len() <= LISTED_IDS_MAX;
    let query = GetKeyUses {
        first: first.clone(),
        last: last.clone(),
        only: is_short.then(|| names().cloned().collect()),
    };
    let cluster = &*node.cluster()?;
    let Answers { answers, silent } = cluster.ask(&query).await;

    // A key is only known to be unused for the period that all nodes have observed.
    let observed_since_s = answers.values().map(|answer| answer.since_s).max();
    for key in keys {
        let last_used_s = answers
            .values()
            .filter_map(|answer| answer.last_used_s.get(&key.name))
            .max();
        let (field, time_s) = match last_used_s {
            Some(at_s) => ("last_used_s", Some(*at_s)),
            None => (
                "unused_since_s",
                observed_since_s.max(key.spec["issued_at_s"].as_u64()),
            ),
        };
        if let Some(time_s) = time_s
            && let Some(spec) = key.spec.as_object_mut()
        {
            spec.insert(field.to_owned(), time_s.into());
        }
    }
    Ok(silent)
}

/// If `ops` delete a consumer, adds the deletion of its expired keys. Otherwise they would prevent
/// the deletion of the consumer.
pub(super) fn delete_expired(config: &Config, ops: &mut Vec<Op>) {
    let consumers: BTreeSet<&Name> = ops
        .iter()
        .filter(|op| op.kind() == Kind::Consumer && matches!(op, Op::Delete { .. }))
        .map(|op| op.name())
        .collect();

    let now = Timestamp::now();
    let expired: Vec<Op> = consumers
        .into_iter()
        .flat_map(|consumer| config.keys.of_consumer(consumer))
        .filter(|key| key.is_expired(now))
        .map(|key| Op::Delete {
            kind: Kind::Key,
            name: key.name(),
        })
        .collect();
    ops.extend(expired);
}

#[cfg(test)]
mod tests {
    use model::document;

    use super::*;

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    fn insert_key(config: &mut Config, id: &str, key: &model::Key) {
        let stored = StoredObject::new(
            Kind::Key,
            Revision(1),
            Revision(1),
            document::canonical(&serde_json::json!(key)),
        );
        config.insert(Kind::Key, name(id), stored);
    }

    #[test]
    fn an_imported_key_is_found_under_an_earlier_pepper() {
        let rotated = Secrets {
            pepper_number: 1,
            old_peppers: vec![[1; 32]],
            ..Secrets::single([2; 32])
        };
        let import =
            |secrets: &Secrets| new_key(secrets, "imported", name("ann"), String::new(), None);
        assert_eq!(import(&rotated).pepper, 1);

        let mut config = Config::default();
        insert_key(&mut config, "k1", &import(&Secrets::single([1; 32])));
        let find = |credential: &str, consumer: &str| {
            find_imported(&config, &rotated, credential, &name(consumer)).ok()
        };
        assert_eq!(find("imported", "ann"), Some(Some(name("k1"))));
        assert_eq!(find("imported", "bob"), None);
        assert_eq!(find("imported2", "bob"), Some(None));
        assert_eq!(find(&tokens::issue_key(), "bob"), Some(None));
    }

    #[test]
    fn only_the_deletion_of_a_consumer_deletes_keys_and_only_its_expired_ones() {
        let secrets = Secrets::single([1; 32]);
        let mut config = Config::default();
        for (id, consumer, expires_at_s) in [
            ("expired", "ann", Some(1)),
            ("valid", "ann", Some(9_000_000_000)),
            ("permanent", "ann", None),
            ("foreign", "bob", Some(1)),
        ] {
            let key = model::Key {
                expires_at_s,
                ..new_key(&secrets, id, name(consumer), String::new(), None)
            };
            insert_key(&mut config, id, &key);
        }

        let delete = |kind: Kind, text: &str| Op::Delete {
            kind,
            name: name(text),
        };
        let put = Op::Put {
            kind: Kind::Consumer,
            name: name("bob"),
            doc: document::canonical(&serde_json::json!({})),
        };
        let mut ops = vec![
            delete(Kind::Consumer, "ann"),
            delete(Kind::Route, "bob"),
            put,
        ];
        delete_expired(&config, &mut ops);
        assert_eq!(ops[3..], [delete(Kind::Key, "expired")]);
    }

    #[test]
    fn self_service_does_not_shorten_the_lifetime_that_an_operator_renews() {
        let secrets = Secrets::single([1; 32]);
        let issue = |issued_at_s| model::Key {
            issued_at_s,
            expires_at_s: Some(1_000),
            ..new_key(&secrets, "credential", name("ann"), String::new(), None)
        };
        let first = name("k1");
        let config = Config::default().with_ops(&[put_op(&first, &issue(100))]);
        let overlap = Duration::from_secs(5);
        let plan = config.keys.plan_succession("k1", issue(900), overlap);
        let plan = plan.unwrap();
        let config = config.with_ops(&[put_op(&plan.id, &plan.new), put_op(&first, &plan.old)]);

        for (id, key) in [(&first, &plan.old), (&plan.id, &plan.new)] {
            let stored = config.get(Kind::Key, id).unwrap();
            let ttl_s = issued_ttl_s(&config, id, key, &stored).ok();
            assert_eq!(ttl_s, Some(Some(900)), "{id}");
        }
    }

    #[test]
    fn a_duration_is_never_rounded_to_zero() {
        let texts = ["0s", "900ms", "1s", "3651d"];
        assert_eq!(
            texts.map(|text| parse_ttl_s(text).ok()),
            [None, None, Some(1), None]
        );
        assert_eq!(
            texts.map(|text| parse_overlap_s(text).ok()),
            [Some(0), None, Some(1), None]
        );
    }
}
