//! Consumers and groups of consumers.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{
    Name,
    route::{Labels, declare_labels},
};

/// The label with the id of an imported consumer as it was typed, if that differs from its name.
pub const ID_LABEL: &str = "id";

/// A client that the gateway identifies, for example by an API key.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Consumer {
    /// The groups of the consumer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<Name>,
    /// If true, all requests of this consumer are refused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disabled: bool,
    /// Other names of the consumer, such as its id at an identity provider.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100), inner(length(min = 1, max = 256)), extend("x-text" = "plain"))]
    pub aliases: Vec<String>,
    /// Values that `gwctl usage --month` shows with the consumer, as `{customer: C-4711}`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(transform = declare_labels)]
    pub labels: Labels,
}

/// A group of consumers, which can have different policy settings.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Group {
    /// Policy settings that are different for this group, by the name of the policy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub policies: BTreeMap<Name, Map<String, Value>>,
    /// Other names of the group, such as its name at an identity provider.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100), inner(length(min = 1, max = 256)), extend("x-text" = "plain"))]
    pub aliases: Vec<String>,
}
