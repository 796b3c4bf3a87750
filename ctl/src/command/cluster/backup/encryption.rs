//! Encrypts backups in the age format (<https://age-encryption.org/v1>).

use age::{Encryptor, Recipient, secrecy::SecretString};
use base::secret::Form;
use clap::Args;

use crate::{failure::Failure, input::secret};

/// The maximum number of public keys. `gwnode restore` accepts headers of up to 64 KiB, and each
/// key needs up to 1.6 KiB.
const KEYS_MAX: usize = 32;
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
    pub(super) fn encryptor(&self) -> Result<Option<Encryptor>, Failure> {
        if let Some(file) = &self.passphrase_file {
            let mut recipient =
                age::scrypt::Recipient::new(SecretString::from(secret(file, Form::Passphrase)?));
            recipient.set_work_factor(WORK_FACTOR);
            return encryptor(&[Box::new(recipient)]).map(Some);
        }
        if self.encrypt_to.is_empty() {
            return Ok(None);
        }
        if self.encrypt_to.len() > KEYS_MAX {
            return Err(Failure::usage(format!("a backup can be encrypted to at most {KEYS_MAX} keys")));
        }
        let recipients = self.encrypt_to.iter().map(|key| read_public_key(key));
        encryptor(&recipients.collect::<Result<Vec<_>, _>>()?).map(Some)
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

fn encryptor(recipients: &[Box<dyn Recipient>]) -> Result<Encryptor, Failure> {
    Encryptor::with_recipients(recipients.iter().map(|recipient| &**recipient)).map_err(|error| match error {
        age::EncryptError::IncompatibleRecipients { .. } => {
            Failure::usage("post-quantum keys (age1pq1…) can't be combined with other keys")
                .hint("use keys of one kind, or write two backups")
        }
        error => Failure::refused(format!("the backup can't be encrypted: {error}")),
    })
}

// Parses an age public key. X25519 keys are still the most common, and the only kind that `age` 1.1
// (Debian 13) supports.
#[allow(deprecated)]
fn read_public_key(text: &str) -> Result<Box<dyn Recipient>, Failure> {
    if text.to_ascii_uppercase().starts_with("AGE-SECRET-KEY-") {
        return Err(Failure::usage("--encrypt-to takes a public key (age1…), and this is a private key")
            .hint(
                "`age-keygen -y FILE` prints the public key; the private key is now in your shell's history",
            ));
    }
    if let Ok(key) = text.parse::<age::pq::Recipient>() {
        return Ok(Box::new(key));
    }
    let key = text.parse::<age::x25519::Recipient>().map_err(|error| {
        Failure::usage(format!("--encrypt-to {text}: not a public key of age: {error}")).hint(
            "`age-keygen -o FILE` makes a private key and prints its public key; ssh keys are not supported",
        )
    })?;
    Ok(Box::new(key))
}
