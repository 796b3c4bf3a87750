//! Encrypts backups in the age format (<https://age-encryption.org/v1>).

use age::{Encryptor, Recipient, secrecy::SecretString};
use backup_keys::{Error, PublicKey};
use base::{command_line::shell_quote, secret::Form};
use clap::Args;
use http::HeaderMap;

use crate::{error::CommandError, input::secret, output};

/// The scrypt work factor, the same as in the `age` tool: N = 2^18 takes 1 s and 256 MiB.
const WORK_FACTOR: u8 = 18;

/// Options for encrypting the backup. Without them, it is encrypted to the node's keys.
#[derive(Debug, Args)]
pub(super) struct Encryption {
    /// Encrypt the file with the passphrase in the first line of FILE, or of standard input for
    /// `-`.
    #[arg(long, value_name = "FILE", conflicts_with = "encrypt_to")]
    passphrase_file: Option<String>,
    /// Encrypt the file for the owner of this key (`age1…`, created by `age-keygen`). Can be
    /// repeated [default: the node's setting `backup_encrypt_to`]
    #[arg(long, value_name = "PUBLIC-KEY")]
    encrypt_to: Vec<String>,
    /// Do not encrypt the file. Anyone who reads it can take over the cluster.
    #[arg(long, conflicts_with_all = ["passphrase_file", "encrypt_to"])]
    no_encryption: bool,
}

impl Encryption {
    /// Returns the encryptor for the keys or the passphrase in the options, if they have any.
    pub(super) fn given_encryptor(&self) -> Result<Option<Encryptor>, CommandError> {
        if let Some(file) = &self.passphrase_file {
            return passphrase_encryptor(file).map(Some);
        }
        if self.encrypt_to.is_empty() {
            return Ok(None);
        }
        let keys = self.encrypt_to.iter().map(String::as_str);
        key_encryptor(keys).map(Some).map_err(to_error)
    }

    /// Returns the encryptor for the keys that the node names in the headers of its response, or
    /// `None` with `--no-encryption`. Fails if the node has no keys.
    pub(super) fn default_encryptor(
        &self,
        headers: &HeaderMap,
    ) -> Result<Option<Encryptor>, CommandError> {
        if self.no_encryption {
            return Ok(None);
        }
        let header = headers.get("x-phalanx-encrypt-to");
        let Some(keys) = header.and_then(|keys| keys.to_str().ok()) else {
            let text = "a backup has all secrets, and the node names no key to encrypt it";
            let hint = "add --encrypt-to PUBLIC-KEY, --passphrase-file FILE or --no-encryption";
            return Err(CommandError::usage(text).hint(hint));
        };

        let encryptor = key_encryptor(keys.split(',')).map_err(|error| {
            CommandError::refused(format!("the node's backup_encrypt_to: {error}"))
        })?;
        output::note("Encrypting to the keys in the node's setting backup_encrypt_to.");
        Ok(Some(encryptor))
    }

    /// Returns the `gwnode restore` option that decrypts the backup, with a leading space.
    pub(super) fn restore_option(&self) -> String {
        match &self.passphrase_file {
            Some(file) => format!(" --passphrase-file {}", shell_quote(file)),
            None if self.no_encryption => String::new(),
            None => " --identity PRIVATE-KEY-FILE".to_owned(),
        }
    }
}

fn key_encryptor<'a>(keys: impl Iterator<Item = &'a str>) -> Result<Encryptor, Error> {
    let keys = keys
        .map(str::parse)
        .collect::<Result<Vec<PublicKey>, Error>>()?;
    backup_keys::encryptor(&keys)
}

fn passphrase_encryptor(file: &str) -> Result<Encryptor, CommandError> {
    let passphrase = SecretString::from(secret(file, Form::Passphrase)?);
    let mut recipient = age::scrypt::Recipient::new(passphrase);
    recipient.set_work_factor(WORK_FACTOR);
    Encryptor::with_recipients(std::iter::once(&recipient as &dyn Recipient))
        .map_err(|error| to_error(Error::Refused(error.to_string())))
}

fn to_error(error: Error) -> CommandError {
    let usage = CommandError::usage(format!("--encrypt-to: {error}"));
    match error {
        Error::PrivateKey => usage.hint(
            "`age-keygen -y FILE` prints the public key; the private key is now in your shell's \
             history",
        ),
        Error::Invalid(_) => usage.hint(
            "`age-keygen -o FILE` makes a private key and prints its public key; ssh keys are not \
             supported",
        ),
        Error::Mixed => usage.hint("use keys of one kind, or write two backups"),
        Error::TooMany => usage,
        Error::Refused(_) => CommandError::refused(error.to_string()),
    }
}
