//! `gwctl address-list`: networks and countries that policies allow or deny.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use model::{Kind, api::Object};
use model_files::LocalFiles;
use serde_json::{Value, json};

use crate::{
    command::{files, object::list},
    error::CommandError,
    global::Global,
    input::{field, parse_name},
    output::{
        self, number,
        table::{Columns, join_strings, optional},
    },
};

/// Commands for address lists.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create an address list, or replace its networks.
    ///
    /// A text has one address or network in each line, and comments after `#` or `;`. An existing
    /// list keeps the fields that no option names.
    #[command(before_help = "\
Examples:
  gwctl address-list set drop drop.txt
  gwctl address-list set firehol firehol_level1.netset --private skip
  gwctl address-list set home country.mmdb --countries AT,CH")]
    Set(Box<Set>),
    /// Show an address list, or write its networks into a folder.
    #[command(before_help = "\
Examples:
  gwctl address-list get drop --to ./drop")]
    Get(files::Get),
    /// List all address lists.
    List,
    /// Delete an address list that no policy uses.
    Delete(Box<files::Delete>),
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        match self {
            Self::Set(set) => Box::pin(set.run(global)).await,
            Self::Get(get) => get.run(global, Kind::AddressList).await,
            Self::List => {
                let items = list(&global.client()?, Kind::AddressList).await?;
                output::print_list(global.output, &items, table)
            }
            Self::Delete(delete) => delete.run(global, Kind::AddressList).await,
        }
    }
}

/// The options of `set`.
#[derive(Debug, Args)]
pub(crate) struct Set {
    /// Name of the list.
    name: String,
    /// Text file, folder of them, or MaxMind database. `-` is standard input.
    #[arg(value_name = "FILE")]
    path: PathBuf,
    /// Countries to take from the database, such as `AT,CH`. `--countries=` removes them.
    #[arg(long, value_name = "CODES", value_delimiter = ',')]
    countries: Vec<String>,
    /// Keep or drop private and loopback ranges. By default, a list that has them can't deny.
    #[arg(long, value_parser = ["keep", "skip"])]
    private: Option<String>,
    #[command(flatten)]
    options: files::SetOptions,
}

impl Set {
    async fn run(&self, global: &Global) -> Result<(), CommandError> {
        let name = parse_name(&self.name)?;
        let client = global.client()?;
        let mut edit = files::Edit::begin(&client, Kind::AddressList, &name).await?;
        self.change(&mut edit.spec);

        let mut warnings = Vec::new();
        let local = LocalFiles::read(
            Kind::AddressList,
            name,
            &self.path,
            &edit.spec,
            &mut warnings,
        )?;
        output::warn(&warnings);
        Box::pin(edit.store(global, &local, &self.options)).await
    }

    /// Applies the options to `spec`, and keeps all other fields.
    fn change(&self, spec: &mut Value) {
        let mut codes = Vec::from_iter(self.countries.iter().map(|code| code.trim()));
        codes.retain(|code| !code.is_empty());
        if !codes.is_empty() {
            field::put(spec, &["countries"], json!(codes));
        } else if !self.countries.is_empty() {
            field::drop_field(spec, "countries");
        }
        field::put_option(spec, &["private"], self.private.as_deref());
    }
}

fn table(items: &[Object]) -> String {
    Columns::new(items)
        .column("NAME", |item| &item.name)
        .column("NETWORKS", |item| {
            optional(item.spec["networks"].as_u64().map(number::count))
        })
        .column("COUNTRIES", |item| join_strings(&item.spec["countries"]))
        .column("PRIVATE", |item| optional(item.spec["private"].as_str()))
        .column("CHANGED AT REVISION", |item| item.changed)
        .text()
}
