//! Config files without `gwctl`: `gwnode check` checks them offline, and `gwnode serve` applies
//! each save to a cluster of one node.
//!
//! `gwnode serve` is `run`, `cluster init` and `apply`: a real cluster of one node. It refuses
//! other writes to the file's objects. The exceptions are the revert of an open change and the
//! block of a consumer, which must not depend on a file.
//!
//! `serve` refuses a cluster with other members, and a config that it has not written but would
//! change. So a service file must change to `run` when the cluster grows.
//!
//! `gwnode check` runs the checks of `apply` on an empty config, with a stand-in for each secret.
//! So it can't check the content of a secret, or files that no `from` of the documents names.

pub(crate) mod check;
mod follow;
mod ownership;
pub(crate) mod serve;
mod watch;

use clap::Args;
use model_files::{Draft, MergedDocument, ValueOptions};

/// The files of one document, with the options of `gwctl apply`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Files {
    /// File, or folder with `.yaml`, `.yml` and `.json` files (subfolders included). Repeat it to
    /// merge several
    #[arg(short, long, value_name = "FILE|DIR", required = true)]
    file: Vec<String>,
    #[command(flatten)]
    values: ValueOptions,
}

impl Files {
    /// Returns the paths as the user has written them, for messages.
    fn name(&self) -> String {
        self.file.join(", ")
    }

    /// Returns the paths of the documents and of the values.
    fn paths(&self) -> Vec<String> {
        [self.file.as_slice(), self.values.files()].concat()
    }

    /// Returns the merged document with the files that it names, or all errors.
    fn read(&self) -> Result<MergedDocument, Vec<String>> {
        self.read_draft()?.finish().map_err(error_lines)
    }

    /// Returns the merged document, without reading the files that it names.
    fn read_draft(&self) -> Result<Draft, Vec<String>> {
        Draft::read(&self.file, &self.values).map_err(error_lines)
    }
}

fn error_lines(error: model_files::Error) -> Vec<String> {
    if error.lines.is_empty() {
        vec![error.to_string()]
    } else {
        error.lines
    }
}
