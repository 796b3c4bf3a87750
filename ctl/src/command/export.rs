//! `gwctl export`: prints the configuration as a document.

use clap::Args;
use http::Method;
use serde_json::Value;

use crate::{
    client::Call,
    failure::Failure,
    global::Global,
    output::{self, Format},
};

/// The options of the command. The format is YAML, unless `-o json` is set.
#[derive(Debug, Args)]
pub(crate) struct Export {
    /// Print the configuration of this earlier revision.
    #[arg(long, value_name = "REVISION")]
    revision: Option<u64>,
}

impl Export {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let revision = self.revision.map(|revision| format!("?revision={revision}")).unwrap_or_default();
        let call = Call::new(Method::GET, format!("/v1/config{revision}"));
        let document: Value = global.client()?.json(call).await?;
        let format = if global.output == Format::Table { Format::Yaml } else { global.output };
        output::print(format, &document, ToString::to_string)
    }
}
