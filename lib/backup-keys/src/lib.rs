//! The public keys to which backups are encrypted, in the age format
//! (<https://age-encryption.org/v1>).

// X25519 keys are still the most common, and the only kind that `age` 1.1 (Debian 13) supports.
#![allow(deprecated)]

use std::{fmt, str::FromStr};

use age::{Encryptor, Identity, Recipient, pq, x25519};

/// The maximum number of public keys. `gwnode restore` accepts headers of up to 64 KiB, and each
/// key needs up to 1.6 KiB.
const KEYS_MAX: usize = 32;

/// Why a backup can't be encrypted. No message repeats a key, because it may be a private one.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A private key was given instead of a public key.
    #[error("a public key (age1…) is needed, and this is a private key")]
    PrivateKey,
    /// The text is not a key.
    #[error("not a public key of age: {0}")]
    Invalid(String),
    /// There are too many keys.
    #[error("a backup can be encrypted to at most {} keys", KEYS_MAX)]
    TooMany,
    /// The keys are of different kinds.
    #[error("post-quantum keys (age1pq1…) can't be combined with other keys")]
    Mixed,
    /// age has refused the keys.
    #[error("the backup can't be encrypted: {0}")]
    Refused(String),
}

/// A public key of age.
#[derive(Debug, Clone)]
pub enum PublicKey {
    /// `age1…`
    Classic(x25519::Recipient),
    /// `age1pq1…`
    PostQuantum(Box<pq::Recipient>),
}

impl PublicKey {
    fn is_post_quantum(&self) -> bool {
        matches!(self, Self::PostQuantum(_))
    }

    fn recipient(&self) -> &dyn Recipient {
        match self {
            Self::Classic(key) => key,
            Self::PostQuantum(key) => &**key,
        }
    }
}

impl FromStr for PublicKey {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        if text.to_ascii_uppercase().starts_with("AGE-SECRET-KEY-") {
            return Err(Error::PrivateKey);
        }
        if let Ok(key) = text.parse::<pq::Recipient>() {
            return Ok(Self::PostQuantum(Box::new(key)));
        }
        text.parse::<x25519::Recipient>()
            .map(Self::Classic)
            .map_err(|error| Error::Invalid(error.to_string()))
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Classic(key) => write!(formatter, "{key}"),
            Self::PostQuantum(key) => write!(formatter, "{key}"),
        }
    }
}

/// Returns an encryptor for one file, which the private key of each of `keys` opens.
///
/// # Errors
/// Fails if there is no key, if there are too many, or if they are of different kinds.
pub fn encryptor(keys: &[PublicKey]) -> Result<Encryptor, Error> {
    encrypt_to(keys, None)
}

/// Like [`encryptor`], and also returns a new private key that opens the file. With it, the writer
/// can check the file.
///
/// # Errors
/// The same as for [`encryptor`].
pub fn encryptor_with_throwaway_key(
    keys: &[PublicKey],
) -> Result<(Encryptor, Box<dyn Identity>), Error> {
    if keys.iter().any(PublicKey::is_post_quantum) {
        let key = pq::Identity::generate();
        Ok((encrypt_to(keys, Some(&key.to_public()))?, Box::new(key)))
    } else {
        let key = x25519::Identity::generate();
        Ok((encrypt_to(keys, Some(&key.to_public()))?, Box::new(key)))
    }
}

fn encrypt_to<'a>(
    keys: &'a [PublicKey],
    extra: Option<&'a dyn Recipient>,
) -> Result<Encryptor, Error> {
    if keys.len() > KEYS_MAX {
        return Err(Error::TooMany);
    }

    let recipients = keys.iter().map(PublicKey::recipient).chain(extra);
    Encryptor::with_recipients(recipients).map_err(|error| match error {
        age::EncryptError::IncompatibleRecipients { .. } => Error::Mixed,
        error => Error::Refused(error.to_string()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_throwaway_key_is_of_the_same_kind_as_the_others() {
        let texts = [
            x25519::Identity::generate().to_public().to_string(),
            pq::Identity::generate().to_public().to_string(),
        ];
        let keys = texts.map(|text| text.parse::<PublicKey>().unwrap());
        assert!(matches!(encryptor(&keys), Err(Error::Mixed)));

        for key in keys.chunks(1) {
            let (encryptor, throwaway) = encryptor_with_throwaway_key(key).unwrap();
            let file = encryptor
                .wrap_output(Vec::<u8>::new())
                .unwrap()
                .finish()
                .unwrap();
            let decryptor = age::Decryptor::new_buffered(&file[..]).unwrap();
            assert!(decryptor.decrypt(std::iter::once(&*throwaway)).is_ok());
        }
    }

    #[test]
    fn a_backup_has_1_to_32_keys_and_each_of_them_opens_it() {
        let identities = [(); 2].map(|()| x25519::Identity::generate());
        let keys = identities
            .each_ref()
            .map(|identity| PublicKey::Classic(identity.to_public()));
        assert!(matches!(encryptor(&[]), Err(Error::Refused(_))));
        assert!(encryptor(&vec![keys[0].clone(); 32]).is_ok());
        let too_many = vec![keys[0].clone(); 33];
        assert!(matches!(encryptor(&too_many), Err(Error::TooMany)));

        let (encryptor, _) = encryptor_with_throwaway_key(&keys).unwrap();
        let writer = encryptor.wrap_output(Vec::<u8>::new()).unwrap();
        let file = writer.finish().unwrap();
        for identity in &identities {
            let decryptor = age::Decryptor::new_buffered(&file[..]).unwrap();
            let identity: &dyn Identity = identity;
            assert!(decryptor.decrypt(std::iter::once(identity)).is_ok());
        }
    }

    #[test]
    fn a_private_key_is_recognized_in_either_case() {
        for text in ["AGE-SECRET-KEY-1HUSH", "age-secret-key-pq-1hush"] {
            assert!(matches!(text.parse::<PublicKey>(), Err(Error::PrivateKey)));
        }
    }
}
