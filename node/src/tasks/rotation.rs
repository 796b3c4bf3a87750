//! Creates and rotates the keys of token issuers and logins, if this node is the leader.

use std::{sync::Arc, time::Duration};

use aws_lc_rs::{
    encoding::{AsDer, Pkcs8V1Der},
    rsa::{self, KeySize},
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
};
use base::{clock::Timestamp, hex};
use gateway_proxy::Catalog;
use model::{
    Config, Kind, Name, Op, Policy, PolicyCatalog, Revision, RotatingKey,
    cluster::Secret,
    document,
    event::Action,
    rotating_key::KeyAlgorithm,
    rotation::{self, Due, NewKey},
};
use raft::{Consensus, Edit};
use tokio::sync::watch;

use crate::{
    cluster::{clocks::Clocks, handle::ClusterHandle},
    tokens,
};

/// How often the leader looks for keys to rotate. It also looks when a policy with keys changes.
const INTERVAL: Duration = Duration::from_secs(10);
/// The author of the changes in the audit log.
const AUTHOR: &str = "rotation";
/// Time limit for committing a change.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Rotates due keys every [`INTERVAL`] and when a policy with keys changes. Never returns.
pub(crate) async fn rotate_periodically(
    cluster: Arc<ClusterHandle>,
    catalog: Catalog,
    clocks: watch::Receiver<Clocks>,
) {
    let mut configs = cluster.consensus.config();
    loop {
        let config = configs.borrow_and_update().clone();
        if cluster.leading_term().is_some() {
            let is_time_confirmed = clocks.borrow().is_confirmed;
            rotate_due(&cluster.consensus, &catalog, &config, is_time_confirmed).await;
        }

        let changed = wait_for_policy_with_keys(&mut configs, &catalog, config);
        let _ = tokio::time::timeout(INTERVAL, changed).await;
    }
}

/// Waits until a policy that has or needs keys differs from the config `seen`.
async fn wait_for_policy_with_keys(
    configs: &mut watch::Receiver<Arc<Config>>,
    catalog: &Catalog,
    mut seen: Arc<Config>,
) {
    // The member keeps the sender alive, so only a change ends this wait.
    while configs.changed().await.is_ok() {
        let newest = configs.borrow_and_update().clone();
        if changes_policy_with_keys(catalog, &seen, &newest) {
            return;
        }
        seen = newest;
    }
}

/// True if a policy that differs between the configs has or needs keys. It parses no other policy.
fn changes_policy_with_keys(catalog: &Catalog, old: &Config, new: &Config) -> bool {
    let has_key = |name: &Name| {
        let mut keys = new.rotating_keys.values();
        keys.any(|key| key.spec.policy == *name)
    };
    let needs_key = |name: &Name| {
        let entry = new.policies.get(name);
        let declared = entry.and_then(|entry| catalog.credentials(name, &entry.spec));
        declared.is_some_and(|declared| declared.rotating_keys.is_some())
    };
    let mut changed = old.policies.diff(&new.policies).map(|diff| diff.name());
    changed.any(|name| has_key(name) || needs_key(name))
}

/// Creates and deletes the keys that are due. After a failure, the next round tries again.
async fn rotate_due(
    consensus: &Consensus,
    catalog: &Catalog,
    config: &Config,
    is_time_confirmed: bool,
) {
    let now = Timestamp::now();
    let mut due = rotation::due(config, now, catalog);
    // A single node has no other clock that could confirm its time.
    let is_alone = consensus.cluster().borrow().serving().count() == 1;
    if !is_alone && !is_time_confirmed {
        // Defer rotation while the clock is unconfirmed, but always give a policy its first key.
        let has_key = |policy: &Name| {
            config
                .rotating_keys
                .values()
                .any(|key| key.spec.policy == *policy)
        };
        due.create.retain(|key| !has_key(&key.policy));
        due.delete.clear();
    }

    // The revert of an open change needs the keys of deleted policies, and so do the nodes that
    // don't serve the change yet.
    if consensus.unconfirmed().is_some() {
        due.delete.clear();
    }
    if due == Due::default() {
        return;
    }

    let count = due.create.len();
    let ops = panics::spawn_blocking(move || generate_operations(due))
        .await
        .unwrap_or_default();
    let edit = Edit {
        author: AUTHOR.to_owned(),
        ops,
        ..Edit::default()
    };
    match consensus.change(edit, TIMEOUT).await {
        Ok(_) => {
            tracing::info!(target: "audit", author = AUTHOR, count, "created keys of policies")
        }
        Err(error) => tracing::debug!(%error, "key rotation for policies is postponed"),
    }
}

/// Returns the policies in these operations that need a key, each with its algorithm.
pub(crate) fn needed_keys(catalog: &Catalog, ops: &[Op]) -> Vec<(Name, KeyAlgorithm)> {
    ops.iter()
        .filter_map(|op| needed_key(catalog, op))
        .collect()
}

/// Returns the policy that `op` writes and the algorithm of its keys, if it has rotating keys.
fn needed_key(catalog: &Catalog, op: &Op) -> Option<(Name, KeyAlgorithm)> {
    let Op::Put {
        kind: Kind::Policy,
        name,
        doc,
    } = op
    else {
        return None;
    };
    let policy: Policy = serde_json::from_slice(doc).ok()?;
    let algorithm = catalog.credentials(name, &policy)?.rotating_keys?;
    Some((name.clone(), algorithm))
}

/// Waits for a config that is at least as new as `since` and has these keys. Returns its revision,
/// or `None` after the time limit.
pub(crate) async fn wait_for_keys(
    consensus: &Consensus,
    since: Revision,
    needed: &[(Name, KeyAlgorithm)],
    limit: Duration,
) -> Option<Revision> {
    let mut configs = consensus.config();
    let waiting = configs.wait_for(|config| config.revision >= since && has_keys(config, needed));
    let config = tokio::time::timeout(limit, waiting).await.ok()?.ok()?;
    Some(config.revision)
}

fn has_keys(config: &Config, needed: &[(Name, KeyAlgorithm)]) -> bool {
    needed.iter().all(|(policy, algorithm)| {
        config
            .rotating_keys
            .values()
            .any(|key| key.spec.policy == *policy && key.spec.algorithm == *algorithm)
    })
}

/// Rotates all keys in the applied config immediately, because they may have been stolen. This
/// invalidates all login sessions and all tokens that the cluster has issued.
///
/// # Errors
/// If the change can't be committed.
pub(crate) async fn rotate_all(
    consensus: &Consensus,
    catalog: &Catalog,
    author: &str,
    action: &Action,
) -> Result<(), raft::Error> {
    let catalog = catalog.clone();
    let config = consensus.config().borrow().clone();
    let is_immediate = true;
    let rotating =
        panics::spawn_blocking(move || rotate(&catalog, &config, |_| true, is_immediate));
    let ops = rotating.await.unwrap_or_default();
    if !ops.is_empty() {
        let edit = Edit {
            author: author.to_owned(),
            action: Some(action.clone()),
            ops,
            ..Edit::default()
        };
        consensus.change(edit, TIMEOUT).await?;
    }
    Ok(())
}

/// Returns the operations that rotate the keys of the selected policies. With `is_immediate`, the
/// new keys are used at once, and the old ones are deleted. Otherwise a new key is announced before
/// its first use. Blocks for some 100 ms for each RSA key.
pub(crate) fn rotate(
    catalog: &Catalog,
    config: &Config,
    is_selected: impl Fn(&Name) -> bool,
    is_immediate: bool,
) -> Vec<Op> {
    let now_s = Timestamp::now().as_secs();
    let mut due = Due::default();
    for (name, entry) in config.policies.iter().filter(|(name, _)| is_selected(name)) {
        let declared = catalog.credentials(name, &entry.spec);
        let Some(algorithm) = declared.and_then(|declared| declared.rotating_keys) else {
            continue;
        };
        let first_use_s = if is_immediate {
            now_s
        } else {
            now_s + algorithm.notice().as_secs()
        };
        due.create.push(NewKey {
            policy: name.clone(),
            algorithm,
            used_from: Timestamp::from_secs(first_use_s),
        });
    }

    if is_immediate {
        let old = config
            .rotating_keys
            .iter()
            .filter(|(_, key)| is_selected(&key.spec.policy));
        due.delete = old.map(|(id, _)| id.clone()).collect();
    }
    generate_operations(due)
}

/// Generates the due keys. Returns the operations that delete the old keys and store the new ones.
fn generate_operations(due: Due) -> Vec<Op> {
    let deleted = due.delete.into_iter().map(|name| Op::Delete {
        kind: Kind::RotatingKey,
        name,
    });
    let created = due.create.into_iter().filter_map(create_key);
    deleted.chain(created).collect()
}

/// Generates a key, and returns the operation that stores it.
fn create_key(new_key: NewKey) -> Option<Op> {
    let bytes = generate(new_key.algorithm)?;
    let key = RotatingKey {
        policy: new_key.policy,
        algorithm: new_key.algorithm,
        value: Secret(hex::encode(&bytes)),
        used_from_s: new_key.used_from.as_secs(),
    };
    Some(Op::Put {
        kind: Kind::RotatingKey,
        name: tokens::object_id('r'),
        doc: document::canonical(&serde_json::to_value(key).ok()?),
    })
}

/// Returns a new key, or `None` if the cryptographic library fails.
fn generate(algorithm: KeyAlgorithm) -> Option<Vec<u8>> {
    match algorithm {
        KeyAlgorithm::ES256 => {
            let key = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).ok()?;
            Some(key.to_pkcs8v1().ok()?.as_ref().to_vec())
        }
        KeyAlgorithm::RS256 => {
            let key = rsa::KeyPair::generate(KeySize::Rsa2048).ok()?;
            let der: Pkcs8V1Der<'_> = key.as_der().ok()?;
            Some(der.as_ref().to_vec())
        }
        KeyAlgorithm::Session => Some(tokens::random::<32>().to_vec()),
    }
}

#[cfg(test)]
mod tests {
    use model::Change;

    use super::*;

    #[test]
    fn only_a_policy_with_keys_starts_a_round() {
        let catalog = policies_standard::standard();
        let put = |name: &str, text: &str| Op::Put {
            kind: Kind::Policy,
            name: Name::new(name).unwrap(),
            doc: text.as_bytes().into(),
        };
        let starts_round = |config: &Config, op: Op| {
            changes_policy_with_keys(&catalog, config, &config.with_ops(&[op]))
        };
        let issuer = r#"{"type":"token-issuer","host":"a.example","audience":["a"]}"#;
        let other = r#"{"type":"api-key","allow":"all"}"#;
        assert!(starts_round(&Config::default(), put("tokens", issuer)));

        let config = Config::default().with_ops(&[put("tokens", issuer)]);
        let config = config.with_ops(&rotate(&catalog, &config, |_| true, true));
        assert!(!starts_round(&config, put("other", other)));
        assert!(starts_round(&config, put("tokens", other)));
        let delete = Op::Delete {
            kind: Kind::Policy,
            name: Name::new("tokens").unwrap(),
        };
        assert!(starts_round(&config, delete));
    }

    #[test]
    fn a_stolen_key_is_replaced_at_once() {
        let mut config = Config::default();
        let policy = r#"{"type":"token-issuer","host":"a.example","audience":["a"]}"#;
        let name = Name::new("tokens").unwrap();
        let op = Op::Put {
            kind: Kind::Policy,
            name,
            doc: policy.as_bytes().into(),
        };
        config.apply(&Change {
            base: config.revision,
            ops: vec![op],
        });

        let rotate_all = |config: &mut Config, now| {
            let ops = rotate(&policies_standard::standard(), config, |_| true, now);
            config.apply(&Change {
                base: config.revision,
                ops,
            });
            assert!(config.unreadable.is_empty());
            config
                .rotating_keys
                .values()
                .map(|key| key.spec.clone())
                .collect::<Vec<_>>()
        };
        let first = rotate_all(&mut config, true);
        assert!(first[0].bytes().unwrap().len() > 100);
        assert_eq!(rotate_all(&mut config, false).len(), 2);
        let last = rotate_all(&mut config, true);
        assert!(last.len() == 1 && last[0].value != first[0].value);
    }
}
