//! `gwctl cluster backup`: writes a backup of the cluster.

mod encryption;
mod writer;

use std::{
    io::IsTerminal,
    path::{Path, PathBuf},
};

use base::command_line::shell_quote;
use clap::Args;
use http::HeaderMap;
use model::{api::GetBackup, secrets::StoredSecrets};

use self::{encryption::Encryption, writer::BackupWriter};
use crate::{client::Download, error::CommandError, global::Global, output, text::sanitize};

/// The options of the command.
#[derive(Debug, Args)]
pub(crate) struct Backup {
    /// Name of the new file, which only its owner can read, or `-` for standard output.
    file: PathBuf,
    #[command(flatten)]
    encryption: Encryption,
    /// Back up the state of the responding node, even if it has no quorum and may lack recent
    /// changes.
    #[arg(long)]
    stale: bool,
}

impl Backup {
    /// Writes the backup. The file gets its final name when it is complete.
    pub(super) async fn run(self, global: &Global) -> Result<(), CommandError> {
        self.check_destination()?;

        // Deriving a key from a passphrase takes a second. Do this before the download, so that the
        // node does not have to wait.
        let mut encryptor = self.encryption.given_encryptor()?;
        let mut download = self.start_download(global).await?;
        if encryptor.is_none() {
            encryptor = self.encryption.default_encryptor(download.headers())?;
        }
        let is_encrypted = encryptor.is_some();

        let file = self.file.display();
        let failed = |error: std::io::Error| CommandError::refused(format!("{file}: {error}"));
        let mut writer = BackupWriter::create(&self.file, encryptor).map_err(failed)?;
        while let Some(chunk) = download.next().await? {
            writer.write_all(&chunk).map_err(failed)?;
        }
        let bytes = writer.finish(&self.file).map_err(failed)?;
        if let Some(count @ 1..) = number_header(download.headers(), "x-phalanx-skipped-chunks") {
            output::warn(&[format!(
                "the backup lacks damaged files (chunks: {count}). `gwctl doctor` names them"
            )]);
        }

        let secrets = describe_secrets(download.headers(), is_encrypted);
        let traffic = describe_traffic(download.headers());
        let summary = format!("{bytes} bytes, {secrets}{traffic}");
        if self.is_stdout() {
            output::note(&format!("backup: {}", summary.trim_end()));
            return Ok(());
        }
        output::write(&format!(
            "{file}: {summary}To check the file: gwnode restore --check {}{}\n",
            shell_quote(&self.file),
            self.encryption.restore_option()
        ))
    }

    fn is_stdout(&self) -> bool {
        self.file == Path::new("-")
    }

    fn check_destination(&self) -> Result<(), CommandError> {
        if self.is_stdout() && std::io::stdout().is_terminal() {
            let text = "a backup is a binary file and cannot be shown on a terminal";
            let hint =
                "redirect the output to a file or a pipe, as in `gwctl cluster backup - | ssh …`";
            return Err(CommandError::usage(text).hint(hint));
        }
        if !self.is_stdout() && self.file.exists() {
            let text = format!("{} already exists", self.file.display());
            return Err(CommandError::usage(text).hint("choose another name"));
        }
        Ok(())
    }

    async fn start_download(&self, global: &Global) -> Result<Download, CommandError> {
        let request = GetBackup {
            stale: Some(self.stale),
        };
        match global.client()?.download(&request).await {
            Err(error) if error.code == "no_quorum" => {
                let hint = "--stale backs up the state of this node, which may lack recent changes";
                Err(error.hint(hint))
            }
            result => result,
        }
    }
}

fn number_header(headers: &HeaderMap, name: &str) -> Option<u64> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

/// Describes the traffic statistics in a backup, from the headers of its response.
fn describe_traffic(headers: &HeaderMap) -> String {
    let days = number_header(headers, "x-phalanx-traffic-days").unwrap_or_default();
    let unresponsive_nodes = number_header(headers, "x-phalanx-silent").unwrap_or_default();

    let mut text = format!("Days of traffic statistics: {days}\n");
    if unresponsive_nodes > 0 {
        text.push_str(&format!(
            "Nodes that did not answer: {unresponsive_nodes}. Their newest requests may be \
             missing.\n"
        ));
    }
    text
}

/// Says whether a backup is encrypted, and lists its secrets.
fn describe_secrets(headers: &HeaderMap, is_encrypted: bool) -> String {
    let secrets: Vec<StoredSecrets> = headers
        .get("x-phalanx-secrets")
        .and_then(|json| serde_json::from_slice(json.as_bytes()).ok())
        .unwrap_or_default();

    let mut text = if is_encrypted {
        "encrypted. It contains these secrets:\n".to_owned()
    } else {
        "NOT encrypted. Anyone who can read it knows these secrets:\n".to_owned()
    };
    for group in &secrets {
        text.push_str(&format!("  {}\n", sanitize(&group.to_string())));
    }
    // The node sent no usable list, but a backup always has secrets.
    if secrets.is_empty() {
        text.push_str("  the CA key and all other secrets of the cluster\n");
    }
    text
}
