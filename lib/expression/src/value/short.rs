//! Short strings, stored inline.

/// The maximum length in bytes. With its length byte and the enum's tag, it fills a 16-byte
/// `Value`.
const LENGTH_MAX: usize = 11;

/// A string of up to 11 bytes.
#[derive(Debug, Clone, Copy)]
#[repr(align(4))]
pub(crate) struct Short {
    length: u8,
    bytes: [u8; LENGTH_MAX],
}

impl Short {
    /// Returns `None` if the text is too long.
    pub(crate) fn new(text: &str) -> Option<Self> {
        let mut bytes = [0; LENGTH_MAX];
        bytes
            .get_mut(..text.len())?
            .copy_from_slice(text.as_bytes());
        Some(Self {
            length: u8::try_from(text.len()).ok()?,
            bytes,
        })
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }

    pub(crate) fn as_str(&self) -> &str {
        std::str::from_utf8(self.as_bytes()).unwrap_or_default()
    }
}
