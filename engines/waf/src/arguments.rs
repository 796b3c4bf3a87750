//! The arguments of a request, with limits.

use crate::{escapes::decode_text, request::Fields, unclear::Unclear};

/// The maximum number of fields of the query and of a form together. Many frameworks ignore further
/// ones.
pub const ARGUMENTS_MAX: usize = 1000;
/// The maximum number of values of a JSON or XML document. Lists of numbers in JSON do not count.
pub(crate) const VALUES_MAX: usize = 20_000;
pub(crate) const TOO_MANY: Unclear = Unclear::Malformed("its body has more than 20,000 values");
/// The maximum number of bytes that all names have together. Without it, a long member at the top
/// of a JSON document would be repeated in the name of each value below.
const NAME_BYTES_MAX: usize = 1 << 20;

/// Collects arguments.
#[derive(Debug)]
pub(crate) struct Arguments {
    fields: Fields,
    left: usize,
    too_many: Unclear,
    name_bytes: usize,
}

impl Arguments {
    /// A collection for a request that has this number of arguments already.
    pub(crate) fn new(count: usize) -> Self {
        let too_many = Unclear::Malformed("it has more than 1,000 arguments");
        Self { fields: Fields::default(), left: ARGUMENTS_MAX.saturating_sub(count), too_many, name_bytes: 0 }
    }

    /// A collection for the values of a JSON document. Bulk requests have many.
    pub(crate) fn for_json() -> Self {
        Self { fields: Fields::default(), left: VALUES_MAX, too_many: TOO_MANY, name_bytes: 0 }
    }

    /// Adds an argument, and a second one if applications may decode the value again.
    pub(crate) async fn add(&mut self, name: &[u8], value: &[u8]) -> Result<(), Unclear> {
        let decoded = decode_text(value).await;
        self.push(name, value)?;
        decoded.map_or(Ok(()), |value| self.push(name, &value))
    }

    fn push(&mut self, name: &[u8], value: &[u8]) -> Result<(), Unclear> {
        self.count()?;
        self.count_name(name)?;
        self.fields.push(name, value);
        Ok(())
    }

    /// Counts the bytes of a name that is kept for a value.
    pub(crate) fn count_name(&mut self, name: &[u8]) -> Result<(), Unclear> {
        self.name_bytes += name.len();
        if self.name_bytes > NAME_BYTES_MAX {
            return Err(Unclear::Malformed("the names of its arguments are too long"));
        }
        Ok(())
    }

    /// Counts something else that is like an argument, such as a file.
    pub(crate) fn count(&mut self) -> Result<(), Unclear> {
        self.left = self.left.checked_sub(1).ok_or(self.too_many)?;
        Ok(())
    }

    pub(crate) fn fields(&self) -> &Fields {
        &self.fields
    }

    pub(crate) fn into_fields(self) -> Fields {
        self.fields
    }
}
