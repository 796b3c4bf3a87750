//! `gwctl site`: files that routes serve.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use model::{Kind, api::Object, duration};
use model_files::LocalFiles;
use serde_json::Value;

use crate::{
    command::{files, object::list},
    error::CommandError,
    global::Global,
    input::{field, parse_name},
    output::{
        self, number,
        table::{Columns, optional},
    },
};

/// Commands for sites.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a site, or release a new version of it. Only missing files are uploaded.
    ///
    /// Names that begin with a dot are left out, except `.well-known`. An existing site keeps the
    /// fields that no option names.
    #[command(before_help = "\
Examples:
  gwctl site set docs ./public
  gwctl site set shop dist --fallback /index.html --assets /assets
  gwctl site set shop dist --staging shop-next
  gwctl site set shop dist --guard 5m")]
    Set(Box<Set>),
    /// Show a site, or write its files into a folder.
    #[command(before_help = "\
Examples:
  gwctl site get docs --to ./public")]
    Get(files::Get),
    /// List all sites.
    List,
    /// Delete a site that no route serves.
    Delete(Box<files::Delete>),
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        match self {
            Self::Set(set) => Box::pin(set.run(global)).await,
            Self::Get(get) => get.run(global, Kind::Site).await,
            Self::List => {
                let items = list(&global.client()?, Kind::Site).await?;
                output::print_list(global.output, &items, table)
            }
            Self::Delete(delete) => delete.run(global, Kind::Site).await,
        }
    }
}

/// The options of `set`.
#[derive(Debug, Args)]
pub(crate) struct Set {
    /// Name of the site.
    name: String,
    /// Folder with the files, or a single file.
    path: PathBuf,
    /// File for a browser's navigation to a path without a file, such as `/index.html`.
    /// `--fallback=` removes it.
    #[arg(long, value_name = "PATH")]
    fallback: Option<String>,
    /// Folder whose files get a new name when they change, such as `/assets`. Browsers cache them
    /// for a year. `--assets=` removes it.
    #[arg(long, value_name = "PATH")]
    assets: Option<String>,
    /// How long the assets of earlier versions are still served; 7d by default.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    keep: Option<Duration>,
    /// Site in which releases are tried first. Its files may be published here without a
    /// confirmation. `--staging=` removes it.
    #[arg(long, value_name = "NAME")]
    staging: Option<String>,
    #[command(flatten)]
    options: files::SetOptions,
}

impl Set {
    async fn run(&self, global: &Global) -> Result<(), CommandError> {
        let name = parse_name(&self.name)?;
        let mut warnings = Vec::new();
        let local = LocalFiles::read(Kind::Site, name, &self.path, &Value::Null, &mut warnings)?;
        output::warn(&warnings);

        let client = global.client()?;
        let mut edit = files::Edit::begin(&client, Kind::Site, &local.name).await?;
        self.change(&mut edit.spec);
        Box::pin(edit.store(global, &local, &self.options)).await
    }

    /// Applies the options to `spec`, and keeps all other fields.
    fn change(&self, spec: &mut Value) {
        for (name, option) in [
            ("fallback", &self.fallback),
            ("assets", &self.assets),
            ("staging", &self.staging),
        ] {
            match option.as_deref() {
                Some("") => field::drop_field(spec, name),
                text => field::put_option(spec, &[name], text),
            }
        }
        // A site without assets has nothing to keep.
        if self.assets.as_deref() == Some("") {
            field::drop_field(spec, "keep");
        }
        field::put_option(spec, &["keep"], self.keep.map(duration::format));
    }
}

fn table(items: &[Object]) -> String {
    Columns::new(items)
        .column("NAME", |item| &item.name)
        .column("FILES", |item| optional(item.spec["file_count"].as_u64()))
        .column("SIZE", |item| {
            optional(item.spec["bytes"].as_u64().map(number::size))
        })
        .column("FALLBACK", |item| optional(item.spec["fallback"].as_str()))
        .column("ASSETS", |item| optional(item.spec["assets"].as_str()))
        .column("CHANGED AT REVISION", |item| item.changed)
        .text()
}
