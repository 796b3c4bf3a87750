//! Consumers of Kong with their groups and credentials, and certificates.

use model::Kind;
use serde_json::json;

use super::{Kong, identity, is_named, reference};
use crate::{Effect, field::put, node::Node, text};

/// The minimum length of an imported API key.
const KEY_CHARS_MIN: usize = 8;

impl<'k> Kong<'k> {
    /// Returns a consumer's credentials of one kind, whether nested or at the top level.
    pub(super) fn credentials(&self, consumer: &'k Node, kind: &str) -> Vec<&'k Node> {
        let own = self
            .root
            .list(kind)
            .iter()
            .filter(|one| is_named(consumer, reference(one, "consumer")));
        consumer.list(kind).iter().chain(own).collect()
    }

    /// True if the config has both passwords and API keys. Phalanx stores both as keys, so groups
    /// must restrict where each consumer may authenticate.
    pub(super) fn has_passwords_and_keys(&self) -> bool {
        let owners = || self.root.list("consumers").iter().chain([self.root]);
        let has = |kind| owners().any(|owner| !owner.list(kind).is_empty());
        has("basicauth_credentials") && has("keyauth_credentials")
    }

    pub(super) fn consumers(&mut self) {
        let root = self.root;
        for consumer in root.list("consumers") {
            let Some(old) = consumer
                .text("username")
                .or_else(|| consumer.text("custom_id"))
            else {
                continue;
            };

            let name = self.output.add(
                Kind::Consumer,
                old,
                json!({}),
                vec![consumer.position.to_string()],
            );
            self.consumers.insert(identity(consumer), name.clone());

            let mut groups = Vec::new();
            for group in self
                .credentials(consumer, "acls")
                .iter()
                .filter_map(|acl| acl.text("group"))
            {
                let group = self.output.ensure(Kind::Group, group);
                if !groups.contains(&group) {
                    groups.push(group);
                }
            }

            let logins = self.credentials(consumer, "basicauth_credentials");
            let keys = self.credentials(consumer, "keyauth_credentials");
            if self.has_passwords_and_keys() {
                for (kind, is_empty) in [
                    ("key-auth", keys.is_empty()),
                    ("basic-auth", logins.is_empty()),
                ] {
                    let group = self.output.ensure(Kind::Group, kind);
                    groups.extend((!is_empty).then_some(group));
                }
            }

            let users = logins.iter().filter_map(|login| login.text("username"));
            let mut aliases: Vec<&str> = users.filter(|user| *user != name).collect();
            aliases.dedup();
            let mut object = json!({});
            put(&mut object, "groups", groups);
            put(&mut object, "aliases", aliases);
            if name != old {
                let text = format!(
                    "the consumer `{old}` is now `{name}`, also in the header `X-Consumer-Username`"
                );
                self.output
                    .findings
                    .add(Effect::Breaking, &consumer.position, text);
            }

            self.output
                .edit(Kind::Consumer, &name, |empty| *empty = object);
            let keys = keys.iter().filter_map(|key| Some((*key, key.text("key")?)));
            let passwords = logins
                .iter()
                .filter_map(|login| Some((*login, login.text("password")?)));
            for (node, key) in keys.chain(passwords).collect::<Vec<_>>() {
                self.key(node, &name, key);
            }
        }
    }

    /// Imports an API key or a password.
    fn key(&mut self, node: &Node, consumer: &str, key: &str) {
        // Exports contain password hashes instead of passwords.
        let is_digest = node.get("username").is_some()
            && key.len() == 40
            && key.bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_digest || key.chars().count() < KEY_CHARS_MIN {
            let text = format!(
                "a credential of {consumer} can't be imported, because it is {}: issue a new one \
                 with `gwctl key create --consumer {consumer}`",
                if is_digest {
                    "only a digest"
                } else {
                    "shorter than 8 characters"
                }
            );
            return self.output.report_step(&node.position, text);
        }

        if key.starts_with(['$', '{']) {
            let text = "replace the variables in the document and in the script with credentials";
            self.output.report_step(&node.position, text);
        }
        self.output
            .add_credential(&format!("gwctl key import - --consumer {consumer}"), key);
    }

    pub(super) fn certificates(&mut self) {
        for (at, certificate) in self.root.list("certificates").iter().enumerate() {
            let (Some(chain), Some(key)) = (certificate.text("cert"), certificate.text("key"))
            else {
                continue;
            };

            let hosts: Vec<String> = certificate
                .list("snis")
                .iter()
                .filter_map(|sni| {
                    sni.text("name")
                        .or_else(|| sni.as_text())
                        .map(str::to_owned)
                })
                .collect();
            let name = hosts
                .first()
                .map(|host| text::name(host))
                .filter(|name| !name.is_empty());
            let name = self
                .output
                .certificate_name(&name.unwrap_or_else(|| format!("certificate-{}", at + 1)));
            self.output.report_no_renewal(&certificate.position);

            // The chain needs a temporary file, because standard input carries the key.
            let file = "[ -n \"${chain:-}\" ] || { chain=$(mktemp); trap 'rm -f \"$chain\"' EXIT; \
                        }\ncat > \"$chain\"";
            self.output.add_credential(file, chain);
            self.output.add_credential(
                &format!("gwctl certificate set {name} --chain \"$chain\" --key -"),
                key,
            );
        }
    }
}
