//! Revokes an API key together with its successors from self-service, which a thief may hold.
//!
//! Each rotation changes the rotated key, and the revocation expects all its keys unchanged. So of
//! a rotation and a revocation at the same time, the later one fails. The revocation then begins
//! again, with the new successor.

use std::sync::Arc;

use model::{Change, Config, Kind, Name, Op, Visibility, api::WriteResult};
use raft::Expect;

use crate::{
    admin::{
        api::{
            objects::{self, View},
            steps, write,
        },
        server::{ApiError, Context, Reply, reply},
    },
    node::Node,
};

/// How often a revocation is sent. The limit of rotations for each consumer keeps a thief from
/// winning that many races.
const ATTEMPTS_MAX: usize = 32;

/// Deletes the key `id` and its successors, in one change. Returns `None` if there are no such
/// keys. `preconditions` are those of the request.
pub(in crate::admin::api) async fn revoke(
    node: &Arc<Node>,
    call: &Context,
    id: &Name,
    preconditions: &[Expect],
    is_dry_run: bool,
) -> Result<Option<Reply<WriteResult>>, ApiError> {
    let visibility = &call.caller.visibility;
    let mut config = objects::config(node, call).await?;
    let mut chain = find_chain(&config, visibility, id);
    if chain.is_empty() {
        // This node may not have received the key yet.
        config = objects::fetch_newest_config(node, call).await?;
        chain = find_chain(&config, visibility, id);
    }

    let mut attempts = 1;
    while !chain.is_empty() {
        let ops = Vec::from_iter(chain.iter().map(|key| Op::Delete {
            kind: Kind::Key,
            name: key.name.clone(),
        }));
        if is_dry_run {
            let base = config.revision;
            let change = Change { base, ops };
            let planning = objects::preview(node, call, &config, change, Vec::new(), false);
            return Box::pin(planning).await.map(Some);
        }

        let (counts, steps) = steps::describe(View::new(node, &call.caller, &config), &ops);
        let expect = [preconditions, chain.as_slice()].concat();
        let conflict = match Box::pin(write::change(node, call, ops, expect, None)).await {
            Ok(mut applied) => {
                applied.counts = counts;
                applied.steps = steps;
                return reply::tagged(&applied, applied.revision, applied.revision).map(Some);
            }
            Err(error) if error.is_failed_precondition() => error,
            Err(error) => return Err(error),
        };

        config = objects::fetch_newest_config(node, call).await?;
        let newest = find_chain(&config, visibility, id);
        // With the same keys as before, a precondition of the request has failed.
        if newest == chain || attempts == ATTEMPTS_MAX {
            return Err(conflict);
        }
        chain = newest;
        attempts += 1;
    }
    Ok(None)
}

/// Returns the key `id` and its successors, as far as they exist and are visible, each with the
/// revision of its last change.
fn find_chain(config: &Config, visibility: &Visibility, id: &Name) -> Vec<Expect> {
    let mut names = vec![id.clone()];
    for successor in config.keys.successors(id.as_str()) {
        names.push(successor.name());
    }

    let mut chain = Vec::new();
    for name in names {
        if let Some(stored) = config.get(Kind::Key, &name)
            && config.is_visible(visibility, Kind::Key, &name)
        {
            chain.push(Expect {
                kind: Kind::Key,
                name,
                changed: Some(stored.changed),
            });
        }
    }
    chain
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use model::config::Secrets;

    use super::{
        super::{new_key, put_op},
        *,
    };

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    fn issue() -> model::Key {
        let secrets = Secrets::single([1; 32]);
        new_key(&secrets, "credential", name("pay.ann"), String::new(), None)
    }

    fn rotate(config: &Config, id: &str) -> Config {
        let overlap = Duration::from_secs(3_600);
        let plan = config.keys.plan_succession(id, issue(), overlap).unwrap();
        config.with_ops(&[put_op(&plan.id, &plan.new), put_op(&name(id), &plan.old)])
    }

    #[test]
    fn a_concurrent_rotation_breaks_a_precondition_of_the_revocation() {
        // The overlap doesn't shorten the life of this key.
        let mut key = issue();
        key.expires_at_s = Some(key.issued_at_s + 600);
        let mut config = Config::default().with_ops(&[put_op(&name("k1"), &key)]);

        for id in ["k1", "k1-r1", "k1-r2"] {
            let planned = find_chain(&config, &Visibility::ALL, &name("k1"));
            config = rotate(&config, id);
            let actual = find_chain(&config, &Visibility::ALL, &name("k1"));
            assert_eq!(actual.len(), planned.len() + 1, "{id}");
            assert!(!actual.starts_with(&planned), "{id}");
        }
    }

    #[test]
    fn only_its_owner_finds_the_successors_of_a_swept_key() {
        let team = |text: &str| Op::Put {
            kind: Kind::Team,
            name: name(text),
            doc: b"{}".as_slice().into(),
        };
        let ops = [team("pay"), team("web"), put_op(&name("k1"), &issue())];
        let mut config = rotate(&Config::default().with_ops(&ops), "k1");
        config.remove(Kind::Key, &name("k1"));

        for (caller, count) in [(None, 1), (Some("pay"), 1), (Some("web"), 0)] {
            let visibility = Visibility::new(caller.map(name));
            let chain = find_chain(&config, &visibility, &name("k1"));
            assert_eq!(chain.len(), count, "{caller:?}");
        }
    }
}
