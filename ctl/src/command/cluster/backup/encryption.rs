//! Encrypts backups in the age format (<https://age-encryption.org/v1>).

use age::{Encryptor, Recipient, secrecy::SecretString};
use backup_keys::{Error, PublicKey};
use base::secret::Form;
use clap::Args;

use crate::{error::CommandError, input::secret};

/// The scrypt work factor, the same as in the `age` tool: N = 2^18 takes 1 s and 256 MiB.
const WORK_FACTOR: u8 = 18;

/// Options for encrypting the backup. Without them, the backup is not encrypted.
#[derive(Debug, Args)]
pub(super) struct Encryption {
    /// Encrypt the file with the passphrase in the first line of FILE, or of standard input for
    /// `-`.
    #[arg(long, value_name = "FILE", conflicts_with = "encrypt_to")]
    passphrase_file: Option<String>,
    /// Encrypt the file for the owner of this key (`age1…`, created by `age-keygen`). Can be
    /// repeated.
    #[arg(long, value_name = "PUBLIC-KEY")]
    encrypt_to: Vec<String>,
}

impl Encryption {
    /// Returns the encryptor for the backup, or `None` if no option is given.
    pub(super) fn encryptor(&self) -> Result<Option<Encryptor>, CommandError> {
        if let Some(file) = &self.passphrase_file {
            return passphrase_encryptor(file).map(Some);
        }
        if self.encrypt_to.is_empty() {
            return Ok(None);
        }

        let keys = self
            .encrypt_to
            .iter()
            .map(|key| key.parse())
            .collect::<Result<Vec<PublicKey>, Error>>()
            .map_err(to_error)?;
        let encryptor = backup_keys::encryptor(&keys).map_err(to_error)?;
        Ok(Some(encryptor))
    }

    /// Returns the `gwnode restore` option that decrypts the backup, with a leading space.
    pub(super) fn restore_option(&self) -> String {
        match &self.passphrase_file {
            Some(file) => format!(" --passphrase-file {file}"),
            None if self.encrypt_to.is_empty() => String::new(),
            None => " --identity PRIVATE-KEY-FILE".to_owned(),
        }
    }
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
