//! `gwctl cluster backup`: writes a backup of the cluster.

mod encryption;
mod writer;

use std::{
    io::IsTerminal,
    path::{Path, PathBuf},
};

use clap::Args;
use model::{api::GetBackup, secrets::StoredSecrets};

use self::{encryption::Encryption, writer::Output};
use crate::{failure::Failure, global::Global, output, text::sanitize};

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
    pub(super) async fn run(self, global: &Global) -> Result<(), Failure> {
        let file = self.file.display();
        let failed = |error: std::io::Error| Failure::refused(format!("{file}: {error}"));
        let is_stdout = self.file == Path::new("-");
        if is_stdout && std::io::stdout().is_terminal() {
            return Err(Failure::usage(
                "a backup is a binary file and cannot be shown on a terminal",
            )
            .hint(
                "redirect the output to a file or a pipe, as in `gwctl cluster backup - | ssh …`",
            ));
        }

        if !is_stdout && self.file.exists() {
            return Err(
                Failure::usage(format!("{file} already exists")).hint("choose another name")
            );
        }

        // Deriving a key from a passphrase takes a second. Do this before the download, so that the
        // node does not have to wait.
        let encryptor = self.encryption.encryptor()?;
        let encrypted = encryptor.is_some();
        let backup = GetBackup {
            stale: Some(self.stale),
        };
        let mut backup =
            global
                .client()?
                .download(&backup)
                .await
                .map_err(|failure| match &*failure.code {
                    "no_quorum" => failure.hint(
                        "--stale backs up the state of this node, which may lack recent changes",
                    ),
                    _ => failure,
                })?;
        let secrets = backup
            .headers()
            .get("x-phalanx-secrets")
            .map(|secrets| secrets.as_bytes());
        let secrets: Vec<StoredSecrets> = secrets
            .and_then(|secrets| serde_json::from_slice(secrets).ok())
            .unwrap_or_default();
        let count =
            |name: &str| -> Option<u64> { backup.headers().get(name)?.to_str().ok()?.parse().ok() };
        let traffic = describe_traffic(count("x-phalanx-traffic-days"), count("x-phalanx-silent"));

        let mut to = Output::create(&self.file, encryptor).map_err(failed)?;
        while let Some(part) = backup.next().await? {
            to.write_all(&part).map_err(failed)?;
        }

        let bytes = to.finish(&self.file).map_err(failed)?;
        match is_stdout {
            true => {
                output::note((summary("backup", bytes, encrypted, &secrets) + &traffic).trim_end())
            }
            false => {
                let check = format!(
                    "To check the file: gwnode restore --check {file}{}\n",
                    self.encryption.restore_option()
                );
                output::write(
                    &(summary(&file.to_string(), bytes, encrypted, &secrets) + &traffic + &check),
                )?;
            }
        }
        Ok(())
    }
}

/// Describes the traffic statistics in a backup. `silent` members have not sent theirs.
fn describe_traffic(days: Option<u64>, silent: Option<u64>) -> String {
    let mut text = format!("Days of traffic statistics: {}\n", days.unwrap_or_default());
    if let Some(silent @ 1..) = silent {
        text.push_str(&format!(
            "Nodes that did not answer: {silent}. Their newest requests may be missing.\n"
        ));
    }
    text
}

fn summary(file: &str, bytes: u64, encrypted: bool, secrets: &[StoredSecrets]) -> String {
    let mut text = match encrypted {
        true => format!("{file}: {bytes} bytes, encrypted. It contains these secrets:\n"),
        false => {
            format!(
                "{file}: {bytes} bytes, NOT encrypted. Anyone who can read it knows these \
                 secrets:\n"
            )
        }
    };
    for secrets in secrets {
        text.push_str(&format!("  {}\n", sanitize(&secrets.to_string())));
    }
    if secrets.is_empty() {
        text.push_str("  the CA key and all other secrets of the cluster\n");
    }
    if !encrypted {
        text.push_str(
            "To encrypt a backup, use --encrypt-to PUBLIC-KEY or --passphrase-file FILE.\n",
        );
    }
    text
}
