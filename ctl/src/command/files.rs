//! The commands that `gwctl schema`, `rule-set`, `site` and `address-list` share.

mod download;

use std::path::PathBuf;

use clap::Args;
use model::{
    Kind, Name,
    api::{
        ApplyRequest, CommonParameters, FilesRequest, Object, ObjectSpec, PutObject, PutRuleSet,
        PutSchema, WriteResult,
    },
    files::Texts,
};
use model_files::LocalFiles;
use serde_json::{Value, json};

use crate::{
    client::{Call, Client},
    command::{
        object::{delete_request, fetch_latest, fetch_team, list, show},
        upload::DocumentChange,
        write::{GuardOptions, WriteOptions},
    },
    error::CommandError,
    global::Global,
    input::{field, parse_name},
    output::{
        self,
        changes::report_plan,
        table::{Table, join_items},
    },
};

/// The fields that a node adds to an object, to describe its files.
const FACTS: [&str; 4] = ["files", "file_count", "bytes", "networks"];

/// The options that `set` has for all kinds with files.
#[derive(Debug, Args)]
pub(crate) struct SetOptions {
    /// Only show the changes, without uploading or applying them.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    write_options: WriteOptions,
    #[command(flatten)]
    guard_options: GuardOptions,
}

impl SetOptions {
    /// Returns the options as parameters of a request.
    pub(crate) fn parameters(&self, global: &Global) -> CommonParameters {
        self.guard_options.parameters(&self.write_options, global)
    }

    /// Prints the result of the dry run or of the write.
    pub(crate) async fn report(
        &self,
        global: &Global,
        result: &WriteResult,
    ) -> Result<(), CommandError> {
        if self.dry_run {
            report_plan(global.output, result)
        } else {
            self.guard_options.report(global, result).await
        }
    }
}

/// The object that `set` gives new files, for a site or an address list.
pub(crate) struct Edit<'c> {
    client: &'c Client,
    /// Its fields, which the command's options change.
    pub(crate) spec: Value,
    /// The revision of its last change, or `None` for a new object.
    revision: Option<u64>,
}

impl<'c> Edit<'c> {
    /// Fetches the object, if it exists.
    pub(crate) async fn begin(
        client: &'c Client,
        kind: Kind,
        name: &Name,
    ) -> Result<Self, CommandError> {
        let stored = fetch_latest(client, kind, name.as_str()).await?;
        Ok(Self {
            client,
            revision: stored.as_ref().map(|object| object.changed.0),
            spec: stored.map_or_else(|| json!({}), own_fields),
        })
    }

    /// Uploads the missing files and writes the object, or only shows the plan.
    pub(crate) async fn store(
        mut self,
        global: &Global,
        local: &LocalFiles,
        options: &SetOptions,
    ) -> Result<(), CommandError> {
        field::put(&mut self.spec, &["digest"], json!(local.digest()));

        // Only a document has a dry run.
        let mut document = json!({"version": 1});
        document[local.kind.plural()][local.name.as_str()] = self.spec.clone();
        let change = DocumentChange {
            client: self.client,
            request: ApplyRequest {
                document: document.to_string(),
                prune: false,
                keep: Vec::new(),
                dry_run: false,
                versions: Vec::new(),
            },
            files: std::slice::from_ref(local),
            parameters: CommonParameters {
                team: fetch_team(global, self.client, local.name.as_str()).await,
                ..options.parameters(global)
            },
            base: None,
        };
        if options.dry_run {
            let planned = change.plan().await?;
            return options.report(global, &planned).await;
        }

        // The precondition is only about this object, so other changes can go on during the upload.
        let write = |mut parameters: CommonParameters| {
            parameters.team = None;
            let put = PutObject {
                kind: local.kind,
                name: local.name.clone(),
            };
            let call = Call::new(&put, &ObjectSpec(self.spec), &parameters);
            if self.revision.is_some() {
                call.if_match(self.revision)
            } else {
                call.if_missing()
            }
        };
        let applied = Box::pin(change.upload_and_send(write)).await?;
        options.report(global, &applied).await
    }
}

/// The options of `set`, for a schema or a rule set.
#[derive(Debug, Args)]
pub(crate) struct Set {
    /// Name of the set.
    name: String,
    /// File, or folder with files. Repeat it for several. `-` is standard input.
    #[arg(short, long = "file", value_name = "FILE|FOLDER", required = true)]
    files: Vec<String>,
    #[command(flatten)]
    options: SetOptions,
}

impl Set {
    /// Reads the files, and warns of the files that are left out.
    pub(crate) fn read(&self, kind: Kind) -> Result<Texts, CommandError> {
        let mut warnings = Vec::new();
        let texts = model_files::read_texts(kind, &self.files, &mut warnings);
        output::warn(&warnings);
        Ok(texts?)
    }

    /// Stores the files. `skip_unsupported` only applies to schemas.
    pub(crate) async fn store(
        &self,
        global: &Global,
        kind: Kind,
        files: Texts,
        skip_unsupported: bool,
    ) -> Result<(), CommandError> {
        let name = parse_name(&self.name)?;
        let request = FilesRequest { files };
        let common = self.options.parameters(global);
        let dry_run = self.options.dry_run.then_some(true);
        let call = if kind == Kind::RuleSet {
            Call::new(&PutRuleSet { name, dry_run }, &request, &common)
        } else {
            let put = PutSchema {
                name,
                skip_unsupported: skip_unsupported.then_some(true),
                dry_run,
            };
            Call::new(&put, &request, &common)
        };

        let result = global.client()?.send(call).await?;
        self.options.report(global, &result).await
    }
}

/// The options of `get`.
#[derive(Debug, Args)]
pub(crate) struct Get {
    /// Name of the object.
    name: String,
    /// Write the files into this folder, which must be new or empty.
    #[arg(long, value_name = "FOLDER")]
    to: Option<PathBuf>,
}

impl Get {
    /// Shows the object, or writes its files.
    pub(crate) async fn run(&self, global: &Global, kind: Kind) -> Result<(), CommandError> {
        let Some(folder) = &self.to else {
            return show(global, &global.client()?, kind, &self.name).await;
        };
        Box::pin(download::run(global, kind, parse_name(&self.name)?, folder)).await
    }
}

/// The options of `delete`.
#[derive(Debug, Args)]
pub(crate) struct Delete {
    /// Name of the object.
    name: String,
    #[command(flatten)]
    write_options: WriteOptions,
    #[command(flatten)]
    guard_options: GuardOptions,
}

impl Delete {
    /// Deletes an object that no other refers to.
    pub(crate) async fn run(&self, global: &Global, kind: Kind) -> Result<(), CommandError> {
        let parameters = self.guard_options.parameters(&self.write_options, global);
        let call = delete_request(kind, &self.name, &parameters)?;
        let applied = global.client()?.send(call).await?;
        self.guard_options.report(global, &applied).await
    }
}

/// Returns the fields of an object as a document has them.
pub(crate) fn own_fields(object: Object) -> Value {
    let mut spec = object.spec;
    if object.kind.has_files() {
        for fact in FACTS {
            field::drop_field(&mut spec, fact);
        }
    }
    spec
}

/// Lists all schemas or all rule sets.
pub(crate) async fn show_all(global: &Global, kind: Kind) -> Result<(), CommandError> {
    let items = list(&global.client()?, kind).await?;
    output::print_list(global.output, &items, table)
}

fn table(items: &[Object]) -> String {
    let mut table = Table::new(&["NAME", "FILES", "BYTES", "CHANGED AT REVISION"]);
    for item in items {
        // The API returns the size of each file in place of its content.
        let files = item.spec["files"].as_object();
        let names = join_items(files.into_iter().flat_map(|files| files.keys().cloned()));
        let bytes: u64 = files
            .into_iter()
            .flat_map(|files| files.values())
            .filter_map(Value::as_u64)
            .sum();
        table.row([
            item.name.to_string(),
            names,
            bytes.to_string(),
            item.changed.to_string(),
        ]);
    }
    table.text()
}
