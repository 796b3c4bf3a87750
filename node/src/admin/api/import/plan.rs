//! Turns the rows of an import into one change, and finds the bad rows.
//!
//! Any cell may have a key, for example in a shifted row. So errors name rows by their lines, and
//! quote only texts that can't be keys.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, HashSet};

use base::text::list_first;
use model::{
    Config, Consumer, Key, KeyImport, Kind, Name, Op, Violation, Visibility,
    api::{ImportRequest, ImportResult, ImportRow},
    config::Secrets,
    consumer::ID_LABEL,
    document,
    key::{self, KeyOrigin, import::ImportError},
    key_import::Fingerprint,
    route::Labels,
};
use raft::Expect;
use serde_json::json;

use crate::{admin::api::keys, tokens};

/// The maximum number of lines or consumers that a warning names.
const LINES_SHOWN_MAX: usize = 20;
/// What precedes the line in the path of a violation.
const LINE_PREFIX: &str = "line ";

/// The change that an import makes. With `errors`, it has only the good rows.
pub(super) struct Plan {
    pub(super) ops: Vec<Op>,
    /// Makes concurrent imports conflict, so that they can't both add one key.
    pub(super) expect: Vec<Expect>,
    pub(super) lines: Lines,
    /// The first error of each bad row.
    pub(super) errors: Vec<Violation>,
    /// The code of the refusal, if an error has a more precise one than `invalid`.
    pub(super) error_code: Option<&'static str>,
    /// A consumer that gets a key.
    pub(super) key_holder: Option<Name>,
    pub(super) result: ImportResult,
}

impl Plan {
    /// Plans an import. `has_level_4` is true if the cluster has at least that feature level.
    pub(super) fn new(
        config: &Config,
        secrets: &Secrets,
        request: &ImportRequest,
        visibility: &Visibility,
        has_level_4: bool,
    ) -> Self {
        let records = config.key_imports.values();
        let mut planner = Planner {
            config,
            secrets,
            request,
            visibility,
            // `key import` of the previous release must not raise the feature level.
            remembers: has_level_4 || !(request.restore || request.keys_only),
            has_level_4,
            remembered: records
                .flat_map(|record| record.spec.fingerprints())
                .collect(),
            customers: BTreeMap::new(),
            first_rows: HashMap::new(),
            fingerprints: Vec::new(),
            existing_keys: 0,
            revoked_lines: Vec::new(),
            error_code: None,
        };

        let mut errors = Vec::new();
        for row in &request.rows {
            if let Err(message) = planner.add(row) {
                let path = format!("{LINE_PREFIX}{}", row.line);
                errors.push(Violation::new(path, message));
            }
        }
        planner.finish(errors)
    }
}

/// The first line of each new consumer, by the path of that object.
pub(super) struct Lines(HashMap<String, usize>);

impl Lines {
    /// Replaces the paths of consumers by their lines, and sorts the violations by line.
    pub(super) fn locate(&self, mut violations: Vec<Violation>) -> Vec<Violation> {
        for violation in &mut violations {
            let path = violation.path.as_str();
            // A name can have dots too.
            let mut parents =
                std::iter::successors(Some(path), |path| Some(path.rsplit_once('.')?.0));
            let Some((object, line)) = parents.find_map(|path| self.0.get_key_value(path)) else {
                continue;
            };
            if let Some(field) = path[object.len()..].strip_prefix('.') {
                violation.message = format!("{field}: {}", violation.message);
            }
            violation.path = format!("{LINE_PREFIX}{line}");
        }

        violations.sort_by_cached_key(|violation| {
            let line = violation.path.strip_prefix(LINE_PREFIX);
            line.and_then(|line| line.parse::<usize>().ok())
        });
        violations
    }
}

/// All rows of one consumer.
struct Customer<'a> {
    first_line: usize,
    /// The id as it was typed.
    id: &'a str,
    consumer: Consumer,
    new_keys: Vec<Key>,
    /// False if each row has a revoked key. Then the consumer may have been deleted with its keys.
    is_wanted: bool,
}

/// What an import does with the key of a row.
enum KeyStatus {
    New(Box<Key>),
    /// The consumer has the key, or gets it by an earlier row. A row without a key counts too.
    Settled,
    Revoked,
}

struct Planner<'a> {
    config: &'a Config,
    secrets: &'a Secrets,
    request: &'a ImportRequest,
    visibility: &'a Visibility,
    /// True if this import stores the fingerprints of its keys.
    remembers: bool,
    has_level_4: bool,
    /// The keys of earlier imports.
    remembered: HashSet<Fingerprint>,
    customers: BTreeMap<Name, Customer<'a>>,
    /// The first row with each key that is not revoked.
    first_rows: HashMap<&'a str, &'a ImportRow>,
    /// The keys of this import that are not remembered yet.
    fingerprints: Vec<Fingerprint>,
    existing_keys: usize,
    revoked_lines: Vec<usize>,
    error_code: Option<&'static str>,
}

impl<'a> Planner<'a> {
    /// Adds a row, or returns its first error.
    fn add(&mut self, row: &'a ImportRow) -> Result<(), String> {
        let id = row.consumer.as_str();
        let name = if self.request.keys_only {
            self.find_consumer(row)?
        } else {
            self.choose_name(id)?
        };
        let groups = self.find_groups(row)?;
        let labels = read_labels(row, &name)?;
        let status = self.read_key(row, &name)?;

        let customer = self.customers.entry(name).or_insert_with(|| Customer {
            first_line: row.line,
            id,
            consumer: Consumer::default(),
            new_keys: Vec::new(),
            is_wanted: false,
        });
        customer.merge(id, groups, labels)?;
        customer.is_wanted |= !matches!(status, KeyStatus::Revoked);
        if let KeyStatus::New(key) = status {
            customer.new_keys.push(*key);
        }
        Ok(())
    }

    /// Returns the existing consumer that gets the key of a row.
    fn find_consumer(&mut self, row: &ImportRow) -> Result<Name, String> {
        if !row.groups.is_empty() || !row.labels.is_empty() {
            return Err("groups and labels have no effect with keys_only".to_owned());
        }
        let text = row.consumer.as_str();
        match self.config.consumers.get_key_value(text) {
            Some((name, _)) if self.visibility.includes(text) => Ok(name.clone()),
            _ => {
                self.error_code = Some("not_found");
                Err(describe_missing(Kind::Consumer, text))
            }
        }
    }

    /// Returns the name for an id. No other consumer may have that name.
    fn choose_name(&self, id: &str) -> Result<Name, String> {
        let Some(name) = name_for(id) else {
            let message = "the id must have a letter from a to z or a digit, and at most 253 \
                           characters";
            return Err(message.to_owned());
        };

        let owner = self.visibility.owner();
        let actual = self.config.owner(name.as_str());
        if actual != owner {
            return Err(match (owner.team(), actual.team()) {
                (Some(team), _) => {
                    format!("team {team} owns only the names that begin with `{team}.`")
                }
                (None, Some(team)) => {
                    format!("the name belongs to team {team}: import its rows with `--team {team}`")
                }
                (None, None) => format!("the name belongs to {actual}"),
            });
        }

        let Some((holder, existing)) = self.config.consumer(owner, name.as_str()) else {
            return Ok(name);
        };
        if *holder != name {
            return Err(format!("the name is an alias of the consumer {holder}"));
        }
        let label = existing.labels.get(ID_LABEL);
        let existing_id = label.map_or(name.as_str(), |label| &**label);
        if existing_id != id {
            return Err(format!(
                "the consumer {name} exists, and has another id: {existing_id:?}. If it is the \
                 same customer, give it the label `{ID_LABEL}` with the id of this row"
            ));
        }
        Ok(name)
    }

    /// Returns the groups of a row. `Gold` finds the group `gold`.
    fn find_groups(&self, row: &ImportRow) -> Result<Vec<Name>, String> {
        let find = |text: &str| self.config.group(self.visibility.owner(), text);
        let mut groups: Vec<Name> = Vec::new();
        for text in &row.groups {
            let group = find(text).or_else(|| find(name_for(text)?.as_str()));
            let group = group.ok_or_else(|| describe_missing(Kind::Group, text))?;
            if !groups.contains(group) {
                groups.push(group.clone());
            }
        }
        Ok(groups)
    }

    /// Checks the key of a row, and counts it.
    fn read_key(&mut self, row: &'a ImportRow, consumer: &Name) -> Result<KeyStatus, String> {
        let Some(credential) = row.key.as_deref() else {
            return Ok(KeyStatus::Settled);
        };
        let ttl_s = self.check_key(row, credential)?;

        if let Some(first) = self.first_rows.get(credential) {
            if first.consumer != row.consumer {
                let line = first.line;
                return Err(format!("line {line} gives this key to another consumer"));
            }
            return Ok(KeyStatus::Settled);
        }

        let fingerprint = fingerprint(self.secrets, credential);
        let is_remembered = self.remembered.contains(&fingerprint);
        let status = match keys::find_stored(self.config, self.secrets, credential) {
            Some(stored) if stored.consumer == *consumer => {
                self.existing_keys += 1;
                KeyStatus::Settled
            }
            Some(stored) => {
                self.error_code = Some("conflict");
                return Err(format!(
                    "this key already exists: {}, of the consumer {}",
                    stored.id(),
                    stored.consumer
                ));
            }
            None if is_remembered && !self.request.restore => {
                self.revoked_lines.push(row.line);
                return Ok(KeyStatus::Revoked);
            }
            None => {
                let label = row.key_label.clone();
                let key = keys::new_key(self.secrets, credential, consumer.clone(), label, ttl_s);
                KeyStatus::New(Box::new(Key {
                    origin: (self.has_level_4 || self.remembers).then_some(KeyOrigin::Imported),
                    ..key
                }))
            }
        };

        self.first_rows.insert(credential, row);
        // This includes a key that the consumer has got in another way.
        if self.remembers && !is_remembered {
            self.fingerprints.push(fingerprint);
        }
        Ok(status)
    }

    /// Checks the key of a row by itself. Returns its lifetime in seconds.
    fn check_key(&self, row: &ImportRow, credential: &str) -> Result<Option<u64>, String> {
        key::import::check(credential, row.verbatim).map_err(|error| match error {
            ImportError::Unusable => format!("the key {error}"),
            _ => format!("the key {error}. If this really is the key, add --verbatim"),
        })?;

        let is_id = !self.request.keys_only && row.consumer == credential;
        if is_id || row.labels.values().any(|label| label == credential) {
            return Err("the key is also the id or a label, which every viewer can read".into());
        }
        let bytes_max = keys::LABEL_BYTES_MAX;
        if row.key_label.len() > bytes_max {
            return Err(format!(
                "the label of a key may have at most {bytes_max} bytes"
            ));
        }
        let ttl_s = row.ttl.as_deref().map(keys::parse_ttl_s).transpose();
        ttl_s.map_err(|_| "ttl must be a duration from 1s to 3650d".to_owned())
    }

    fn finish(self, errors: Vec<Violation>) -> Plan {
        let mut result = ImportResult {
            revision: self.config.revision,
            existing_keys: self.existing_keys,
            revoked_keys: self.revoked_lines.len(),
            ..ImportResult::default()
        };
        let mut ops = Vec::new();
        let mut lines = HashMap::new();
        let mut new_keys: Vec<Key> = Vec::new();
        let mut differing_lines = Vec::new();
        let mut with_additional_keys = Vec::new();
        for (name, customer) in self.customers {
            if let Some(existing) = self.config.consumers.get(&name) {
                result.existing_consumers += 1;
                if customer.differs_from(&existing.spec) {
                    differing_lines.push(customer.first_line);
                }
                let has_keys = self.config.keys.of_consumer(&name).next().is_some();
                if has_keys && !customer.new_keys.is_empty() {
                    with_additional_keys.push(name);
                }
            } else if customer.is_wanted {
                result.new_consumers += 1;
                let path = format!("{}.{name}", Kind::Consumer.plural());
                lines.insert(path, customer.first_line);
                ops.push(Op::Put {
                    kind: Kind::Consumer,
                    name,
                    doc: document::canonical(&json!(customer.consumer)),
                });
            }
            new_keys.extend(customer.new_keys);
        }

        // Nodes apply the keys faster if both their ids and their consumers are in order.
        let mut ids: Vec<Name> = new_keys.iter().map(|_| keys::new_id()).collect();
        ids.sort_unstable();
        for (id, key) in ids.iter().zip(&new_keys) {
            ops.push(keys::put_op(id, key));
        }
        result.new_keys = new_keys.len();

        let mut expect = Vec::new();
        let parts = self.fingerprints.chunks(KeyImport::KEYS_MAX);
        for (part, name) in parts.zip(free_record_names(self.config)) {
            expect.push(Expect {
                kind: Kind::KeyImport,
                name: name.clone(),
                changed: None,
            });
            ops.push(Op::Put {
                kind: Kind::KeyImport,
                name,
                doc: document::canonical(&json!(KeyImport::new(part))),
            });
        }

        differing_lines.sort_unstable();
        result.warnings = describe_ignored(&self.revoked_lines, &differing_lines);
        result
            .warnings
            .extend(describe_additional_keys(&with_additional_keys));
        Plan {
            ops,
            expect,
            lines: Lines(lines),
            errors,
            error_code: self.error_code,
            key_holder: new_keys.first().map(|key| key.consumer.clone()),
            result,
        }
    }
}

impl Customer<'_> {
    /// Adds the cells of a row. They must be empty, or agree with the earlier rows.
    fn merge(&mut self, id: &str, groups: Vec<Name>, labels: Labels) -> Result<(), String> {
        let line = self.first_line;
        if id != self.id {
            return Err(format!(
                "the id differs from the id in line {line}, but both would get one name"
            ));
        }

        if self.consumer.groups.is_empty() {
            self.consumer.groups = groups;
        } else if !groups.is_empty() && groups != self.consumer.groups {
            return Err(format!(
                "the groups differ from those in an earlier row of the consumer in line {line}"
            ));
        }

        for (name, value) in labels {
            let known = self.consumer.labels.get(&name);
            if known.is_some_and(|known| *known != value) {
                return Err(format!(
                    "the label {name} differs from that in an earlier row of the consumer in line \
                     {line}"
                ));
            }
            self.consumer.labels.insert(name, value);
        }
        Ok(())
    }

    /// True if the rows have groups or labels that an existing consumer does not have.
    fn differs_from(&self, existing: &Consumer) -> bool {
        let Consumer { groups, labels, .. } = &self.consumer;
        let has_other_groups = !groups.is_empty() && *groups != existing.groups;
        has_other_groups
            || labels
                .iter()
                .any(|(name, value)| existing.labels.get(name) != Some(value))
    }
}

/// Returns the name for an id: in lower case, and with a hyphen for each run of other characters.
fn name_for(id: &str) -> Option<Name> {
    let is_allowed =
        |character: char| character.is_ascii_alphanumeric() || "-_.".contains(character);
    let lower = id.to_ascii_lowercase();
    let parts = lower.split(|character: char| !is_allowed(character));
    let parts: Vec<&str> = parts.filter(|part| !part.is_empty()).collect();
    Name::new(parts.join("-").trim_matches(['-', '_', '.'])).ok()
}

/// Returns the labels of a row that are not empty, and its id if that differs from the name.
fn read_labels(row: &ImportRow, consumer: &Name) -> Result<Labels, String> {
    let mut labels = Labels::new();
    for (name, value) in &row.labels {
        if name.as_str() == ID_LABEL && *value != row.consumer {
            return Err(format!(
                "the label `{ID_LABEL}` is for the id of the consumer: rename the column"
            ));
        }
        if !value.is_empty() {
            labels.insert(name.clone(), value.as_str().into());
        }
    }

    if row.consumer != consumer.as_str() {
        let name = Name::new(ID_LABEL).expect("the label is a valid name");
        labels.insert(name, row.consumer.as_str().into());
    }
    Ok(labels)
}

fn describe_missing(kind: Kind, text: &str) -> String {
    let may_be_key = key::import::is_generated(text) || key::import::check(text, false).is_ok();
    match name_for(text) {
        Some(name) if !may_be_key => format!("there is no {kind} {name}"),
        _ => format!("there is no such {kind}"),
    }
}

/// Returns the warnings about the rows with revoked keys, and about existing consumers that differ.
fn describe_ignored(revoked_lines: &[usize], differing_lines: &[usize]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (lines, text) in [
        (
            revoked_lines,
            "keys that were revoked after an earlier import are left out",
        ),
        (
            differing_lines,
            "existing consumers keep their own groups and labels",
        ),
    ] {
        if !lines.is_empty() {
            let lines = list_first(lines, LINES_SHOWN_MAX);
            warnings.push(format!("{text}: line {lines}"));
        }
    }
    warnings
}

/// Returns the warning about consumers that have keys and get more. The user may expect a rotation.
fn describe_additional_keys(consumers: &[Name]) -> Option<String> {
    let first = consumers.first()?;
    let subject = match consumers.len() {
        1 => "1 existing consumer gets".to_owned(),
        count => format!("{count} existing consumers get"),
    };
    let names = list_first(consumers, LINES_SHOWN_MAX);
    Some(format!(
        "{subject} an additional key: {names}. The other keys still work. To list them, run \
         `gwctl key list --consumer {first}`"
    ))
}

/// Returns the fingerprint of a key. It uses the only pepper that no rotation replaces.
fn fingerprint(secrets: &Secrets, credential: &str) -> Fingerprint {
    // No key has a space, so this is never the digest of a key.
    let digest = tokens::key_digest(&secrets.rate_pepper, &format!("imported {credential}"));
    std::array::from_fn(|index| digest[index])
}

/// Returns the unused numbers for [`KeyImport`]s. Concurrent imports choose the same first one.
fn free_record_names(config: &Config) -> impl Iterator<Item = Name> {
    (1_u64..)
        .filter_map(|number| Name::new(&number.to_string()).ok())
        .filter(move |name| config.get(Kind::KeyImport, name).is_none())
}
