//! Promise 11: a restored cluster has exactly the config of the backup, a new epoch and a higher
//! revision.

use serde_json::Value;

use super::Observed;
use crate::Admin;

/// The state of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    /// The whole config, without API keys.
    pub config: Value,
    /// The metadata of the API keys.
    pub keys: Value,
    /// The cluster status, as a node reports it.
    pub status: Value,
}

/// The state of a cluster, and of the cluster that was restored from its backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Restored {
    /// The original cluster.
    pub before: State,
    /// The restored cluster.
    pub after: State,
}

impl State {
    /// Reads the state from this node.
    pub fn read(admin: &Admin) -> Self {
        let keys = admin.must("GET", "/v1/keys?limit=10000", &Value::Null);
        let config = admin.must("GET", "/v1/config", &Value::Null);
        Self {
            config,
            keys: keys["items"].clone(),
            status: admin.status(),
        }
    }

    fn number(&self, field: &str) -> Option<u64> {
        self.status[field].as_u64()
    }

    fn ids(&self) -> impl Iterator<Item = u64> {
        let members = self.status["members"].as_array().into_iter().flatten();
        members.filter_map(|member| member["id"].as_u64())
    }
}

impl Restored {
    /// Returns the differences that a restore must not make, and the missing differences that it
    /// must make.
    pub fn problems(&self) -> Vec<String> {
        let before = &self.before;
        let after = &self.after;
        let mut problems = Vec::new();
        if before.config != after.config {
            problems.push(format!(
                "the config was {}, and is {}",
                before.config, after.config
            ));
        }
        if before.keys != after.keys {
            problems.push(format!(
                "the keys were {}, and are {}",
                before.keys, after.keys
            ));
        }
        if before.status["cluster_id"] != after.status["cluster_id"] {
            problems.push(format!(
                "the cluster id changed to {}",
                after.status["cluster_id"]
            ));
        }

        let epoch = before.number("epoch").map(|epoch| epoch + 1);
        if epoch.is_none() || after.number("epoch") != epoch {
            problems.push(format!(
                "the epoch is {}, not {epoch:?}",
                after.status["epoch"]
            ));
        }
        if after.number("revision") <= before.number("revision") {
            problems.push(format!(
                "the revision {} is not higher",
                after.status["revision"]
            ));
        }
        if after.ids().count() != 1 || before.ids().any(|id| after.ids().any(|new| new <= id)) {
            problems.push(format!(
                "the restored cluster must have one member with a new id, but has {}",
                after.status["members"]
            ));
        }
        problems
    }
}

/// Finds differences between the original and the restored cluster.
pub(super) fn check(observed: &Observed) -> Vec<String> {
    observed
        .restored
        .iter()
        .flat_map(Restored::problems)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_changed_config_and_an_old_epoch_revision_or_id_are_found() {
        let state = |ids: &[u64], epoch: u64, revision: u64| {
            let members: Vec<Value> = ids.iter().map(|id| json!({"id": id})).collect();
            let status = json!({
                "cluster_id": "c",
                "epoch": epoch,
                "revision": revision,
                "members": members,
            });
            State {
                config: json!({"routes": {}}),
                keys: json!([]),
                status,
            }
        };
        let found = |after: State| {
            Restored {
                before: state(&[1, 2, 3], 1, 7),
                after,
            }
            .problems()
            .len()
        };
        assert_eq!(found(state(&[9], 2, 8)), 0);
        assert_eq!(found(state(&[3], 2, 8)), 1);
        assert_eq!(found(state(&[9, 10], 2, 8)), 1);
        assert_eq!(found(state(&[9], 1, 7)), 2);
        assert_eq!(
            found(State {
                config: json!({}),
                ..state(&[9], 2, 8)
            }),
            1
        );
        assert_eq!(
            found(State {
                keys: json!([1]),
                ..state(&[9], 2, 8)
            }),
            1
        );
    }
}
