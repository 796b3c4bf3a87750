//! The commands `add`, `set`, `edit`, `get`, `list` and `delete`, which are the same for all kinds
//! of objects.
//!
//! Each kind implements [`Spec`], which translates its options to fields. [`Verbs::run`] dispatches
//! the commands: `add` and `set` continue in `put.rs`.

pub(crate) mod edit;
mod list;
mod put;

use std::{borrow::Cow, collections::BTreeSet};

use clap::{Args, Subcommand};
use model::{
    Kind, Name, NodeId,
    api::{
        self, CommonParameters, Consistency, DeleteObject, GetObject, ListObjects, NoBody,
        WriteResult,
    },
    owner::team_prefix,
};
use serde_json::Value;

use self::put::Mode;
pub(crate) use self::{list::check_fields, put::Put};
use crate::{
    client::{Call, Client},
    command::write::{GuardOptions, WriteOptions, report},
    error::{CommandError, NOT_FOUND},
    global::Global,
    input::{field, parse_name},
    output::{self, command_name, table::Table},
};

/// The command line options for a kind of object.
pub(crate) trait Spec: Args {
    /// The kind of the objects.
    const KIND: Kind;
    /// Examples for `add`, one per line.
    const ADD_EXAMPLES: &'static str;
    /// Examples for `set`, one per line.
    const SET_EXAMPLES: &'static str;
    /// The headings of the list, without the name of the object.
    const COLUMNS: &'static [&'static str];
    /// The columns that a narrow terminal hides first.
    const OPTIONAL_COLUMNS: &'static [&'static str] = &[];

    /// Applies the options to `spec`, keeping all other fields. `spec` is empty for a new object.
    fn change(&self, name: &str, spec: &mut Value) -> Result<(), CommandError>;

    /// Applies the target options to the upstream that is named after the object. Returns true if
    /// any such option was given. `spec` is the object with all options applied.
    fn change_upstream(&self, _spec: &Value, _upstream: &mut Value) -> Result<bool, CommandError> {
        Ok(false)
    }

    /// True if the options describe a whole object, so that `set` may create it.
    fn is_complete_object(&self) -> bool {
        false
    }

    /// Fails if a new object lacks a required field.
    fn check(_spec: &Value) -> Result<(), CommandError> {
        Ok(())
    }

    /// Expands abbreviations in the path of a field.
    fn expand_path(path: &str) -> String {
        path.to_owned()
    }

    /// Returns the cells for the columns of the list, without the name of the object.
    fn cells(spec: &Value) -> Vec<String>;
}

/// The help text for options of `set`.
const SET_HELP: &str = "\
An option that can be repeated replaces the whole list: `--host a --host b` leaves only these \
two hosts.
To change single values of a list, use `--add hosts=c` and `--remove hosts=a`.
Options of the form NAME=VALUE change only the entry NAME.";

/// Commands for a kind of object.
#[derive(Debug, Subcommand)]
pub(crate) enum Verbs<S: Spec> {
    /// Create an object. Fails if it already exists.
    #[command(before_help = S::ADD_EXAMPLES)]
    Add(Put<S>),
    /// Change the fields that the options name, and keep the others. The object must exist,
    /// unless it is given as a whole, as with --file.
    #[command(before_help = S::SET_EXAMPLES, after_help = SET_HELP)]
    Set(Put<S>),
    /// Open an object in your editor ($VISUAL or $EDITOR), and apply it when you save and close it.
    Edit {
        /// Name of the object.
        name: String,
        #[command(flatten)]
        write_options: WriteOptions,
        #[command(flatten)]
        guard_options: GuardOptions,
    },
    /// Show an object. `set -f` accepts what `-o yaml` and `-o json` print.
    Get {
        /// Name of the object.
        name: String,
    },
    /// List the objects of this kind.
    List(list::List),
    /// Delete an object.
    Delete {
        /// Name of the object.
        name: String,
        /// Delete the object only if this revision was the last to change it.
        #[arg(long, value_name = "REVISION")]
        if_match: Option<u64>,
        #[command(flatten)]
        write_options: WriteOptions,
        #[command(flatten)]
        guard_options: GuardOptions,
    },
}

impl<S: Spec> Verbs<S> {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        match self {
            Self::Add(put) => put.run(global, &client, Mode::Add).await,
            Self::Set(put) => put.run(global, &client, Mode::Set).await,
            Self::Edit {
                name,
                write_options,
                guard_options,
            } => {
                edit::run(
                    global,
                    &client,
                    S::KIND,
                    &name,
                    &write_options,
                    &guard_options,
                )
                .await
            }
            Self::Get { name } => show(global, &client, S::KIND, &name).await,
            Self::List(options) => options.run::<S>(global, &client).await,
            Self::Delete {
                name,
                if_match,
                write_options,
                guard_options,
            } => {
                let call = delete_request(
                    S::KIND,
                    &name,
                    &guard_options.parameters(&write_options, global),
                )?;
                let applied = client.send(call.if_match(if_match)).await?;
                guard_options.report(global, &applied).await
            }
        }
    }
}

/// Prints an object.
pub(crate) async fn show(
    global: &Global,
    client: &Client,
    kind: Kind,
    name: &str,
) -> Result<(), CommandError> {
    let get = GetObject {
        kind,
        name: parse_name(name)?,
    };
    let object = client.call(&get).await?;
    output::print(global.output, &object, format_object)
}

/// Deletes an object of a kind that has no history, and prints the result.
pub(crate) async fn delete(
    global: &Global,
    client: &Client,
    kind: Kind,
    name: &str,
    write_options: &WriteOptions,
) -> Result<(), CommandError> {
    let call = delete_request(kind, name, &write_options.parameters(global))?;
    let applied = client.send(call).await?;
    report(global, &applied).await
}

/// Returns the request that deletes an object.
pub(crate) fn delete_request(
    kind: Kind,
    name: &str,
    common: &CommonParameters,
) -> Result<Call<WriteResult>, CommandError> {
    let delete = DeleteObject {
        kind,
        name: parse_name(name)?,
        with_keys: None,
        keep_successors: None,
        dry_run: None,
    };
    Ok(Call::new(&delete, &NoBody, common))
}

/// Formats an object as YAML, below a comment with its revisions.
fn format_object(object: &api::Object) -> String {
    let comment = format!(
        "# {} {}, created at revision {}, last changed at revision {}\n",
        command_name(object.kind),
        object.name,
        object.created,
        object.changed
    );
    comment + &output::yaml(&object.spec).unwrap_or_default()
}

/// Formats the objects as a table.
pub(crate) fn table<S: Spec>(items: &[api::Object]) -> String {
    let mut table =
        Table::new(&[&["NAME"], S::COLUMNS].concat()).with_optional(S::OPTIONAL_COLUMNS);
    for item in items {
        table.row(row::<S>(item));
    }
    table.text()
}

/// Returns the name and the cells of an object. For a route, the policies that requirements add are
/// listed after its own.
fn row<S: Spec>(item: &api::Object) -> Vec<String> {
    let mut spec = Cow::Borrowed(&item.spec);
    if !item.required_policies.is_empty() {
        let mut policies = spec["policies"].as_array().cloned().unwrap_or_default();
        for name in &item.required_policies {
            let note = if item.partly_required.contains(name) {
                "partly required"
            } else {
                "required"
            };
            policies.push(Value::from(format!("{name} ({note})")));
        }
        field::put(spec.to_mut(), &["policies"], Value::Array(policies));
    }

    let mut cells = vec![item.name.to_string()];
    cells.extend(S::cells(&spec));
    cells
}

/// Fetches all objects of a kind.
pub(crate) async fn list(client: &Client, kind: Kind) -> Result<Vec<api::Object>, CommandError> {
    Ok(list_with(client, ListObjects::new(kind)).await?.items)
}

/// All pages of a list of objects.
pub(crate) struct Listing {
    pub(crate) items: Vec<api::Object>,
    /// The nodes that did not respond.
    pub(crate) silent: BTreeSet<NodeId>,
}

/// Fetches all pages of a list.
pub(crate) async fn list_with(
    client: &Client,
    mut list: ListObjects,
) -> Result<Listing, CommandError> {
    let mut items = Vec::new();
    let mut silent = BTreeSet::new();
    loop {
        let page = client.call(&list).await?;
        items.extend(page.items);
        silent.extend(page.silent);
        match page.next {
            Some(next) => list.after = Some(next.to_string()),
            None => return Ok(Listing { items, silent }),
        }
    }
}

/// Fetches the latest version of an object before a change. If it does not exist, the error
/// suggests a similar name.
async fn fetch_existing(
    client: &Client,
    kind: Kind,
    name: &str,
) -> Result<api::Object, CommandError> {
    let get = GetObject {
        kind,
        name: parse_name(name)?,
    };
    let has_add_command = kind.is_in_documents() || kind == Kind::Certificate;
    match client.send(Call::new(&get, &NoBody, &linearizable())).await {
        Err(error) if error.exit == NOT_FOUND && has_add_command => {
            let command = command_name(kind);
            Err(error.hint(format!("`gwctl {command} add {name}` creates a new one")))
        }
        result => result,
    }
}

/// Fetches the latest version of an object. Returns `None` if it does not exist.
pub(crate) async fn fetch_latest(
    client: &Client,
    kind: Kind,
    name: &str,
) -> Result<Option<api::Object>, CommandError> {
    match fetch_existing(client, kind, name).await {
        Ok(object) => Ok(Some(object)),
        Err(error) if error.exit == NOT_FOUND => Ok(None),
        Err(error) => Err(error),
    }
}

/// Fetches the team that owns the object `name`, unless `--team` names one. The platform needs no
/// `--team` for a single object, but a request with a document must name the team.
pub(crate) async fn fetch_team(global: &Global, client: &Client, name: &str) -> Option<Name> {
    if global.team.is_some() {
        return None;
    }
    let prefix = team_prefix(name)?;
    let team = Box::pin(fetch_existing(client, Kind::Team, prefix))
        .await
        .ok()?;
    Some(team.name)
}

/// Returns the parameters for a linearizable read.
fn linearizable() -> CommonParameters {
    CommonParameters {
        consistency: Some(Consistency::Linearizable),
        ..CommonParameters::default()
    }
}
