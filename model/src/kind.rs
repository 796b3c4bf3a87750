//! The kinds of config objects.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::VariantArray;

/// The maximum size of an object in bytes of canonical JSON.
pub const OBJECT_BYTES_MAX: usize = 256 << 10;
/// The maximum size of an object that fits into one record of the store, and that all feature
/// levels accept.
pub(crate) const SMALL_OBJECT_BYTES_MAX: usize = 64 << 10;
/// The maximum size of a schema or a rule set in the packed form.
pub const PACKED_BYTES_MAX: usize = 8 << 20;
/// The version of the document format.
pub(crate) const DOCUMENT_VERSION: u64 = 1;
/// The kinds of objects in a document. The others contain secrets, are generated or grant
/// access to the admin API, so they have their own commands.
pub(crate) const DOCUMENT_KINDS: [Kind; 15] = [
    Kind::Registry,
    Kind::Upstream,
    Kind::Schema,
    Kind::RuleSet,
    Kind::Site,
    Kind::AddressList,
    Kind::Policy,
    Kind::Group,
    Kind::Consumer,
    Kind::Route,
    Kind::TcpRoute,
    Kind::Sink,
    Kind::Requirement,
    Kind::FloatingIp,
    Kind::Team,
];
/// The kinds of objects that a team can own.
const TEAM_KINDS: [Kind; 10] = [
    Kind::Route,
    Kind::Upstream,
    Kind::Policy,
    Kind::Consumer,
    Kind::Group,
    Kind::Key,
    Kind::Secret,
    Kind::Schema,
    Kind::Site,
    Kind::AddressList,
];

/// The kinds of objects in a [`Config`](crate::Config).
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::Display,
    strum::IntoStaticStr,
    VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Kind {
    /// [`Upstream`](crate::Upstream).
    Upstream,
    /// [`Policy`](crate::Policy).
    Policy,
    /// [`Group`](crate::Group).
    Group,
    /// [`Consumer`](crate::Consumer).
    Consumer,
    /// [`Route`](crate::Route).
    Route,
    /// [`Key`](crate::Key).
    Key,
    /// [`Certificate`](crate::Certificate).
    Certificate,
    /// [`TcpRoute`](crate::TcpRoute).
    TcpRoute,
    /// [`NamedSecret`](crate::NamedSecret).
    Secret,
    /// [`Revocation`](crate::Revocation).
    Revocation,
    /// [`RotatingKey`](crate::RotatingKey).
    RotatingKey,
    /// Descriptions of APIs: [`PolicyFiles`](crate::PolicyFiles).
    Schema,
    /// Rules of the firewall: [`PolicyFiles`](crate::PolicyFiles).
    RuleSet,
    /// [`Sink`](crate::Sink).
    Sink,
    /// [`Requirement`](crate::Requirement).
    Requirement,
    /// [`FloatingIp`](crate::FloatingIp).
    FloatingIp,
    /// [`Sso`](crate::Sso).
    Sso,
    /// [`Registry`](crate::Registry).
    Registry,
    /// [`Team`](crate::Team).
    Team,
    /// [`Site`](crate::Site).
    Site,
    /// [`AddressList`](crate::AddressList).
    AddressList,
    /// [`KeyImport`](crate::KeyImport).
    KeyImport,
}

/// Calls the macro `$use` with the name of the type of a kind's objects.
macro_rules! with_type {
    ($kind:expr, $use:ident) => {
        match $kind {
            Kind::Upstream => $use!(Upstream),
            Kind::Policy => $use!(Policy),
            Kind::Group => $use!(Group),
            Kind::Consumer => $use!(Consumer),
            Kind::Route => $use!(Route),
            Kind::Key => $use!(Key),
            Kind::Certificate => $use!(Certificate),
            Kind::TcpRoute => $use!(TcpRoute),
            Kind::Secret => $use!(NamedSecret),
            Kind::Revocation => $use!(Revocation),
            Kind::RotatingKey => $use!(RotatingKey),
            Kind::Schema | Kind::RuleSet => $use!(PolicyFiles),
            Kind::Site => $use!(Site),
            Kind::AddressList => $use!(AddressList),
            Kind::Sink => $use!(Sink),
            Kind::Requirement => $use!(Requirement),
            Kind::FloatingIp => $use!(FloatingIp),
            Kind::Sso => $use!(Sso),
            Kind::Registry => $use!(Registry),
            Kind::Team => $use!(Team),
            Kind::KeyImport => $use!(KeyImport),
        }
    };
}

pub(crate) use with_type;

impl Kind {
    /// All kinds. Objects of a kind refer only to objects of earlier kinds, except that upstreams
    /// refer to certificates and registries, upstreams and policies to secrets, routes to sites,
    /// and policies to groups, consumers, schemas, rule sets and address lists.
    pub const ALL: [Self; Kind::VARIANTS.len()] =
        *Self::VARIANTS.first_chunk().expect("the same length");

    /// Returns the singular, for messages and commands.
    pub fn singular(self) -> &'static str {
        self.into()
    }

    /// Returns the plural, for documents and URLs.
    pub fn plural(self) -> &'static str {
        match self {
            Self::Upstream => "upstreams",
            Self::Policy => "policies",
            Self::Group => "groups",
            Self::Consumer => "consumers",
            Self::Route => "routes",
            Self::Key => "keys",
            Self::Certificate => "certificates",
            Self::TcpRoute => "tcp_routes",
            Self::Secret => "secrets",
            Self::Revocation => "revocations",
            Self::RotatingKey => "rotating_keys",
            Self::Schema => "schemas",
            Self::RuleSet => "rule_sets",
            Self::Sink => "sinks",
            Self::Requirement => "requirements",
            Self::FloatingIp => "floating_ips",
            Self::Sso => "sso",
            Self::Registry => "registries",
            Self::Team => "teams",
            Self::Site => "sites",
            Self::AddressList => "address_lists",
            Self::KeyImport => "key_imports",
        }
    }

    /// True if documents contain objects of this kind. Only these kinds have a history: a revoked
    /// key must not become valid again, and old secrets must not be retained.
    pub fn is_in_documents(self) -> bool {
        DOCUMENT_KINDS.contains(&self)
    }

    /// True if a team can own objects of this kind.
    pub fn is_for_teams(self) -> bool {
        TEAM_KINDS.contains(&self)
    }

    /// Returns the fields of objects of this kind that are never shown.
    pub fn hidden_fields(self) -> &'static [&'static str] {
        match self {
            Self::Key => &["digest"],
            Self::KeyImport => &["fingerprints"],
            Self::Certificate => &["key", "acme_account"],
            Self::Secret | Self::RotatingKey => &["value"],
            // Not secret, but large.
            Self::Schema | Self::RuleSet => &["packed"],
            _ => &[],
        }
    }

    /// True if only the gateway itself writes objects of this kind, because it chooses their names
    /// or their content.
    pub fn is_generated(self) -> bool {
        matches!(self, Self::Revocation | Self::RotatingKey)
            || self.is_about_api_keys()
            || self.has_texts()
    }

    /// True for API keys, and for the records of their imports.
    pub fn is_about_api_keys(self) -> bool {
        matches!(self, Self::Key | Self::KeyImport)
    }

    /// True if objects of this kind name [files](crate::files).
    pub fn has_files(self) -> bool {
        self.has_texts() || matches!(self, Self::Site | Self::AddressList)
    }

    /// True if objects of this kind are [`PolicyFiles`](crate::PolicyFiles).
    pub fn has_texts(self) -> bool {
        matches!(self, Self::Schema | Self::RuleSet)
    }

    /// True if the store splits an object of this kind and size into parts
    /// (docs/design/config.md#large-objects).
    pub fn is_stored_in_parts(self, bytes: usize) -> bool {
        self.has_texts() || self == Self::Certificate || bytes > SMALL_OBJECT_BYTES_MAX
    }

    /// Returns the maximum size of an object of this kind, in bytes of canonical JSON. The
    /// revocation lists of a certificate don't count.
    pub fn bytes_max(self) -> usize {
        if self.has_texts() {
            PACKED_BYTES_MAX
        } else {
            OBJECT_BYTES_MAX
        }
    }
}
