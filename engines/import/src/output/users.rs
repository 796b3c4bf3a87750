//! Users with passwords.

use model::Kind;
use serde_json::json;

use super::Output;
use crate::SourcePosition;

impl Output {
    /// Adds the policies that accept only the users of a password file or list, and returns their names.
    /// The policy `basic` alone would accept every consumer of the cluster.
    pub(crate) fn add_users(
        &mut self,
        list: &str,
        users: &[&str],
        hide: bool,
        position: &SourcePosition,
    ) -> [String; 2] {
        let group = self.ensure(Kind::Group, list);
        for user in users {
            let name = self.ensure(Kind::Consumer, user);
            self.edit(Kind::Consumer, &name, |consumer| {
                if name != *user {
                    consumer["aliases"] = json!([user]);
                }
                let mut groups = consumer["groups"].as_array().cloned().unwrap_or_default();
                if !groups.contains(&json!(group)) {
                    groups.push(json!(group));
                }
                consumer["groups"] = json!(groups);
            });
        }
        let text = match users {
            [] => format!(
                "the users in `{list}` are missing: gwctl consumer add NAME --group {group}, and then gwctl key create \
                 --consumer NAME"
            ),
            _ => format!(
                "the users in `{list}` need new passwords, because it has only digests: gwctl key create --consumer NAME"
            ),
        };
        self.report_step(position, text);
        let basic = self.share(Kind::Policy, "basic", json!({"type": "basic", "hide": hide}), position);
        let only = json!({"type": "authorize", "allow": [{"groups": [group]}]});
        [basic, self.share(Kind::Policy, &format!("only-{group}"), only, position)]
    }
}
