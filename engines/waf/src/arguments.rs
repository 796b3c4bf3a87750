//! The arguments of a request, with limits.

use crate::{escapes::decode_text, request::Fields, unclear::Unclear};

/// The maximum number of fields of the query and of a form together. Many frameworks ignore further
/// ones.
pub const ARGUMENTS_MAX: usize = 1000;
/// The maximum number of values of a JSON or XML document. Lists of numbers in JSON do not count.
pub(crate) const VALUES_MAX: usize = 20_000;
pub(crate) const TOO_MANY: Unclear = Unclear::Malformed("its body has more than 20,000 values");
/// The maximum total size of all names, in bytes. A long top-level JSON member name is repeated in
/// the name of every value below it.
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
    /// Returns a collector for a request that already has `count` arguments.
    pub(crate) fn new(count: usize) -> Self {
        let too_many = Unclear::Malformed("it has more than 1,000 arguments");
        Self { fields: Fields::default(), left: ARGUMENTS_MAX.saturating_sub(count), too_many, name_bytes: 0 }
    }

    /// Returns a collector for JSON values, with a higher limit for bulk requests.
    pub(crate) fn for_json() -> Self {
        Self { fields: Fields::default(), left: VALUES_MAX, too_many: TOO_MANY, name_bytes: 0 }
    }

    /// Adds an argument, and also its decoded form if applications may decode it twice.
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

    /// Counts a stored name against the size limit for names.
    pub(crate) fn count_name(&mut self, name: &[u8]) -> Result<(), Unclear> {
        self.name_bytes += name.len();
        if self.name_bytes > NAME_BYTES_MAX {
            return Err(Unclear::Malformed("the names of its arguments are too long"));
        }
        Ok(())
    }

    /// Counts another item, such as a file, against the argument limit.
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
