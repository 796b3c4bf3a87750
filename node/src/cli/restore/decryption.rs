//! Opens a backup, which may be encrypted in the age format (<https://age-encryption.org/v1>).

use std::{
    cell::Cell,
    fs::File,
    io::{self, BufReader, Cursor, Read},
    path::{Path, PathBuf},
    rc::Rc,
    sync::OnceLock,
};

use age::{
    DecryptError, Decryptor, Identity, IdentityFile,
    secrecy::{ExposeSecret, SecretString},
};
use anyhow::{Context, bail};
use base::secret::{self, Form};

/// The first bytes of every file in the age format.
const MAGIC: &[u8] = b"age-encryption.org/";
/// The size limit for the header of an encrypted file, which age keeps in memory.
const HEADER_BYTES_MAX: u64 = 64 << 10;
/// The maximum scrypt work factor. The file chooses the factor, and 2^20 takes 1 GiB of memory.
/// `gwctl` and the `age` tool use 2^18.
const WORK_FACTOR_MAX: u8 = 20;

type Identities = Vec<Box<dyn Identity + Send + Sync>>;

/// The key for an encrypted backup.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct Key {
    /// The file whose first line is the passphrase of an encrypted backup
    #[arg(long, value_name = "FILE", conflicts_with = "identity")]
    passphrase_file: Option<PathBuf>,
    /// The file with the private key (made by `age-keygen`) that opens an encrypted backup
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// The text of that file. It can be a pipe, and each chunk beside a backup needs the key again.
    #[arg(skip)]
    identity_text: OnceLock<SecretString>,
}

impl Key {
    /// True if no key was given.
    pub(super) fn is_none(&self) -> bool {
        self.passphrase_file.is_none() && self.identity.is_none()
    }

    /// Opens the backup `file`, or the standard input for `-`, and decrypts the backup while it is
    /// read.
    pub(super) fn open(&self, file: &Path) -> anyhow::Result<Box<dyn Read>> {
        let mut input: Box<dyn Read> = if file == Path::new("-") {
            Box::new(io::stdin())
        } else {
            Box::new(File::open(file).with_context(|| format!("can't open {}", file.display()))?)
        };
        let mut start = Vec::new();
        (&mut input)
            .take(MAGIC.len() as u64)
            .read_to_end(&mut start)
            .with_context(|| format!("can't read {}", file.display()))?;

        let is_encrypted = start == MAGIC;
        // Put the bytes back in front, because the standard input can't be rewound.
        let input = Cursor::new(start).chain(input);
        if is_encrypted {
            return self.decrypt(file, input);
        }
        // A key was given for a plaintext file: someone may have swapped the encrypted backup.
        if !self.is_none() {
            bail!(
                "{} is not encrypted: leave out the key to read it anyway",
                file.display()
            );
        }
        Ok(Box::new(input))
    }

    fn decrypt(&self, file: &Path, input: impl Read + 'static) -> anyhow::Result<Box<dyn Read>> {
        let left = Rc::new(Cell::new(HEADER_BYTES_MAX));
        let input = BufReader::new(Limited {
            input,
            left: left.clone(),
        });
        let decryptor = Decryptor::new_buffered(input).map_err(|error| {
            anyhow::anyhow!("{}: the header can't be read: {error}", file.display())
        })?;
        // The limit is only for the header, which has now been read.
        left.set(u64::MAX);

        let identities = if decryptor.is_scrypt() {
            self.read_passphrase(file)?
        } else {
            self.read_private_keys(file)?
        };
        let identities = identities
            .iter()
            .map(|identity| &**identity as &dyn Identity);
        let decrypted = decryptor
            .decrypt(identities)
            .map_err(|error| self.explain(&error, file))?;
        Ok(Box::new(decrypted))
    }

    /// Returns the message for a backup that this key can't decrypt.
    fn explain(&self, error: &DecryptError, file: &Path) -> anyhow::Error {
        let file = file.display();
        if let DecryptError::ExcessiveWork { required, .. } = error {
            anyhow::anyhow!(
                "{file} needs 2^{required} steps to try a passphrase, and at most \
                 2^{WORK_FACTOR_MAX} are accepted: if you trust the file, decrypt it with the tool \
                 `age`"
            )
        } else if let Some(path) = &self.passphrase_file {
            anyhow::anyhow!("the passphrase in {} does not open {file}", path.display())
        } else if let Some(path) = &self.identity {
            anyhow::anyhow!("no private key in {} opens {file}", path.display())
        } else {
            anyhow::anyhow!("{file}: {error}")
        }
    }

    fn read_passphrase(&self, backup: &Path) -> anyhow::Result<Identities> {
        let Some(path) = &self.passphrase_file else {
            bail!(
                "{} is encrypted with a passphrase: give it with --passphrase-file FILE",
                backup.display()
            );
        };

        let passphrase = secret::read_file(path, Form::Passphrase)
            .with_context(|| format!("can't read the passphrase in {}", path.display()))?;
        let mut identity = age::scrypt::Identity::new(SecretString::from(passphrase));
        identity.set_max_work_factor(WORK_FACTOR_MAX);
        Ok(vec![Box::new(identity)])
    }

    fn read_private_keys(&self, backup: &Path) -> anyhow::Result<Identities> {
        let Some(path) = &self.identity else {
            bail!(
                "{} is encrypted to a public key: give the private key with --identity FILE",
                backup.display()
            );
        };

        let context = || format!("can't read the private key in {}", path.display());
        let text = match self.identity_text.get() {
            Some(text) => text,
            None => {
                let text = secret::read_file(path, Form::Text).with_context(context)?;
                self.identity_text.get_or_init(|| text.into())
            }
        };
        IdentityFile::from_buffer(text.expose_secret().as_bytes())
            .with_context(context)?
            .into_identities()
            .map_err(|error| anyhow::anyhow!("{}: {error}", context()))
    }
}

/// A reader that fails after `left` bytes, so that a malicious header can't fill the memory.
struct Limited<R> {
    input: R,
    /// Shared, so that the limit can be lifted after the decryptor has taken this reader.
    left: Rc<Cell<u64>>,
}

impl<R: Read> Read for Limited<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let left = self.left.get();
        if left == 0 {
            return Err(io::Error::other("the header is larger than 64 KiB"));
        }
        let limit = usize::try_from(left).map_or(bytes.len(), |left| left.min(bytes.len()));
        let read = self.input.read(&mut bytes[..limit])?;
        self.left.set(left - read as u64);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn file(content: &[u8]) -> tempfile::NamedTempFile {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(content).unwrap();
        file
    }

    fn refused(key: &Key, content: &[u8]) -> String {
        format!(
            "{:#}",
            key.open(file(content).path()).err().expect("it is refused")
        )
    }

    #[test]
    fn a_hostile_header_takes_neither_much_memory_nor_much_work() {
        let passphrase = file(b"secret\n");
        let key = Key {
            identity_text: OnceLock::new(),
            passphrase_file: Some(passphrase.path().to_owned()),
            identity: None,
        };
        for endless in ["-> x\n\n", "-> x ", "--- "] {
            let header = format!("age-encryption.org/v1\n{endless}{}", "a".repeat(1 << 20));
            let error = refused(&key, header.as_bytes());
            assert!(
                error.contains("larger than 64 KiB") || error.contains("invalid"),
                "{error}"
            );
        }

        let header = |work: u8| {
            let salt = "A".repeat(22);
            let body = "A".repeat(43);
            let mac = "A".repeat(43);
            format!(
                "age-encryption.org/v1\n-> scrypt {salt} {work}\n{body}\n--- {mac}\n{}",
                "x".repeat(64)
            )
        };
        let error = refused(&key, header(30).as_bytes());
        assert!(error.contains("needs 2^30 steps"), "{error}");
        let error = refused(&key, header(2).as_bytes());
        assert!(error.contains("does not open"), "{error}");
    }

    #[test]
    fn a_plain_file_is_read_whole_unless_a_key_was_given() {
        for content in [&b"PHXSNAP1 and more than nineteen bytes"[..], b"short", b""] {
            let file = file(content);
            let mut read = Vec::new();
            Key::default()
                .open(file.path())
                .unwrap()
                .read_to_end(&mut read)
                .unwrap();
            assert_eq!(read, content);
        }
        let key = Key {
            identity_text: OnceLock::new(),
            identity: Some(PathBuf::from("key")),
            passphrase_file: None,
        };
        assert!(refused(&key, b"PHXSNAP1").contains("is not encrypted"));
    }

    #[test]
    fn the_limits_are_64_kib_of_header_and_a_work_factor_of_20() {
        let passphrase = file(b"secret\n");
        let key = Key {
            identity_text: OnceLock::new(),
            passphrase_file: Some(passphrase.path().to_owned()),
            identity: None,
        };
        let long = format!("age-encryption.org/v1\n-> x {}\n", "a".repeat(64 << 10));
        let error = refused(&key, long.as_bytes());
        assert!(error.contains("larger than 64 KiB"), "{error}");

        let costly = format!(
            "age-encryption.org/v1\n-> scrypt {} 21\n{zeros}\n--- {zeros}\n{}",
            "A".repeat(22),
            "x".repeat(64),
            zeros = "A".repeat(43),
        );
        let error = refused(&key, costly.as_bytes());
        assert!(error.contains("needs 2^21 steps"), "{error}");
        assert!(error.contains("at most 2^20"), "{error}");
        assert!(refused(&key, b"PHXSNAP1").contains("is not encrypted"));
        let error = refused(&Key::default(), costly.as_bytes());
        assert!(error.contains("give it with --passphrase-file"), "{error}");
    }

    #[test]
    fn only_its_private_key_opens_a_backup_that_is_larger_than_a_header() {
        let public = "age1mwmc8p0w3yvskgzsgz84y6drwnm7tm94v5x8j6zqacwafmcms5sq2m2twa";
        let right =
            file(b"AGE-SECRET-KEY-10R7Y9LESH9TG0ZJJLFZYVDR0GJQKDRCNMP9HUM0NT89FT6LC8GGQ7SARTN");
        let wrong =
            file(b"AGE-SECRET-KEY-15RA9JZTPRC8WR8MTL5TC47PLLYP7EN9GND4ECMT82UC8LXRV3S3SVS6ECE");
        let key = |identity: &tempfile::NamedTempFile| Key {
            identity_text: OnceLock::new(),
            passphrase_file: None,
            identity: Some(identity.path().to_owned()),
        };

        let content = "x".repeat(65 << 10);
        let encryptor = backup_keys::encryptor(&[public.parse().unwrap()]).unwrap();
        let mut writer = encryptor.wrap_output(Vec::<u8>::new()).unwrap();
        writer.write_all(content.as_bytes()).unwrap();
        let encrypted = writer.finish().unwrap();

        let opened = key(&right).open(file(&encrypted).path()).unwrap();
        assert!(io::read_to_string(opened).unwrap() == content);
        assert!(refused(&key(&wrong), &encrypted).contains("no private key in"));
        assert!(refused(&Key::default(), &encrypted).contains("with --identity FILE"));
    }
}
