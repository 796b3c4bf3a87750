//! `add` and `set`: create an object, or change some of its fields.

use std::{collections::BTreeSet, path::Path};

use clap::Args;
use model::{
    Kind, Name,
    api::{
        Apply, ApplyRequest, ListObjects, NoBody, Object, ObjectSpec, PutObject, Unprotected,
        WriteResult,
    },
};
use serde_json::{Value, json};

use super::{Spec, command_name, fetch_existing, fetch_latest, linearizable, parse_name};
use crate::{
    client::{Call, Client},
    command::{
        Confirm, Wait,
        schema::{Shape, guide},
        undo::ask_for_confirmation,
    },
    failure::{CONFLICT, Failure, REFUSED},
    global::Global,
    input::{self, Source, field},
    output,
};

/// The maximum number of attempts when concurrent changes conflict.
const ATTEMPTS_MAX: usize = 5;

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
    /// Do not ask if requests lose a protection.
    #[arg(short, long, help_heading = "Writing")]
    yes: bool,
    #[command(flatten, next_help_heading = "Writing")]
    wait: Wait,
    #[command(flatten, next_help_heading = "Writing")]
    confirm: Confirm,
}

/// Generic options that change any field by its path.
#[derive(Debug, Args)]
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
    fn change<S: Spec>(&self, spec: &mut Value) -> Result<(), Failure> {
        for text in &self.remove {
            match field::pair(text) {
                Ok((path, value)) => field::remove(spec, &S::path(path), Some(&value))?,
                Err(_) => field::remove(spec, &S::path(text), None)?,
            }
        }

        let mut paths = BTreeSet::new();
        for text in &self.set {
            let (path, value) = field::pair_or_file(text)?;
            if !paths.insert(path) {
                let hint = format!("for a list, use --add {path}=VALUE for each value");
                return Err(Failure::usage(format!("--set has the field {path} twice")).hint(hint));
            }
            field::set(spec, &S::path(path), value)?;
            Shape::for_object(S::KIND, spec).coerce("", spec);
        }

        for text in &self.add {
            let (path, value) = field::pair_or_file(text)?;
            field::add(spec, &S::path(path), value)?;
            Shape::for_object(S::KIND, spec).coerce("", spec);
        }
        Ok(())
    }

    /// True if the options say that this policy should no longer apply.
    fn disables(&self, policy: &Name) -> bool {
        let mut removed = self.remove.iter().filter_map(|text| text.split_once('='));
        removed.any(|(_, value)| value == policy.as_str())
            || self.set.iter().any(|text| text == "shadow=true")
    }

    /// Adds a hint if a field was refused because it has the name of a file instead of its content.
    fn suggest_file(&self, failure: Failure) -> Failure {
        let mut pairs = self
            .set
            .iter()
            .chain(&self.add)
            .filter_map(|text| text.split_once('='));
        let forgotten = pairs.find(|&(path, value)| {
            let is_one_word =
                !value.is_empty() && !value.starts_with('@') && !value.contains([' ', '\n']);
            let mut errors = failure.lines.iter().filter(|line| line.contains(path));
            is_one_word
                && errors.any(|line| line.contains("-----BEGIN") || Path::new(value).is_file())
        });
        match forgotten {
            Some((path, file)) => failure.hint(format!(
                "to read the value from a file, write {path}=@{file}"
            )),
            None => failure,
        }
    }
}

/// The state of an object before the change.
#[derive(Debug, Clone, Default)]
struct PreviousObject {
    spec: Option<Value>,
    /// The revision that last changed the object, if known.
    changed: Option<u64>,
    /// True if the fields are from a file that names another object.
    is_copy: bool,
}

impl From<Option<Object>> for PreviousObject {
    fn from(object: Option<Object>) -> Self {
        object.map_or_else(Self::default, |object| Self {
            changed: Some(object.changed.0),
            spec: Some(object.spec),
            is_copy: false,
        })
    }
}

/// A write request.
struct Write {
    call: Call<WriteResult>,
    /// The objects of the request, as a document.
    document: Value,
}

impl<S: Spec> Put<S> {
    /// Applies the change. With `add`, fails if the object exists.
    pub(super) async fn run(
        self,
        global: &Global,
        client: &Client,
        add: bool,
    ) -> Result<(), Failure> {
        let name = parse_name(&self.name)?;
        let name = name.as_str();
        let source = self.file.as_deref().map(Source::read).transpose()?;
        let file = source
            .as_ref()
            .map(|source| from_file(source, S::KIND, name))
            .transpose()?;
        if !add && file.as_ref().is_some_and(|file| file.is_copy) {
            // One of the two names is probably mistyped. Only `add` creates copies.
            fetch_existing(client, S::KIND, name).await?;
        }

        let with_upstream = self.spec.change_upstream(&mut json!({}))?;
        if with_upstream && self.if_match.is_some() {
            return Err(Failure::usage("--if-match can't be combined with --to")
                .hint("use --upstream NAME"));
        }

        // Don't retry a change that is pinned to a revision, or that has consumed standard input
        // (for example with `--chain -`).
        let is_repeatable = || {
            with_upstream
                || !add && self.if_match.is_none() && file.is_none() && !input::is_stdin_read()
        };
        let mut attempts = 1;
        loop {
            let Write { call, document } = match with_upstream {
                true => {
                    self.request_with_upstream(global, client, name, file.clone(), add)
                        .await?
                }
                false => {
                    self.request(global, client, name, file.clone(), add)
                        .await?
                }
            };
            // A new route without a policy, such as for `/health`, is usual in scripts.
            if !add && !Box::pin(self.is_accepted(global, client, &document)).await? {
                return output::write("Nothing was changed.\n");
            }
            match client.send(call).await {
                Err(failure)
                    if failure.is_collision() && is_repeatable() && attempts < ATTEMPTS_MAX =>
                {
                    attempts += 1
                }
                Err(failure) if failure.is_collision() && add && !with_upstream => {
                    return Err(already_exists(S::KIND, name));
                }
                Err(failure) => {
                    let mut failure = self.fields.suggest_file(failure);
                    let Some(source) = &source else {
                        let spec = &document[S::KIND.plural()][name];
                        return Err(guide::explain_errors(S::KIND, name, spec, failure));
                    };
                    source.locate_object_errors(
                        &format!("{}.{name}", S::KIND.plural()),
                        &mut failure.lines,
                    );
                    return Err(failure);
                }
                Ok(applied) => return self.confirm.report(global, &applied).await,
            }
        }
    }

    /// Asks the user if requests lose a protection that the options don't name. Returns false if
    /// the user declines.
    async fn is_accepted(
        &self,
        global: &Global,
        client: &Client,
        document: &Value,
    ) -> Result<bool, Failure> {
        let protects = matches!(S::KIND, Kind::Route | Kind::Policy | Kind::Requirement);
        // With --one-node-first, no other node may compile the change, as a dry run would.
        if self.yes || !protects || self.file.is_some() || self.confirm.one_node_first.is_some() {
            return Ok(true);
        }

        let request = ApplyRequest {
            document: document.to_string(),
            prune: false,
            dry_run: true,
        };
        let is_intended =
            |loss: &Unprotected| loss.policies.iter().all(|name| self.fields.disables(name));
        match client
            .send(Call::new(
                &Apply {},
                &request,
                &self.wait.parameters(global),
            ))
            .await
        {
            Ok(planned) if planned.unprotected.iter().all(is_intended) => Ok(true),
            Ok(planned) => ask_for_confirmation(global, &planned, "Remove this protection")
                .map_err(|failure| {
                    failure.hint(
                        "to keep the values of a list, use --add FIELD=VALUE, as in --add \
                         policies=NAME; otherwise add --yes",
                    )
                }),
            // The write itself reports an invalid object or an open change.
            Err(failure) if matches!(failure.exit, REFUSED | CONFLICT) => Ok(true),
            Err(failure) => Err(failure),
        }
    }

    /// Fetches the object. Options that change only a part need an existing object, so that a
    /// mistyped name creates nothing.
    async fn fetch(
        &self,
        client: &Client,
        name: &str,
        add: bool,
    ) -> Result<Option<Object>, Failure> {
        match add || self.file.is_some() || self.spec.is_whole() {
            true => fetch_latest(client, S::KIND, name).await,
            false => fetch_existing(client, S::KIND, name).await.map(Some),
        }
    }

    /// Returns the fields of the object after the change.
    fn changed(&self, name: &str, before: Option<&Value>) -> Result<Value, Failure> {
        let mut spec = before.cloned().unwrap_or_else(|| json!({}));
        self.spec.change(name, &mut spec)?;
        self.fields.change::<S>(&mut spec)?;
        if before.is_none() {
            S::check(&spec)?;
        }
        Ok(spec)
    }

    /// Returns the request that changes only this object. It fails if the object has been changed
    /// since it was fetched.
    async fn request(
        &self,
        global: &Global,
        client: &Client,
        name: &str,
        file: Option<PreviousObject>,
        add: bool,
    ) -> Result<Write, Failure> {
        let is_whole = file.is_some();
        let before = match file {
            Some(file) => file,
            None if add => PreviousObject::default(),
            None => self.fetch(client, name, add).await?.into(),
        };
        if !is_whole && let (Some(wanted), Some(changed)) = (self.if_match, before.changed) {
            check_unchanged_since(wanted, changed, S::KIND, name)?;
        }

        let spec = self.changed(name, before.spec.as_ref())?;
        let document = json!({"version": 1, S::KIND.plural(): {name: spec}});
        let put = PutObject {
            kind: S::KIND,
            name: parse_name(name)?,
        };
        let call = Call::new(
            &put,
            &ObjectSpec(spec),
            &self.confirm.parameters(&self.wait, global),
        );
        let call = match self.if_match.or(before.changed) {
            _ if add => call.if_missing(),
            None if !is_whole => call.if_missing(),
            revision => call.if_match(revision),
        };
        Ok(Write { call, document })
    }

    /// Returns the request that changes this object and the upstream of the same name together. It
    /// fails if the configuration has been changed since the objects were fetched.
    async fn request_with_upstream(
        &self,
        global: &Global,
        client: &Client,
        name: &str,
        file: Option<PreviousObject>,
        add: bool,
    ) -> Result<Write, Failure> {
        // Fetch the revision first. If it is still current when the document is applied, both
        // objects are unchanged.
        let list = ListObjects {
            limit: Some(1),
            ..ListObjects::new(S::KIND)
        };
        let base = client
            .send(Call::new(&list, &NoBody, &linearizable()))
            .await?
            .revision;
        let object = self.fetch(client, name, add).await?;
        let upstream = fetch_latest(client, Kind::Upstream, name).await?;
        for (kind, there) in [(S::KIND, &object), (Kind::Upstream, &upstream)] {
            if add && there.is_some() {
                return Err(already_exists(kind, name));
            }
        }
        if let (Some(wanted), Some(object)) = (file.as_ref().and_then(|file| file.changed), &object)
        {
            check_unchanged_since(wanted, object.changed.0, S::KIND, name)?;
        }

        let spec = self.changed(name, file.unwrap_or_else(|| object.into()).spec.as_ref())?;
        let mut pool = upstream.map_or_else(|| json!({}), |upstream| upstream.spec);
        self.spec.change_upstream(&mut pool)?;
        let document =
            json!({"version": 1, "upstreams": {name: pool}, S::KIND.plural(): {name: spec}});
        let request = ApplyRequest {
            document: document.to_string(),
            prune: false,
            dry_run: false,
        };
        let call = Call::new(
            &Apply {},
            &request,
            &self.confirm.parameters(&self.wait, global),
        );
        Ok(Write {
            call: call.if_match(Some(base.0)),
            document,
        })
    }
}

fn already_exists(kind: Kind, name: &str) -> Failure {
    Failure::conflict(format!("{} {name} already exists", command_name(kind))).hint(format!(
        "`gwctl {} set {name}` changes it",
        command_name(kind)
    ))
}

/// Fails if the object was last changed at another revision than `wanted`.
fn check_unchanged_since(wanted: u64, changed: u64, kind: Kind, name: &str) -> Result<(), Failure> {
    if wanted == changed {
        return Ok(());
    }
    let text = format!(
        "{} {name} was last changed at revision {changed}, not {wanted}",
        command_name(kind)
    );
    Err(Failure::conflict(text).hint("fetch the object again and repeat your change"))
}

/// Reads an object from a file. The file contains either only its fields, or the output of `get -o
/// yaml` or `get -o json`.
fn from_file(source: &Source, kind: Kind, name: &str) -> Result<PreviousObject, Failure> {
    let refused = |what: String| Failure::refused(format!("{}: {what}", source.name));
    let value = source.parse()?;
    if !["kind", "name", "spec"]
        .into_iter()
        .all(|field| value.get(field).is_some())
    {
        return Ok(PreviousObject {
            spec: Some(value),
            changed: None,
            is_copy: false,
        });
    }

    let object: Object =
        serde_json::from_value(value).map_err(|error| refused(error.to_string()))?;
    if object.kind != kind {
        let found = command_name(object.kind);
        let wanted = command_name(kind);
        return Err(refused(format!("this is a {found}, not a {wanted}")));
    }

    // A revision from the file only applies if the file describes the same object.
    let changed = (object.name.as_str() == name).then_some(object.changed.0);
    Ok(PreviousObject {
        spec: Some(object.spec),
        changed,
        is_copy: changed.is_none(),
    })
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
        let hint = |set: &str, line: &str| {
            let fields = Fields {
                set: vec![set.to_owned()],
                add: Vec::new(),
                remove: Vec::new(),
            };
            fields
                .suggest_file(Failure {
                    lines: vec![line.to_owned()],
                    ..Failure::refused("invalid")
                })
                .hint
        };
        let no_pem =
            "upstreams.u.tls.ca: contains no certificate (no line -----BEGIN CERTIFICATE-----)";
        assert!(
            hint("tls.ca=ca.pem", no_pem)
                .unwrap()
                .ends_with("write tls.ca=@ca.pem")
        );
        assert_eq!(hint("tls.ca=@ca.pem", no_pem), None);
        assert_eq!(hint("protocol=http2", no_pem), None);
    }
}
