//! Runs test scenarios from YAML files: a config, requests and the expected responses. The format
//! is explained in `scenarios/README.md`.

mod actor;
mod check;
mod runner;

use std::{collections::BTreeMap, path::Path};

use serde::Deserialize;
use serde_json::Value;

pub use self::runner::ScenarioRunner;

/// A scenario file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// The purpose of the scenario, in one sentence.
    pub about: String,
    #[serde(default)]
    origins: BTreeMap<String, Behaviour>,
    #[serde(default)]
    keys: BTreeMap<String, String>,
    #[serde(default)]
    secrets: BTreeMap<String, String>,
    config: Value,
    steps: Vec<Step>,
    #[serde(skip)]
    text: String,
}

/// The behaviour of an origin.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Behaviour {
    #[serde(rename = "is")]
    availability: Availability,
    /// The status of its response. The default is 200.
    status: Option<u16>,
    headers: BTreeMap<String, Values>,
    /// The body of its response. The default is the name of the origin.
    body: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Availability {
    /// It responds.
    #[default]
    Alive,
    /// Nothing listens at its address.
    Dead,
    /// It accepts requests, but never responds.
    Silent,
    /// It accepts requests, and closes the connection.
    Broken,
}

/// One value or a list.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
enum Values {
    One(String),
    Many(Vec<String>),
}

impl Values {
    fn as_slice(&self) -> &[String] {
        match self {
            Self::One(value) => std::slice::from_ref(value),
            Self::Many(values) => values,
        }
    }
}

/// A request to send, or a config document to apply.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Step {
    apply: Option<Value>,
    /// The team that owns the document. The default is the platform.
    team: Option<String>,
    send: Option<String>,
    #[serde(default = "Step::host_default")]
    host: String,
    #[serde(default)]
    headers: BTreeMap<String, Values>,
    #[serde(default)]
    body: String,
    #[serde(default = "Step::times_default")]
    times: usize,
    #[serde(default)]
    expect: Expect,
}

impl Step {
    fn host_default() -> String {
        "localhost".to_owned()
    }

    fn times_default() -> usize {
        1
    }
}

/// The expected response. Missing fields are not checked.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Expect {
    status: Option<u16>,
    headers: BTreeMap<String, Option<Values>>,
    body: Option<String>,
    /// The code of a problem document.
    problem: Option<String>,
    /// The requests that origins received, in order of the attempts.
    seen: Option<Vec<ExpectedRequest>>,
    /// The number of requests that each origin received.
    shares: Option<BTreeMap<String, Share>>,
}

/// An expected number of requests.
#[derive(Clone, Copy, Deserialize)]
#[serde(untagged)]
enum Share {
    Exactly(usize),
    /// A range with minimum and maximum.
    Between([usize; 2]),
}

impl Share {
    fn matches(self, count: usize) -> bool {
        match self {
            Self::Exactly(wanted) => count == wanted,
            Self::Between([least, most]) => (least..=most).contains(&count),
        }
    }
}

impl std::fmt::Debug for Share {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Exactly(wanted) => write!(f, "{wanted}"),
            Self::Between([least, most]) => write!(f, "{least} to {most}"),
        }
    }
}

/// A request that an origin received.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ExpectedRequest {
    origin: String,
    method: Option<String>,
    target: Option<String>,
    #[serde(default)]
    headers: BTreeMap<String, Option<Values>>,
    body: Option<String>,
}

impl Scenario {
    /// Reads a scenario.
    ///
    /// # Errors
    ///
    /// Fails if the text is not a valid scenario. The error names the position.
    pub fn read(text: &str) -> Result<Self, String> {
        let read: Self = yaml::from_str(text).map_err(|error| error.to_string())?;
        Ok(Self {
            text: text.to_owned(),
            ..read
        })
    }

    /// Replaces placeholders, given as pairs of placeholder and value.
    fn with_values(&self, values: &[(String, String)]) -> Result<Self, String> {
        let replace = |text: String, (placeholder, value): &(String, String)| {
            text.replace(placeholder, value)
        };
        Self::read(&values.iter().fold(self.text.clone(), replace))
    }

    /// Reads all scenarios in this folder, sorted by file name.
    pub fn read_all(folder: &Path) -> Vec<(String, Result<Self, String>)> {
        let entries = std::fs::read_dir(folder).expect("the folder of scenarios");
        let mut files: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
        files.retain(|file| {
            file.extension()
                .is_some_and(|extension| extension == "yaml")
        });
        files.sort();

        let read = |file: &Path| {
            let name = file
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            let text = std::fs::read_to_string(file).map_err(|error| error.to_string());
            (name, text.and_then(|text| Self::read(&text)))
        };
        files.iter().map(|file| read(file)).collect()
    }
}
