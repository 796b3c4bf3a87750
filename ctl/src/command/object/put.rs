//! `add` and `set`: create an object, or change some of its fields.
//!
//! `set` applies the options to the stored object, and `add` to an empty one, unless `--file` gives
//! the object. Both write the result with a precondition. A concurrent change therefore causes a
//! retry or an error, and is never overwritten unnoticed.
//!
//! Start at [`Put::run`], which continues in [`Writer::write`].

use std::{collections::BTreeSet, path::Path};

use clap::Args;
use model::{
    Kind,
    api::{
        Apply, ApplyRequest, CommonParameters, ListObjects, NoBody, Object, ObjectSpec, PutObject,
        WriteResult,
    },
    pem_fields::PEM_FIELDS,
};
use serde_json::{Value, json};

use super::{Spec, fetch_existing, fetch_latest, fetch_team, linearizable};
use crate::{
    client::{Call, Client},
    command::write::{GuardOptions, WriteOptions},
    error::CommandError,
    global::Global,
    input::{self, Source, field, parse_name, shape::Shape},
    output::{command_name, guide},
};

/// The maximum number of attempts when concurrent changes conflict.
const ATTEMPTS_MAX: usize = 5;

/// The command that writes the object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// The object must not exist.
    Add,
    /// The object must exist, unless the options describe a whole object.
    Set,
}

/// The options of `add` and `set`.
#[derive(Debug, Args)]
pub(crate) struct Put<S: Spec> {
    /// Name of the object.
    name: String,
    #[command(flatten)]
    spec: S,
    #[command(flatten)]
    fields: Fields,
    /// Read the whole object from this file, or from standard input for `-`. Accepts YAML, JSON and
    /// the output of `get`.
    #[arg(short, long, value_name = "FILE", help_heading = "Writing")]
    file: Option<String>,
    /// Change the object only if this revision was the last to change it.
    #[arg(long, value_name = "REVISION", help_heading = "Writing")]
    if_match: Option<u64>,
    /// Has no effect: the end of a protection needs `--unprotect`.
    #[arg(short = 'y', long = "yes", hide = true)]
    _yes: bool,
    #[command(flatten, next_help_heading = "Writing")]
    write_options: WriteOptions,
    #[command(flatten, next_help_heading = "Writing")]
    guard_options: GuardOptions,
}

/// Generic options that change any field by its path.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Any field, by its path")]
struct Fields {
    /// Set a field, such as `timeout.request=5s` or `targets[0].weight=2`. The value is JSON, a
    /// YAML map or list, or text. `methods=GET,PUT` replaces a whole list. `tls.ca=@ca.pem`
    /// reads a file.
    #[arg(long, value_name = "FIELD=VALUE")]
    set: Vec<String>,
    /// Add a value to a list, such as `policies=keys`.
    #[arg(long, value_name = "FIELD=VALUE")]
    add: Vec<String>,
    /// Remove a field, such as `timeout`, or one value of a list, such as `policies=keys`.
    #[arg(long, value_name = "FIELD[=VALUE]")]
    remove: Vec<String>,
}

impl Fields {
    /// Applies `--remove`, `--set` and `--add`, in this order.
    fn change<S: Spec>(&self, spec: &mut Value) -> Result<(), CommandError> {
        for text in &self.remove {
            let (path, value) = match field::pair(text) {
                Ok((path, value)) => (path, Some(value)),
                // Without `=VALUE`, the whole field is removed.
                Err(_) => (text.as_str(), None),
            };
            field::remove(spec, &S::expand_path(path), value.as_ref())?;
        }

        let mut seen_paths = BTreeSet::new();
        for text in &self.set {
            let (path, value) = field::pair_or_file(text)?;
            if !seen_paths.insert(path) {
                let hint = format!("for a list, use --add {path}=VALUE for each value");
                return Err(
                    CommandError::usage(format!("--set has the field {path} twice")).hint(hint),
                );
            }
            field::set(spec, &S::expand_path(path), value)?;
            coerce_to_schema(S::KIND, spec);
        }

        for text in &self.add {
            let (path, value) = field::pair_or_file(text)?;
            field::add(spec, &S::expand_path(path), value)?;
            coerce_to_schema(S::KIND, spec);
        }
        Ok(())
    }

    /// Adds a hint if a field was refused because it has the name of a file instead of its content.
    fn suggest_file(&self, error: CommandError) -> CommandError {
        for option in self.set.iter().chain(&self.add) {
            let Some((field, value)) = option.split_once('=') else {
                continue;
            };
            let is_file_name = may_be_file_name(value)
                && error
                    .violation_paths()
                    .filter(|path| path.contains(field))
                    .any(|path| holds_pem(path) || Path::new(value).is_file());
            if is_file_name {
                let hint = format!("to read the value from a file, write {field}=@{value}");
                return error.hint(hint);
            }
        }
        error
    }
}

/// Converts the values in `spec` to the types that the schema expects.
fn coerce_to_schema(kind: Kind, spec: &mut Value) {
    // The object itself is not a field, so it has no field name.
    Shape::for_object(kind, spec).coerce("", spec);
}

/// True for a single word without the `@` that reads a file.
fn may_be_file_name(value: &str) -> bool {
    !value.is_empty() && !value.starts_with('@') && !value.contains([' ', '\n'])
}

/// True if the field with this path, such as `upstreams.shop.tls.ca`, holds PEM text.
fn holds_pem(path: &str) -> bool {
    PEM_FIELDS.iter().any(|field| {
        path.starts_with(field.kind.plural()) && path.ends_with(&format!(".{}", field.path))
    })
}

/// The object that `--file` describes.
struct ObjectFile {
    source: Source,
    spec: Value,
    origin: Origin,
}

/// Where the content of an [`ObjectFile`] comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The file has only the fields of an object.
    Unknown,
    /// `get` has printed the same object, which was last changed at this revision.
    SameObject { revision: u64 },
    /// `get` has printed an object with another name.
    OtherObject,
}

impl ObjectFile {
    /// Reads a file with the fields of an object, or with the output of `get` as YAML or JSON.
    fn read(path: &str, kind: Kind, name: &str) -> Result<Self, CommandError> {
        let source = Source::read(path)?;
        let value = source.parse()?;
        let is_output_of_get = ["kind", "name", "spec"]
            .into_iter()
            .all(|field| value.get(field).is_some());
        if !is_output_of_get {
            return Ok(Self {
                source,
                spec: value,
                origin: Origin::Unknown,
            });
        }

        let refused = |reason: String| CommandError::refused(format!("{}: {reason}", source.name));
        let object: Object =
            serde_json::from_value(value).map_err(|error| refused(error.to_string()))?;
        if object.kind != kind {
            let actual = command_name(object.kind);
            let expected = command_name(kind);
            return Err(refused(format!("this is a {actual}, not a {expected}")));
        }

        let origin = if object.name.as_str() == name {
            Origin::SameObject {
                revision: object.changed.0,
            }
        } else {
            Origin::OtherObject
        };
        Ok(Self {
            source,
            spec: object.spec,
            origin,
        })
    }

    /// Returns the revision that the stored object must still have.
    fn revision(&self) -> Option<u64> {
        match self.origin {
            Origin::SameObject { revision } => Some(revision),
            Origin::Unknown | Origin::OtherObject => None,
        }
    }
}

/// The condition under which the cluster accepts a write of one object.
enum Precondition {
    /// The object does not exist.
    Missing,
    /// This revision was the last to change the object. `None` accepts any state.
    Revision(Option<u64>),
}

/// A write request that is ready to send.
struct PreparedWrite {
    call: Call<WriteResult>,
    /// The objects of the request, as a config document for the dry run and for error messages.
    document: Value,
}

impl<S: Spec> Put<S> {
    /// Returns the command with only the options of the kind, and a message.
    pub(crate) fn new(name: String, spec: S, message: Option<String>) -> Self {
        let mut write_options = WriteOptions::default();
        write_options.message = message;
        Self {
            name,
            spec,
            fields: Fields::default(),
            file: None,
            if_match: None,
            _yes: false,
            write_options,
            guard_options: GuardOptions::default(),
        }
    }

    /// Writes the object, and prints the result.
    pub(super) async fn run(
        self,
        global: &Global,
        client: &Client,
        mode: Mode,
    ) -> Result<(), CommandError> {
        let name = parse_name(&self.name)?;
        let name = name.as_str();
        let file = match &self.file {
            Some(path) => Some(ObjectFile::read(path, S::KIND, name)?),
            None => None,
        };
        if mode == Mode::Set
            && let Some(file) = &file
            && file.origin == Origin::OtherObject
        {
            // Only `add` creates copies. If the object is missing, a name is probably mistyped.
            fetch_existing(client, S::KIND, name).await?;
        }

        // Apply the options to a scratch value, only to learn whether any concerns the upstream.
        let changes_upstream = self.spec.change_upstream(&json!({}), &mut json!({}))?;
        if changes_upstream && self.if_match.is_some() {
            return Err(
                CommandError::usage("--if-match can't be combined with --to")
                    .hint("use --upstream NAME"),
            );
        }

        let writer = Writer {
            options: &self,
            global,
            client,
            mode,
            name,
            file,
            changes_upstream,
        };
        writer.write().await
    }
}

/// One run of `add` or `set`, with the inputs that are the same for all attempts.
struct Writer<'a, S: Spec> {
    options: &'a Put<S>,
    global: &'a Global,
    client: &'a Client,
    mode: Mode,
    name: &'a str,
    file: Option<ObjectFile>,
    /// True if options such as `--to` also change the upstream with the name of the object.
    changes_upstream: bool,
}

impl<S: Spec> Writer<'_, S> {
    /// Builds the request, sends it, and reports the result. After a collision with a concurrent
    /// change, it starts again if that is safe.
    async fn write(&self) -> Result<(), CommandError> {
        let mut attempts = 1;
        loop {
            let PreparedWrite { call, document } = if self.changes_upstream {
                self.prepare_with_upstream().await?
            } else {
                self.prepare_object().await?
            };

            match self.client.send(call).await {
                Ok(applied) => {
                    let guard = &self.options.guard_options;
                    return guard.report(self.global, &applied).await;
                }
                Err(error) if attempts < ATTEMPTS_MAX && self.may_retry(&error) => {
                    attempts += 1;
                }
                Err(error) => return Err(self.explain(error, &document)),
            }
        }
    }

    /// Returns the request that changes only this object.
    async fn prepare_object(&self) -> Result<PreparedWrite, CommandError> {
        let (before, precondition) = self.load_base().await?;
        let spec = self.apply_options(before)?;

        let name = self.name;
        let document = json!({"version": 1, S::KIND.plural(): {name: spec}});
        let put = PutObject {
            kind: S::KIND,
            name: parse_name(name)?,
        };
        let call = Call::new(&put, &ObjectSpec(spec), &self.parameters());
        let call = match precondition {
            Precondition::Missing => call.if_missing(),
            Precondition::Revision(revision) => call.if_match(revision),
        };
        Ok(PreparedWrite { call, document })
    }

    /// Returns the fields to which the options apply, and the precondition for writing them.
    async fn load_base(&self) -> Result<(Option<Value>, Precondition), CommandError> {
        let if_match = self.options.if_match;
        if self.mode == Mode::Add {
            let spec = self.file.as_ref().map(|file| file.spec.clone());
            return Ok((spec, Precondition::Missing));
        }
        if let Some(file) = &self.file {
            let revision = if_match.or(file.revision());
            return Ok((Some(file.spec.clone()), Precondition::Revision(revision)));
        }

        match self.fetch().await? {
            Some(object) => {
                self.check_revision(&object, if_match)?;
                let revision = Some(object.changed.0);
                Ok((Some(object.spec), Precondition::Revision(revision)))
            }
            // The object is missing, so the node will report the failed precondition.
            None if if_match.is_some() => Ok((None, Precondition::Revision(if_match))),
            None => Ok((None, Precondition::Missing)),
        }
    }

    /// Returns the request that changes this object and the upstream of the same name together.
    async fn prepare_with_upstream(&self) -> Result<PreparedWrite, CommandError> {
        let name = self.name;

        // Fetch the revision first. If it is still current when the document is applied, both
        // objects are unchanged.
        let revision = self.fetch_config_revision().await?;
        let object = self.fetch().await?;
        let upstream = fetch_latest(self.client, Kind::Upstream, name).await?;

        if self.mode == Mode::Add && object.is_some() {
            return Err(already_exists(S::KIND, name));
        }
        if self.mode == Mode::Add && upstream.is_some() {
            return Err(already_exists(Kind::Upstream, name));
        }
        if let Some(file) = &self.file
            && let Some(object) = &object
        {
            self.check_revision(object, file.revision())?;
        }

        let before = match &self.file {
            Some(file) => Some(file.spec.clone()),
            None => object.map(|object| object.spec),
        };
        let spec = self.apply_options(before)?;
        let mut upstream = upstream.map_or(json!({}), |upstream| upstream.spec);
        self.options.spec.change_upstream(&spec, &mut upstream)?;

        let document =
            json!({"version": 1, "upstreams": {name: upstream}, S::KIND.plural(): {name: spec}});
        let request = ApplyRequest {
            document: document.to_string(),
            prune: false,
            keep: Vec::new(),
            dry_run: false,
            versions: Vec::new(),
        };
        let parameters = CommonParameters {
            team: fetch_team(self.global, self.client, name).await,
            ..self.parameters()
        };
        let call = Call::new(&Apply {}, &request, &parameters).if_match(Some(revision));
        Ok(PreparedWrite { call, document })
    }

    /// Fetches the revision of the whole config, which each page of a list has.
    async fn fetch_config_revision(&self) -> Result<u64, CommandError> {
        let list = ListObjects {
            limit: Some(1),
            ..ListObjects::new(S::KIND)
        };
        let call = Call::new(&list, &NoBody, &linearizable());
        let page = self.client.send(call).await?;
        Ok(page.revision.0)
    }

    /// Fetches the object. Options that change only a part need an existing object, so that a
    /// mistyped name creates nothing.
    async fn fetch(&self) -> Result<Option<Object>, CommandError> {
        let may_create =
            self.mode == Mode::Add || self.file.is_some() || self.options.spec.is_complete_object();
        if may_create {
            return fetch_latest(self.client, S::KIND, self.name).await;
        }
        let object = fetch_existing(self.client, S::KIND, self.name).await?;
        Ok(Some(object))
    }

    /// Fails if the object was last changed at another revision than `expected`.
    fn check_revision(&self, object: &Object, expected: Option<u64>) -> Result<(), CommandError> {
        let actual = object.changed.0;
        if let Some(expected) = expected
            && expected != actual
        {
            let text = format!(
                "{} {} was last changed at revision {actual}, not {expected}",
                command_name(S::KIND),
                self.name
            );
            return Err(
                CommandError::conflict(text).hint("fetch the object again and repeat your change")
            );
        }
        Ok(())
    }

    /// Returns the fields of the object after the change.
    fn apply_options(&self, before: Option<Value>) -> Result<Value, CommandError> {
        let is_new = before.is_none();
        let mut spec = before.unwrap_or_else(|| json!({}));
        self.options.spec.change(self.name, &mut spec)?;
        self.options.fields.change::<S>(&mut spec)?;
        if is_new {
            S::check(&spec)?;
        }
        Ok(spec)
    }

    fn parameters(&self) -> CommonParameters {
        let Put {
            guard_options,
            write_options,
            ..
        } = self.options;
        guard_options.parameters(write_options, self.global)
    }

    /// True if the write collided with a concurrent change, and the options can be applied again.
    fn may_retry(&self, error: &CommandError) -> bool {
        if !error.is_collision() {
            return false;
        }
        // The precondition covers the whole config, so an unrelated change may have collided.
        if self.changes_upstream {
            return true;
        }

        // With `--if-match` or `--file`, a retry would send the same precondition again.
        let is_pinned = self.options.if_match.is_some() || self.file.is_some();
        // A retry applies the options again, but standard input (`--chain -`) can be read only
        // once.
        self.mode == Mode::Set && !is_pinned && !input::is_stdin_read()
    }

    /// Relates the error of a write to the options or the file that the user has given.
    fn explain(&self, error: CommandError, document: &Value) -> CommandError {
        if error.is_collision() && self.mode == Mode::Add && !self.changes_upstream {
            return already_exists(S::KIND, self.name);
        }

        if error.is_unprotected() {
            return error;
        }

        let error = self.options.fields.suggest_file(error);
        if let Some(file) = &self.file {
            let path = format!("{}.{}", S::KIND.plural(), self.name);
            return error
                .format_violations(|violation| file.source.locate_object_error(&path, violation));
        }
        let spec = &document[S::KIND.plural()][self.name];
        guide::explain_errors(S::KIND, self.name, spec, error)
    }
}

fn already_exists(kind: Kind, name: &str) -> CommandError {
    let command = command_name(kind);
    CommandError::conflict(format!("{command} {name} already exists"))
        .hint(format!("`gwctl {command} set {name}` changes it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_takes_single_values_but_not_the_same_field_twice() {
        let change = |set: &[&str]| {
            let set = set.iter().map(|text| (*text).to_owned()).collect();
            let fields = Fields {
                set,
                add: vec!["audience=7".to_owned()],
                remove: Vec::new(),
            };
            let mut spec = json!({"type": "jwt"});
            fields
                .change::<crate::command::policy::PolicySpec>(&mut spec)
                .map(|()| spec)
        };
        assert_eq!(
            change(&["audience=a"]).unwrap()["audience"],
            json!(["a", "7"])
        );
        assert!(
            change(&["audience=a", "audience=b"])
                .unwrap_err()
                .hint
                .unwrap()
                .contains("--add audience=")
        );
    }

    #[test]
    fn an_added_name_becomes_an_object_only_in_a_list_of_objects() {
        use crate::command::{registry::RegistrySpec, route::RouteSpec};
        let add = |text: &str| Fields {
            set: Vec::new(),
            add: vec![text.to_owned()],
            remove: Vec::new(),
        };
        let mut route = json!({});
        let mut registry = json!({"type": "kubernetes"});
        add("upstreams=legacy")
            .change::<RouteSpec>(&mut route)
            .unwrap();
        assert_eq!(route["upstreams"], json!([{"upstream": "legacy"}]));

        add("gateway_api.uses.upstreams=legacy")
            .change::<RegistrySpec>(&mut registry)
            .unwrap();
        assert_eq!(
            registry["gateway_api"]["uses"]["upstreams"],
            json!(["legacy"])
        );
    }

    #[test]
    fn the_name_of_a_file_without_an_at_sign_gets_a_hint() {
        let hint = |set: &str, path: &str| {
            let fields = Fields {
                set: vec![set.to_owned()],
                add: Vec::new(),
                remove: Vec::new(),
            };
            let violations = vec![model::Violation::new(path, "contains no certificate")];
            let error = CommandError::refused("invalid").with_violations(violations);
            fields.suggest_file(error).hint
        };
        let no_pem = "upstreams.u.tls.ca";
        assert!(
            hint("tls.ca=ca.pem", no_pem)
                .unwrap()
                .ends_with("write tls.ca=@ca.pem")
        );
        assert_eq!(hint("tls.ca=@ca.pem", no_pem), None);
        assert_eq!(hint("protocol=http2", no_pem), None);
    }
}
