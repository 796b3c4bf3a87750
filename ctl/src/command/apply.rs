//! `gwctl apply` and `gwctl plan`: apply a document as one atomic change, or show its changes.

use clap::Args;
use model::{
    Kind,
    api::{ApplyRequest, CommonParameters, WriteResult},
};

use crate::{
    client::Client,
    command::{
        upload::DocumentChange,
        write::{GuardOptions, WriteOptions},
    },
    error::CommandError,
    global::Global,
    input::{self, ValueOptions},
    output::{self, changes::report_plan},
    text::sanitize,
};

/// A document, and how it is applied.
#[derive(Debug, Args)]
struct Document {
    /// File, folder with `.yaml`, `.yml` and `.json` files (subfolders included), or `-` for
    /// standard input. Repeat it to merge several.
    #[arg(short, long, value_name = "FILE|DIR|-", required = true)]
    file: Vec<String>,
    #[command(flatten)]
    values: ValueOptions,
    /// Delete all objects that are not in the document, except keys, certificates and the objects
    /// of other owners. Sites, schemas and rule sets are only deleted if the document has their
    /// key.
    #[arg(long)]
    prune: bool,
    /// With --prune: delete no objects of this kind, such as `consumers`. Separate several with
    /// commas.
    #[arg(
        long,
        value_name = "KIND",
        value_delimiter = ',',
        value_parser = parse_kept_kind,
        requires = "prune"
    )]
    keep: Vec<Kind>,
}

/// Parses the plural of a kind that documents have.
pub(super) fn parse_kept_kind(text: &str) -> Result<Kind, String> {
    let kinds = Kind::ALL.into_iter().filter(|kind| kind.is_in_documents());
    let plural = text.replace('-', "_");
    kinds
        .clone()
        .find(|kind| kind.plural() == plural)
        .ok_or_else(|| {
            let choices: Vec<&str> = kinds.map(Kind::plural).collect();
            format!("the kind must be one of {}", choices.join(", "))
        })
}

impl Document {
    /// Reads the documents and the files that they name. Then plans or applies them.
    async fn send(
        &self,
        global: &Global,
        parameters: CommonParameters,
        base: Option<u64>,
        dry_run: bool,
    ) -> Result<WriteResult, CommandError> {
        let merged = input::document(&self.file, &self.values)?;
        output::warn(&merged.warnings);

        let client = announce_cluster(global)?;
        let change = DocumentChange {
            client: &client,
            request: ApplyRequest {
                document: merged.json.unwrap_or_default(),
                prune: self.prune,
                keep: self.keep.clone(),
                dry_run: false,
                versions: Vec::new(),
            },
            files: &merged.files,
            parameters,
            base,
        };
        let result = if dry_run {
            change.plan().await
        } else {
            change.apply().await
        };
        result.map_err(|error| error.locate(&merged.origins))
    }
}

/// Prints the name of the cluster to standard error, and returns a client for it.
fn announce_cluster(global: &Global) -> Result<Client, CommandError> {
    let client = global.client()?;
    let addresses = client.addresses.order().join(", ");
    let cluster = match global.context_name() {
        _ if client.is_local() => "the node on this machine".to_owned(),
        Some(name) => format!("context {name} ({addresses})"),
        None => addresses,
    };
    output::note(&format!("Cluster: {}", sanitize(&cluster)));
    Ok(client)
}

/// The options of `gwctl apply`.
#[derive(Debug, Args)]
#[command(before_help = "\
Examples:
  gwctl apply -f config/ --prune
  gwctl apply -f config/ --prune --keep consumers
  gwctl apply -f config/ --guard 5m
  gwctl apply -f config/ --guard 5m --one-node-first=gw-2 --detach")]
pub(crate) struct Apply {
    #[command(flatten)]
    document: Document,
    /// Only show the changes, without applying them.
    #[arg(long)]
    dry_run: bool,
    /// Apply the document only if your objects are unchanged since this revision, which `plan`
    /// prints. Changes of keys and of other owners' objects don't count.
    #[arg(long, value_name = "REVISION")]
    base: Option<u64>,
    #[command(flatten)]
    guard_options: GuardOptions,
    #[command(flatten)]
    write_options: WriteOptions,
}

impl Apply {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let parameters = self.guard_options.parameters(&self.write_options, global);
        let sending = self
            .document
            .send(global, parameters, self.base, self.dry_run);
        let result = Box::pin(sending).await?;
        if self.dry_run {
            return report_plan(global.output, &result);
        }
        self.guard_options.report(global, &result).await
    }
}

/// The options of `gwctl plan`.
#[derive(Debug, Args)]
pub(crate) struct Plan {
    #[command(flatten)]
    document: Document,
    /// Exit with code 8 if there is something to change.
    #[arg(long)]
    exit_code: bool,
}

impl Plan {
    /// Shows all objects that would change, with their changed fields.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let parameters = CommonParameters::default();
        let planned = Box::pin(self.document.send(global, parameters, None, true)).await?;

        report_plan(global.output, &planned)?;
        if self.exit_code && !planned.steps.is_empty() {
            Err(CommandError::found())
        } else {
            Ok(())
        }
    }
}
