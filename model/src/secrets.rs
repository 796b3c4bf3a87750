//! Lists the secrets that a cluster stores, without showing them. A backup contains all of these
//! secrets.

mod uses;

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::uses::{SecretUse, uses};
use crate::{Config, Kind, Name, PolicyCatalog, cluster::Cluster, credential};

/// The name under which lists of secrets show the keys of ACME accounts.
pub const ACME_ACCOUNTS: &str = "keys of ACME accounts";
/// The name under which lists of secrets show the keys of certificates.
pub const CERTIFICATES: &str = "private keys of certificates";
const SECRETS: &str = "secrets of policies and upstreams";
const CREDENTIALS: &str = "credentials in the config";
const ADMIN_TOKENS: &str = "admin tokens, as digests";

/// The stored secrets of one kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredSecrets {
    /// The kind of the secrets, for example `private keys of certificates`.
    pub kind: String,
    /// The number of secrets.
    pub count: usize,
    /// The names of the first secrets. Empty if secrets of this kind have no names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
}

impl fmt::Display for StoredSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind, self.count)?;
        if self.names.is_empty() {
            return Ok(());
        }
        write!(f, " ({}", self.names.join(", "))?;
        match self.count.saturating_sub(self.names.len()) {
            0 => f.write_str(")"),
            more => write!(f, ", and {more} more)"),
        }
    }
}

/// Lists all secrets by kind, with at most `names_max` names for each kind. Names contain only
/// printable ASCII characters. Kinds without secrets are omitted. This parses all routes, so it
/// can take a second.
pub fn list(
    config: &Config,
    cluster: &Cluster,
    catalog: &dyn PolicyCatalog,
    names_max: usize,
) -> Vec<StoredSecrets> {
    // All fields are listed here, so that the compiler reminds us to consider a new one.
    let Cluster {
        founding,
        nodes: _,
        join_tokens,
        admin_tokens: _,
        logins: _,
        gossip_keys,
        ticket_secret,
        leaving: _,
        evicted: _,
        old_peppers,
        rate_pepper,
        orders: _,
        feature_level: _,
        freeze: _,
        switches: _,
        leases: _,
        default_guard: _,
        canaries: _,
        team_starts_s: _,
    } = cluster;

    let mut inventory = Inventory {
        names_max,
        list: Vec::new(),
    };
    inventory.add_unnamed("CA key", founding.iter().count());
    inventory.add_unnamed(
        "pepper of API keys",
        founding.iter().count() + old_peppers.len(),
    );
    inventory.add_unnamed("pepper of limits", rate_pepper.iter().count());
    inventory.add_unnamed("gossip keys", gossip_keys.len());
    inventory.add_unnamed(
        "secret of TLS session tickets",
        ticket_secret.iter().count(),
    );

    inventory.add_config(config, catalog);

    let admin_tokens = cluster
        .all_admin_tokens()
        .map(|(id, token)| format!("{id} {}", token.label));
    inventory.add(ADMIN_TOKENS, admin_tokens);
    inventory.add("join tokens, as digests", join_tokens.keys());
    inventory.list
}

/// Collects the kinds of secrets that a cluster has.
struct Inventory {
    /// The maximum number of names for each kind.
    names_max: usize,
    list: Vec<StoredSecrets>,
}

impl Inventory {
    fn add_unnamed(&mut self, kind: &str, count: usize) {
        self.push(kind, count, Vec::new());
    }

    fn add(&mut self, kind: &str, mut names: impl Iterator<Item = impl fmt::Display>) {
        // Names may come from a manipulated backup and are printed on a terminal.
        let listed: Vec<String> = names
            .by_ref()
            .take(self.names_max)
            .map(|name| name.to_string().escape_default().to_string())
            .collect();
        let count = listed.len() + names.count();
        self.push(kind, count, listed);
    }

    fn push(&mut self, kind: &str, count: usize, names: Vec<String>) {
        if count > 0 {
            self.list.push(StoredSecrets {
                kind: kind.to_owned(),
                count,
                names,
            });
        }
    }

    fn add_config(&mut self, config: &Config, catalog: &dyn PolicyCatalog) {
        let mut with_credentials = Vec::new();
        for kind in Kind::ALL {
            match kind {
                Kind::Key => self.add("API keys, as digests", config.names_after(kind, "")),
                Kind::Certificate => {
                    self.add(CERTIFICATES, config.names_after(kind, ""));
                    let with_account = config
                        .certificates
                        .iter()
                        .filter(|(_, entry)| entry.spec.acme_account.is_some());
                    self.add(ACME_ACCOUNTS, with_account.map(|(name, _)| name));
                }
                Kind::Secret => self.add(SECRETS, config.names_after(kind, "")),
                Kind::RotatingKey => {
                    let policies = config.rotating_keys.values().map(|key| &key.spec.policy);
                    self.add("keys of token issuers and logins", policies);
                }
                Kind::Upstream
                | Kind::Policy
                | Kind::Group
                | Kind::Consumer
                | Kind::Route
                | Kind::TcpRoute
                | Kind::Sink
                | Kind::Registry => {
                    let names = config
                        .names_after(kind, "")
                        .filter(|name| has_credential(config, catalog, kind, name));
                    with_credentials.extend(names.map(|name| format!("{kind} {name}")));
                }
                // There is no wildcard, so that the compiler reminds us to consider a new kind.
                Kind::Revocation
                | Kind::KeyImport
                | Kind::Schema
                | Kind::RuleSet
                | Kind::Site
                | Kind::AddressList
                | Kind::Requirement
                | Kind::FloatingIp
                | Kind::Sso
                | Kind::Team => {}
            }
        }

        self.add(CREDENTIALS, with_credentials.iter());
    }
}

/// True if this object has a value whose name or format indicates a credential.
fn has_credential(config: &Config, catalog: &dyn PolicyCatalog, kind: Kind, name: &Name) -> bool {
    let Some(stored) = config.get(kind, name) else {
        return false;
    };
    let Ok(spec) = serde_json::from_slice::<Value>(&stored.doc) else {
        return false;
    };

    let mut shown = spec.clone();
    credential::hide(kind, &mut shown, config, catalog);
    let has_credential_name = false;
    credential::has_evident_credential(&spec, &shown, has_credential_name)
}

/// Like [`list`], but only returns secrets that the cluster cannot replace automatically.
pub fn list_manual(
    config: &Config,
    cluster: &Cluster,
    catalog: &dyn PolicyCatalog,
    names_max: usize,
) -> Vec<StoredSecrets> {
    let mut list = list(config, cluster, catalog, names_max);
    list.retain(|secrets| {
        [CERTIFICATES, SECRETS, CREDENTIALS, ADMIN_TOKENS].contains(&secrets.kind.as_str())
    });
    list
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{
        Revision,
        cluster::{Founding, GossipKey, JoinToken, Secret},
        config::StoredObject,
        policy::NoPolicyTypes,
    };

    #[test]
    fn secrets_are_listed_without_their_values() {
        let mut config = Config::default();
        let mut put = |kind, name: &str, doc: serde_json::Value| {
            let doc = doc.to_string().into_bytes().into();
            let stored = StoredObject::new(kind, Revision(1), Revision(1), doc);
            config.insert(kind, Name::new(name).unwrap(), stored);
        };
        let headers =
            json!({"set": {"Authorization": "hush", "x-tier": "1"}, "add": {"X-Api-Key": "hush"}});
        put(
            Kind::Route,
            "orders",
            json!({"request": {"headers": headers}}),
        );
        put(
            Kind::Route,
            "inbound",
            json!({"match": [{"headers": {"x-api-key": {"exact": "hush"}}}]}),
        );
        put(Kind::Route, "open", json!({}));
        put(
            Kind::Certificate,
            "shop",
            json!({"chain": "c", "key": "hush", "acme_account": "hush"}),
        );
        put(
            Kind::Certificate,
            "newer",
            json!({"written": "by a newer version"}),
        );

        let key =
            json!({"policy": "tokens", "algorithm": "ES256", "value": "hush", "used_from_s": 0});
        put(Kind::RotatingKey, "r1", key);
        let founding = Founding {
            cluster_id: String::new(),
            epoch: 1,
            ca_certificate: String::new(),
            ca_key: Secret("hush".into()),
            pepper: Secret("hush".into()),
            pepper_number: 0,
            restored_revision: 0,
        };
        let mut cluster = Cluster {
            founding: Some(founding),
            rate_pepper: Some(Secret("hush".into())),
            ..Cluster::default()
        };
        cluster.gossip_keys = vec![GossipKey {
            id: 1,
            secret: Secret("hush".into()),
        }];
        for id in ["a", "b\u{1b}", "c"] {
            let token = JoinToken {
                digest: "hush".into(),
                expires_at_ms: 0,
                uses_left: 0,
                used_by: std::collections::BTreeSet::new(),
            };
            cluster.join_tokens.insert(id.to_owned(), token);
        }

        let lines: Vec<String> = list(&config, &cluster, &NoPolicyTypes, 2)
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(
            lines,
            [
                "CA key: 1",
                "pepper of API keys: 1",
                "pepper of limits: 1",
                "gossip keys: 1",
                "private keys of certificates: 2 (newer, shop)",
                "keys of ACME accounts: 1 (shop)",
                "keys of token issuers and logins: 1 (tokens)",
                "credentials in the config: 2 (route inbound, route orders)",
                "join tokens, as digests: 3 (a, b\\u{1b}, and 1 more)",
            ]
        );
        assert_eq!(
            list(&Config::default(), &Cluster::default(), &NoPolicyTypes, 2),
            []
        );
    }
}
