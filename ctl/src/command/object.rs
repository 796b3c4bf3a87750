//! The commands `add`, `set`, `edit`, `get`, `list` and `delete`, which are the same for all kinds
//! of objects.

pub(crate) mod edit;
mod list;
mod put;

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use http::Method;
use model::{Kind, NodeId, api};
use serde_json::Value;

use crate::{
    client::{Call, Client},
    command::{Wait, changes::report, object::put::Put},
    failure::{Failure, NOT_FOUND},
    global::Global,
    output::{self, table::Table},
};

/// The command line options for a kind of object.
pub(crate) trait Spec: Args {
    /// The kind of the objects.
    const KIND: Kind;
    /// Examples for `add`, one per line.
    const ADD: &'static str;
    /// Examples for `set`, one per line.
    const SET: &'static str;
    /// The headings of the list, without the name of the object.
    const COLUMNS: &'static [&'static str];

    /// Sets the fields for which there are options. Other fields are kept. `spec` is empty for a
    /// new object.
    fn change(&self, name: &str, spec: &mut Value) -> Result<(), Failure>;

    /// Sets the targets of the upstream that has the same name as the object, if there are options
    /// for them. Returns true if there are.
    fn change_upstream(&self, _upstream: &mut Value) -> Result<bool, Failure> {
        Ok(false)
    }

    /// Fails if a new object lacks a required field.
    fn check(_spec: &Value) -> Result<(), Failure> {
        Ok(())
    }

    /// Expands abbreviations in the path of a field.
    fn path(path: &str) -> String {
        path.to_owned()
    }

    /// Returns the cells for the columns of the list, without the name of the object.
    fn cells(spec: &Value) -> Vec<String>;
}

/// The help text for options of `set`.
const SET_HELP: &str = "\
An option that can be repeated replaces the whole list: `--host a --host b` leaves only these two hosts.
To change single values of a list, use `--add hosts=c` and `--remove hosts=a`.
Options of the form NAME=VALUE change only the entry NAME.";

/// Commands for a kind of object.
#[derive(Debug, Subcommand)]
pub(crate) enum Verbs<S: Spec> {
    /// Create an object. Fails if it already exists.
    #[command(before_help = S::ADD)]
    Add(Put<S>),
    /// Change the fields that the options name, and keep the others. Creates the object if it does
    /// not exist.
    #[command(before_help = S::SET, after_help = SET_HELP)]
    Set(Put<S>),
    /// Open an object in your editor ($VISUAL or $EDITOR), and apply it when you save and close it.
    Edit {
        /// Name of the object.
        name: String,
        #[command(flatten)]
        wait: Wait,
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
        wait: Wait,
    },
}

impl<S: Spec> Verbs<S> {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let kind = S::KIND.plural();
        let client = global.client()?;
        match self {
            Self::Add(put) => put.run(global, &client, true).await,
            Self::Set(put) => put.run(global, &client, false).await,
            Self::Edit { name, wait } => edit::run(global, &client, S::KIND, &name, &wait).await,
            Self::Get { name } => {
                let call = Call::new(Method::GET, format!("/v1/{kind}/{}", name_in_path(&name)?));
                let object: api::Object = client.json(call).await?;
                output::print(global.output, &object, |object| {
                    let head = format!(
                        "# {} {}, created at revision {}, last changed at revision {}\n",
                        command_name(object.kind),
                        object.name,
                        object.created,
                        object.changed
                    );
                    head + &output::yaml(&object.spec).unwrap_or_default()
                })
            }
            Self::List(options) => options.run::<S>(global, &client).await,
            Self::Delete { name, if_match, wait } => {
                delete(global, &client, (S::KIND, &name), if_match, &wait).await
            }
        }
    }
}

/// Deletes an object, and reports it. With `if_match`, only if this revision was the last to change
/// it.
pub(crate) async fn delete(
    global: &Global,
    client: &Client,
    (kind, name): (Kind, &str),
    if_match: Option<u64>,
    wait: &Wait,
) -> Result<(), Failure> {
    let path = wait.on(&format!("/v1/{}/{}", kind.plural(), name_in_path(name)?), global)?;
    let mut call = Call::new(Method::DELETE, path);
    if let Some(revision) = if_match {
        call = call.header(http::header::IF_MATCH, format!("\"{revision}\""));
    }
    let applied: api::WriteResult = client.json(call).await?;
    report(global, &applied)
}

/// Formats the objects as a table.
pub(crate) fn table<S: Spec>(items: &[api::Object]) -> String {
    let mut table = Table::new(&[&["NAME"], S::COLUMNS].concat());
    for item in items {
        table.row(std::iter::once(item.name.to_string()).chain(S::cells(&item.spec)));
    }
    table.text()
}

/// Fetches all objects of a kind.
pub(crate) async fn list(client: &Client, kind: Kind) -> Result<Vec<api::Object>, Failure> {
    Ok(list_with(client, kind, "").await?.0)
}

/// Fetches all objects of a kind with this addition to the query. Also returns the nodes that did
/// not respond.
pub(crate) async fn list_with(
    client: &Client,
    kind: Kind,
    query: &str,
) -> Result<(Vec<api::Object>, BTreeSet<NodeId>), Failure> {
    let (mut items, mut silent) = (Vec::new(), BTreeSet::new());
    let mut after = String::new();
    loop {
        let path = format!("/v1/{}?limit=1000{query}{after}", kind.plural());
        let page: api::Objects = client.json(Call::new(Method::GET, path)).await?;
        items.extend(page.items);
        silent.extend(page.silent);
        match page.next {
            Some(next) => after = format!("&after={next}"),
            None => return Ok((items, silent)),
        }
    }
}

/// Fetches the latest version of an object. Returns `None` if it does not exist.
async fn read_newest(client: &Client, kind: Kind, name: &str) -> Result<Option<api::Object>, Failure> {
    let path = format!("/v1/{}/{name}?consistency=linearizable", kind.plural());
    match client.json(Call::new(Method::GET, path)).await {
        Ok(object) => Ok(Some(object)),
        Err(failure) if failure.exit == NOT_FOUND => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Returns the name of a kind for commands, for example `tcp-route`.
pub(crate) fn command_name(kind: Kind) -> String {
    kind.singular().replace('_', "-")
}

/// Checks that a name is valid. A valid name needs no escaping in a URL.
pub(crate) fn name_in_path(name: &str) -> Result<&str, Failure> {
    model::Name::new(name).map(|_| name).map_err(|error| Failure::usage(error.to_string()))
}
