//! Collects the results of an import: the Phalanx document, the findings for the user, and a shell
//! script that stores the credentials, which a document can't contain.

mod address_lists;
mod certificates;
mod client_host;
mod cors;
mod forwarding;
mod invalid;
mod policies;
mod ports;
mod route;
mod skipped;
mod users;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
};

use model::{
    Change, Config, Kind, Name, Op, Revision, address_list::NETWORKS_FILE, check, document,
    policy::NoPolicyTypes, tcp_route,
};
use serde_json::{Map, Value, json};

use self::{forwarding::PathMode, policies::PolicySchemas};
pub(crate) use self::{forwarding::Source, policies::check_policy};
use crate::{
    Imported, Options, SourcePosition,
    consumers::write_keys,
    field::put,
    report::{Effect, Finding, Leftover, Report},
    rule::Rule,
    text,
};

/// The kinds of objects in their order in the document. Certificates are only in the script.
const KINDS: [Kind; 8] = [
    Kind::Upstream,
    Kind::Site,
    Kind::AddressList,
    Kind::Policy,
    Kind::Group,
    Kind::Consumer,
    Kind::Route,
    Kind::TcpRoute,
];

/// The types of policies that restrict no access.
const HARMLESS_POLICIES: [&str; 6] = [
    "cors",
    "compress",
    "error-pages",
    "request-id",
    "grpc-web",
    "transform",
];

/// An object with the comment above it.
#[derive(Debug)]
struct Object {
    value: Value,
    /// The first line is usually the object's source position, as `file:line`.
    comments: Vec<String>,
    /// The violation for which the document has the object only as a comment.
    rejection: Option<String>,
}

impl Object {
    fn new(value: Value, comments: Vec<String>) -> Self {
        Self {
            value,
            comments,
            rejection: None,
        }
    }

    /// Parses the source position in the first comment.
    fn position(&self) -> Option<SourcePosition> {
        let (file, line) = self.comments.first()?.rsplit_once(':')?;
        Some(SourcePosition {
            file: file.into(),
            line: line.parse().ok()?,
        })
    }
}

/// The document that is being built.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// The first line of the old config, for findings about all of it.
    start: SourcePosition,
    pub(crate) options: Options,
    objects: BTreeMap<(Kind, String), Object>,
    /// The names of the added objects, by kind and by the hash of a value that they have or had.
    names_by_value: HashMap<(Kind, u64), BTreeSet<String>>,
    /// The last suffix for each preferred name. All lower ones are taken.
    suffixes: HashMap<(Kind, String), usize>,
    /// The rule of each route, so that the route can still be closed.
    rules: BTreeMap<String, (Rule, PathMode)>,
    /// Maps the old names of groups and consumers to their new names.
    names: BTreeMap<(Kind, String), String>,
    pub(crate) findings: Report,
    /// The number of routes in the old config.
    routes: usize,
    /// The number of those routes that are closed or left out.
    closed: usize,
    /// The text of each address list, by its name.
    lists: BTreeMap<String, String>,
    /// The lines of the credentials script.
    script: Vec<String>,
    /// The consumer of each API key or password. The script stores them with one command.
    pub(crate) keys: BTreeMap<String, String>,
    certificates: Vec<certificates::Certificate>,
    /// The index in `certificates` by the flags for the files, or else by the ordered hosts.
    certificate_indexes: HashMap<Vec<String>, usize>,
    /// True if all certificates get the minimum version TLS 1.3.
    pub(crate) requires_tls13: bool,
    sites: Vec<ports::Site>,
    /// Objects that the document refers to, but does not define.
    outside: BTreeSet<(Kind, String)>,
}

impl Output {
    /// Begins the document for a file.
    pub(crate) fn new(file: &str, options: &Options) -> Self {
        let start = SourcePosition {
            file: file.into(),
            line: 1,
        };
        Self {
            start,
            options: options.clone(),
            ..Self::default()
        }
    }

    /// Returns a name that no object of this kind has yet.
    fn unique_name(&mut self, kind: Kind, preferred_name: &str) -> String {
        let name = match text::name(preferred_name) {
            name if name.is_empty() => kind.singular().replace('_', "-"),
            name => name,
        };

        let key = (kind, name.clone());
        let mut number = self.suffixes.get(&key).copied().unwrap_or(2);
        let mut candidate = name.clone();
        while self.get(kind, &candidate).is_some() || self.refers_to(kind, &candidate) {
            candidate = format!("{name}-{number}");
            self.suffixes.insert(key.clone(), number);
            number += 1;
        }
        candidate
    }

    /// Adds an object and returns its name. A name that is taken gets a numeric suffix.
    pub(crate) fn add(
        &mut self,
        kind: Kind,
        preferred_name: &str,
        value: Value,
        comments: Vec<String>,
    ) -> String {
        let name = self.unique_name(kind, preferred_name);
        self.objects
            .insert((kind, name.clone()), Object::new(value, comments));
        self.index_value(kind, &name);
        name
    }

    /// Lets [`Self::share`] find an object by its current value.
    fn index_value(&mut self, kind: Kind, name: &str) {
        if let Some(hash) = self.get(kind, name).map(hash_value) {
            let names = self.names_by_value.entry((kind, hash)).or_default();
            names.insert(name.to_owned());
        }
    }

    /// Adds a TCP route, and counts it. An earlier route keeps its connections. A route with too
    /// many hosts becomes several.
    pub(crate) fn add_tcp_route(
        &mut self,
        preferred_name: &str,
        value: Value,
        position: &SourcePosition,
    ) {
        let overlaps = |earlier: &Value, field: &str| match value[field].as_array() {
            Some(own) => earlier[field]
                .as_array()
                .is_some_and(|other| own.iter().any(|entry| other.contains(entry))),
            None => earlier[field].is_null(),
        };
        let is_taken = self.objects.iter().any(|((kind, _), earlier)| {
            *kind == Kind::TcpRoute
                && overlaps(&earlier.value, "listeners")
                && overlaps(&earlier.value, "hosts")
        });
        if is_taken {
            let text = "an older route has the same listener and host";
            return self.skip(position, preferred_name, text);
        }

        let hosts = value["hosts"].as_array().map_or(&[][..], Vec::as_slice);
        for hosts in divide(hosts, tcp_route::HOSTS_MAX) {
            let mut route = value.clone();
            put(&mut route, "hosts", hosts);
            self.routes += 1;
            self.add(
                Kind::TcpRoute,
                preferred_name,
                route,
                vec![position.to_string()],
            );
        }
    }

    /// Reports something about all routes that are made from a rule.
    pub(crate) fn report(
        &mut self,
        effect: Effect,
        position: &SourcePosition,
        text: &str,
        rule: &Rule,
    ) {
        self.findings
            .add_rule(effect, position, text, rule.origin());
    }

    /// Reports something that works differently than in the old gateway.
    pub(crate) fn report_change(&mut self, position: &SourcePosition, text: impl Into<String>) {
        self.findings.add(Effect::Changed, position, text);
    }

    /// Reports something that the user must do before clients can use the routes.
    pub(crate) fn report_step(&mut self, position: &SourcePosition, text: impl Into<String>) {
        self.findings.add(Effect::Step, position, text);
    }

    /// Adds a policy to a rule. Rules with equal policies share one: see [`Output::share`].
    pub(crate) fn attach(
        &mut self,
        rule: &mut Rule,
        preferred_name: &str,
        policy: Value,
        position: &SourcePosition,
    ) {
        let name = self.share(Kind::Policy, preferred_name, policy, position);
        rule.treatment.policies.push(name);
    }

    /// Adds an object, or reuses an equal one with the same base name. Returns the name of the
    /// object.
    pub(crate) fn share(
        &mut self,
        kind: Kind,
        preferred_name: &str,
        value: Value,
        position: &SourcePosition,
    ) -> String {
        let base_name = text::name(preferred_name);
        if let Some(names) = self.names_by_value.get(&(kind, hash_value(&value))) {
            let similar = names.range(base_name.clone()..);
            for name in similar.take_while(|name| name.starts_with(&base_name)) {
                if self.get(kind, name) == Some(&value) {
                    return name.clone();
                }
            }
        }
        self.add(kind, preferred_name, value, vec![position.to_string()])
    }

    /// Adds an empty group or consumer unless it exists. Returns its name. `Admin` and `admin` get
    /// different names, so that neither gains the rights of the other.
    pub(crate) fn ensure(&mut self, kind: Kind, old_name: &str) -> String {
        let key = (kind, old_name.to_owned());
        if let Some(name) = self.names.get(&key) {
            return name.clone();
        }
        let name = self.add(kind, old_name, json!({}), Vec::new());
        self.names.insert(key, name.clone());
        name
    }

    /// Changes an object.
    pub(crate) fn edit(&mut self, kind: Kind, name: &str, edit: impl FnOnce(&mut Value)) {
        if let Some(object) = self.objects.get_mut(&(kind, name.to_owned())) {
            edit(&mut object.value);
            self.index_value(kind, name);
        }
    }

    /// Returns an object.
    pub(crate) fn get(&self, kind: Kind, name: &str) -> Option<&Value> {
        self.objects
            .get(&(kind, name.to_owned()))
            .map(|object| &object.value)
    }

    /// True if the document has a policy with this name and type.
    pub(crate) fn has_policy(&self, name: &str, policy_type: &str) -> bool {
        self.get(Kind::Policy, name)
            .is_some_and(|policy| policy["type"] == policy_type)
    }

    /// True if `rule` lacks an access check that `baseline` has.
    pub(crate) fn is_weaker(&self, rule: &Rule, baseline: &Rule) -> bool {
        if rule.refuses_all() {
            return false;
        }
        if baseline.refuses_all() {
            return true;
        }
        baseline
            .treatment
            .policies
            .iter()
            .any(|name| self.restricts_access(name) && !rule.treatment.policies.contains(name))
    }

    /// True if the policy with this name can restrict access.
    fn restricts_access(&self, policy: &str) -> bool {
        !HARMLESS_POLICIES
            .iter()
            .any(|kind| self.has_policy(policy, kind))
    }

    /// Records a reference to an object outside the document.
    pub(crate) fn refer(&mut self, kind: Kind, name: &str) {
        self.outside.insert((kind, name.to_owned()));
    }

    /// True if the document already refers to this outside object.
    pub(crate) fn refers_to(&self, kind: Kind, name: &str) -> bool {
        self.outside.contains(&(kind, name.to_owned()))
    }

    /// Adds a command to the script that stores credentials. `input` is its standard input.
    pub(crate) fn add_credential(&mut self, command: &str, input: &str) {
        // A quoted heredoc prevents expansion. Pick a delimiter that does not occur in the input.
        let delimiter = (0..)
            .map(|number| format!("END{number}"))
            .find(|delimiter| !input.contains(delimiter.as_str()));
        let delimiter = delimiter.unwrap_or_default();
        self.script.push(format!(
            "{command} <<'{delimiter}'\n{}\n{delimiter}",
            input.trim_end_matches('\n')
        ));
    }

    /// True if the import has neither produced nor reported anything.
    pub(crate) fn is_empty(&self) -> bool {
        self.routes == 0 && self.certificates.is_empty() && self.findings.is_empty()
    }

    /// Completes the document and checks it. `leftovers` has the unread keys of all input files.
    pub(crate) fn finish(mut self, leftovers: &[Leftover]) -> Imported {
        self.report_leftovers(leftovers);
        self.write_certificates();
        self.confirm_client_hosts();
        self.move_networks_to_lists();
        self.disable_invalid_objects();
        self.report_ports();
        self.report_credentials();
        self.add_keys_to_script();

        let findings = std::mem::take(&mut self.findings).into_sorted();
        let files = std::mem::take(&mut self.lists)
            .into_iter()
            .map(|(name, text)| (address_lists::file_name(&name), text));
        Imported {
            document: self.write_document(&findings),
            value: self.to_json(),
            files: files.collect(),
            routes: self.routes,
            closed: self.closed,
            findings,
            credentials: self.write_script(),
        }
    }

    /// Tells the user to run the credentials script, if it has any commands.
    fn report_credentials(&mut self) {
        let commands = self
            .script
            .iter()
            .filter(|command| command.starts_with("gwctl "));
        let count = commands.count() + self.keys.len();
        if count > 0 {
            let step = match &self.options.credentials_file {
                Some(file) => format!("run `sh {}`", text::shell(file)),
                None => "write them to a script with `--credentials FILE`, and run it".to_owned(),
            };
            let text = format!(
                "keys and certificates ({count}) are not part of the document: {step} after \
                 `gwctl apply`"
            );
            self.findings.add(Effect::Step, &self.start, text);
        }
    }

    /// Adds the command that stores all keys. They were checked by the rules of their gateway.
    fn add_keys_to_script(&mut self) {
        if !self.keys.is_empty() {
            let table = write_keys(&self.keys);
            self.add_credential("gwctl consumer import - --keys-only --verbatim", &table);
        }
    }

    fn write_document(&self, findings: &[Finding]) -> String {
        let mut document = String::new();
        let title = format!(
            "Imported from {}. To see the changes: gwctl plan -f FILE",
            self.start.file
        );
        write_comment("", &title, &mut document);
        for finding in findings {
            // A closed route has its reasons in its own comment.
            if finding.effect != Effect::Closed {
                write_comment("", &format!("- {finding:#}"), &mut document);
            }
        }

        document.push_str("version: 1\n");
        for kind in KINDS {
            let objects = self
                .objects
                .iter()
                .filter(|((object_kind, _), object)| *object_kind == kind && object.is_valid());
            for (index, ((_, name), object)) in objects.enumerate() {
                if index == 0 {
                    document.push_str(&format!("\n{}:\n", kind.plural()));
                }
                write_object(name, object, &mut document);
            }
        }
        for ((kind, name), object) in &self.objects {
            if let Some(reason) = &object.rejection {
                write_rejected(*kind, name, &object.value, reason, &mut document);
            }
        }
        document
    }

    fn write_script(&self) -> String {
        if self.script.is_empty() {
            return String::new();
        }
        format!(
            "#!/bin/sh\n# Stores keys and certificates. Run this after `gwctl apply`.\n\
             set -eu\n{}\n",
            self.script.join("\n")
        )
    }

    /// Returns the document without comments.
    fn to_json(&self) -> Value {
        let mut root = Map::from_iter([("version".to_owned(), json!(1))]);
        for ((kind, name), object) in &self.objects {
            if KINDS.contains(kind) && object.is_valid() {
                let section = root.entry(kind.plural()).or_insert_with(|| json!({}));
                section[name.as_str()] = object.value.clone();
            }
        }
        Value::Object(root)
    }

    /// Returns the violations that `gwnode check` would report.
    fn violations(&self) -> Vec<model::Violation> {
        let mut value = self.to_json();
        let mut config = self.placeholder_config();
        for kind in [Kind::Site, Kind::AddressList] {
            assume_uploads(kind, &mut value, &mut config);
        }
        let (document, mut violations) =
            document::Document::read_leniently(&value.to_string(), &config, &NoPolicyTypes);
        let change = document.change(&config);
        violations.extend(check::check(&config, &change, &PolicySchemas));
        for (name, policy) in value["policies"].as_object().into_iter().flatten() {
            violations.extend(check_policy(&format!("policies.{name}"), policy));
        }
        violations
    }

    /// Returns a config with a placeholder for each outside object, so that references to these
    /// objects pass the checks.
    fn placeholder_config(&self) -> Config {
        let mut config = Config::default();
        let outside = self.outside.iter().filter_map(|(kind, name)| {
            let doc = match kind {
                Kind::Upstream => json!({"targets": [{"address": "outside:80"}]}),
                Kind::Policy => json!({"type": "api-key"}),
                _ => json!({"value": "outside"}),
            };
            Some(Op::Put {
                kind: *kind,
                name: Name::new(name).ok()?,
                doc: document::canonical(&doc),
            })
        });
        config.apply(&Change {
            base: Revision::default(),
            ops: outside.collect(),
        });
        config
    }
}

fn hash_value(value: &Value) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

/// Divides a list among objects that may each have `length_max` items. An empty list still needs
/// one object.
fn divide<T>(items: &[T], length_max: usize) -> Vec<&[T]> {
    if items.is_empty() {
        return vec![items];
    }
    items.chunks(length_max).collect()
}

/// Replaces `from` of each object of this kind with the digest of a placeholder, as `gwctl apply`
/// does with the real files. An import reads no folder, because it may run on another machine.
fn assume_uploads(kind: Kind, document: &mut Value, config: &mut Config) {
    let objects = document
        .get_mut(kind.plural())
        .and_then(Value::as_object_mut);
    for (name, object) in objects.into_iter().flatten() {
        let Ok(name) = Name::new(name) else {
            continue;
        };
        let holder = config.holder_of(&name);
        let file = if kind == Kind::Site {
            let page = object["fallback"].as_str().unwrap_or("/index.html");
            (page.trim_start_matches('/'), b"page".as_slice())
        } else {
            (NETWORKS_FILE, b"192.0.2.0/24\n".as_slice())
        };
        if let Ok(digest) = config.contents.assume_files(&holder, [file])
            && let Some(fields) = object.as_object_mut()
        {
            fields.remove("from");
            fields.insert("digest".to_owned(), json!(digest));
        }
    }
}

/// Writes a YAML comment. It may quote the old config, so it must not inject new lines.
fn write_comment(indent: &str, comment: &str, document: &mut String) {
    // Besides control characters: Unicode's line separators, and two code points that YAML forbids.
    let is_unsafe = |char: char| {
        char.is_control() || matches!(char, '\u{2028}' | '\u{2029}' | '\u{fffe}' | '\u{ffff}')
    };
    document.push_str(format!("{indent}# {}", comment.replace(is_unsafe, " ")).trim_end());
    document.push('\n');
}

/// Writes an invalid object as a comment, for the user to correct.
fn write_rejected(kind: Kind, name: &str, value: &Value, reason: &str, document: &mut String) {
    document.push('\n');
    write_comment("", &format!("Left out because of {reason}"), document);
    let text = yaml::to_string(&json!({kind.plural(): {name: value}})).unwrap_or_default();
    for line in text.lines() {
        write_comment("", line, document);
    }
}

/// Writes an object with its comment, indented by one level.
fn write_object(name: &str, object: &Object, document: &mut String) {
    for comment in &object.comments {
        write_comment("  ", comment, document);
    }
    let text = yaml::to_string(&json!({ name: object.value })).unwrap_or_default();
    for line in text.lines() {
        document.push_str(&format!("  {line}\n"));
    }
}
