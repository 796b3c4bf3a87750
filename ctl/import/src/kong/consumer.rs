//! Consumers of Kong with their groups and credentials, and certificates.

use std::{cell::OnceCell, sync::LazyLock};

use model::Kind;
use regex::Regex;
use serde_json::json;

use super::{Kong, identity, is_placeholder};
use crate::{Effect, field::put, node::Node, text};

/// The lengths of password digests in an export: SHA-1 or SHA-256 in hexadecimal.
const DIGEST_CHARS: [usize; 2] = [40, 64];
/// Writes standard input to the temporary file `$chain`, which is created on first use and removed
/// when the shell exits.
const WRITE_CHAIN_SCRIPT: &str = concat!(
    r#"[ -n "${chain:-}" ] || { chain=$(mktemp); trap 'rm -f "$chain"' EXIT; }"#,
    "\n",
    r#"cat > "$chain""#
);

/// The beginning of a hash that names its algorithm, such as `$2y$` or `{SHA}`.
static HASH: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?i)^(?:\$+[a-z0-9-]+\$|\{[a-z0-9-]+\}|(?:sha|md5|pbkdf2|scrypt)[\w-]*[:$])";
    Regex::new(pattern).expect("the pattern is valid")
});

/// True if Kong or decK stores the passwords of this file without hashing them.
pub(super) fn has_password_digests(root: &Node) -> bool {
    let info = root.get("_info");
    let skips_hash = info.is_some_and(|info| info.is_on("skip_hash_for_basic_auth"));
    root.flag("_transform") == Some(false) || skips_hash
}

/// True if a field of the object is a variable.
fn has_variable(object: &Node) -> bool {
    let mut texts = object.fields().filter_map(|(_, value)| value.as_text());
    texts.any(is_placeholder)
}

/// A cache of the facts that need a look at all consumers.
#[derive(Default)]
pub(super) struct CredentialFacts {
    passwords_and_keys: OnceCell<bool>,
    jwt_secrets: OnceCell<bool>,
    unknown_memberships: OnceCell<bool>,
}

impl<'k> Kong<'k> {
    /// Returns a consumer's credentials of one kind, whether nested or at the top level.
    pub(super) fn credentials(&self, consumer: &'k Node, kind: &str) -> Vec<&'k Node> {
        let top_level = self.index.referrers(kind, "consumer", consumer);
        consumer.list(kind).iter().chain(top_level).collect()
    }

    /// True if the config has both passwords and API keys. Phalanx stores both as keys, so groups
    /// must restrict where each consumer may authenticate.
    pub(super) fn has_passwords_and_keys(&self) -> bool {
        let owners = || self.root.list("consumers").iter().chain([self.root]);
        let has = |kind| owners().any(|owner| !owner.list(kind).is_empty());
        let cache = &self.credential_facts.passwords_and_keys;
        *cache.get_or_init(|| has("basicauth_credentials") && has("keyauth_credentials"))
    }

    /// True if a consumer has a credential for the plugin `jwt`.
    pub(super) fn has_jwt_secrets(&self) -> bool {
        *self.credential_facts.jwt_secrets.get_or_init(|| {
            let mut consumers = self.root.list("consumers").iter();
            consumers.any(|consumer| !self.credentials(consumer, "jwt_secrets").is_empty())
        })
    }

    /// True if a variable hides which consumer is in which ACL group.
    pub(super) fn has_unknown_memberships(&self) -> bool {
        *self.credential_facts.unknown_memberships.get_or_init(|| {
            let consumers = self.root.list("consumers");
            let top_level = self.root.list("acls");
            let nested = consumers.iter().flat_map(|consumer| consumer.list("acls"));
            // An entry at the top level finds its consumer by name.
            let lacks_name = !top_level.is_empty() && consumers.iter().any(has_variable);
            lacks_name || nested.chain(top_level).any(has_variable)
        })
    }

    pub(super) fn import_consumers(&mut self) {
        // These groups come first, so that an ACL group with such a name gets a suffix.
        if self.has_passwords_and_keys() {
            for name in ["key-auth", "basic-auth"] {
                self.output.add(Kind::Group, name, json!({}), Vec::new());
            }
        }

        let root = self.root;
        for consumer in root.list("consumers") {
            let kong_name = consumer
                .text("username")
                .or_else(|| consumer.text("custom_id"));
            if let Some(kong_name) = kong_name {
                self.add_consumer(consumer, kong_name);
            }
        }
    }

    /// Adds a consumer with its groups and credentials.
    fn add_consumer(&mut self, consumer: &'k Node, kong_name: &str) {
        // The aliases depend on the generated name, so the fields are filled in afterwards.
        let name = self.output.add(
            Kind::Consumer,
            kong_name,
            json!({}),
            vec![consumer.position.to_string()],
        );
        self.consumers.insert(identity(consumer), name.clone());

        let mut groups = self.import_acl_groups(consumer);
        let logins = self.credentials(consumer, "basicauth_credentials");
        let keys = self.credentials(consumer, "keyauth_credentials");
        if self.has_passwords_and_keys() {
            if !keys.is_empty() {
                groups.push("key-auth".to_owned());
            }
            if !logins.is_empty() {
                groups.push("basic-auth".to_owned());
            }
        }

        let users = logins.iter().filter_map(|login| login.text("username"));
        let mut aliases: Vec<&str> = users.filter(|user| *user != name).collect();
        aliases.dedup();
        let mut object = json!({});
        put(&mut object, "groups", groups);
        put(&mut object, "aliases", aliases);
        self.output
            .edit(Kind::Consumer, &name, |empty| *empty = object);

        if name != kong_name {
            self.report_renamed_consumer(consumer, kong_name, &name);
        }
        self.import_keys(&keys, "key", &name);
        self.import_keys(&logins, "password", &name);
    }

    /// Adds the groups that a consumer's ACL entries name. Returns their names, each once.
    fn import_acl_groups(&mut self, consumer: &'k Node) -> Vec<String> {
        let mut groups = Vec::new();
        for acl in self.credentials(consumer, "acls") {
            let Some(group) = acl.text("group").filter(|group| !is_placeholder(group)) else {
                continue;
            };
            let group = self.output.ensure(Kind::Group, group);
            if !groups.contains(&group) {
                groups.push(group);
            }
        }
        groups
    }

    fn report_renamed_consumer(&mut self, consumer: &Node, kong_name: &str, name: &str) {
        let text = format!(
            "the consumer `{kong_name}` is now `{name}`, also in the header \
             `X-Consumer-Username`"
        );
        self.output
            .findings
            .add(Effect::Breaking, &consumer.position, text);
    }

    /// Imports the secret that each credential has in `secret_field`.
    fn import_keys(&mut self, credentials: &[&Node], secret_field: &str, consumer: &str) {
        for credential in credentials {
            if let Some(key) = credential.text(secret_field) {
                self.import_key(credential, consumer, key);
            }
        }
    }

    /// Imports an API key or a password.
    fn import_key(&mut self, node: &Node, consumer: &str, key: &str) {
        // Exports contain password hashes instead of passwords.
        let is_hexadecimal = key.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_kong_digest =
            self.has_password_digests || (is_hexadecimal && DIGEST_CHARS.contains(&key.len()));
        let is_digest = (node.get("username").is_some() && is_kong_digest) || HASH.is_match(key);
        let expires = node.number("ttl").is_some_and(|ttl| ttl > 0);
        if is_placeholder(key) {
            let text = format!(
                "a credential of {consumer} is a variable, and is left out: store its value with \
                 `gwctl key import - --consumer {consumer}`"
            );
            return self.output.report_step(&node.position, text);
        }
        let holder = self.output.keys.get(key);
        let obstacle = if is_digest {
            Some("is only a digest".to_owned())
        } else if expires {
            Some("is valid only for its `ttl`".to_owned())
        } else if let Some(other) = holder.filter(|holder| *holder != consumer) {
            Some(format!("is also a credential of {other}"))
        } else {
            let unusable = model::key::import::check(key, true).err();
            unusable.map(|error| error.to_string())
        };
        if let Some(reason) = obstacle {
            let text = format!(
                "a credential of {consumer} can't be imported, because it {reason}: issue a new \
                 one with `gwctl key create --consumer {consumer}`"
            );
            return self.output.report_step(&node.position, text);
        }

        self.output.keys.insert(key.to_owned(), consumer.to_owned());
    }

    pub(super) fn import_certificates(&mut self) {
        for (index, certificate) in self.root.list("certificates").iter().enumerate() {
            let Some(chain) = certificate.text("cert") else {
                continue;
            };
            let Some(key) = certificate.text("key") else {
                continue;
            };

            if is_placeholder(chain) || is_placeholder(key) {
                let text = "the certificate or its key is a variable: add both with `gwctl \
                            certificate add`";
                self.output.report_step(&certificate.position, text);
                continue;
            }

            let first_host = certificate
                .list("snis")
                .iter()
                .find_map(|sni| sni.text("name").or_else(|| sni.as_text()));
            let mut preferred_name = text::name(first_host.unwrap_or_default());
            if preferred_name.is_empty() {
                preferred_name = format!("certificate-{}", index + 1);
            }
            let name = self.output.reserve_certificate_name(&preferred_name);
            self.output.report_no_renewal(&certificate.position);

            // The chain needs a temporary file, because standard input carries the key.
            self.output.add_credential(WRITE_CHAIN_SCRIPT, chain);
            self.output.add_credential(
                &format!("gwctl certificate set {name} --chain \"$chain\" --key -"),
                key,
            );
        }
    }
}
