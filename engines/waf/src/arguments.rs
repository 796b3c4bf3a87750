//! The arguments of a request, with limits.

use crate::{body::TOO_MANY, escapes::decode_text, request::Field, unclear::Unclear};

/// The most fields of the query and of a form together. Many frameworks ignore further ones.
pub const ARGUMENTS_MAX: usize = 1000;
/// The most values of a JSON document, without lists of numbers.
const JSON_VALUES_MAX: usize = 20_000;
/// The most bytes that all names have together. Without it, a long member at the top of a JSON
/// document would be repeated in the name of each value below.
const NAME_BYTES_MAX: usize = 1 << 20;

/// Collects arguments.
#[derive(Debug)]
pub(crate) struct Arguments {
    fields: Vec<Field>,
    left: usize,
    too_many: Unclear,
    name_bytes: usize,
}

impl Arguments {
    /// A collection for a request that has this number of arguments already.
    pub(crate) fn new(count: usize) -> Self {
        let too_many = Unclear::Malformed("it has more than 1,000 arguments");
        Self { fields: Vec::new(), left: ARGUMENTS_MAX.saturating_sub(count), too_many, name_bytes: 0 }
    }

    /// A collection for the values of a JSON document. Bulk requests have many.
    pub(crate) fn for_json() -> Self {
        Self { fields: Vec::new(), left: JSON_VALUES_MAX, too_many: TOO_MANY, name_bytes: 0 }
    }

    /// Adds an argument, and a second one if applications may decode the value again.
    pub(crate) async fn add(&mut self, name: Vec<u8>, value: Vec<u8>) -> Result<(), Unclear> {
        let decoded = decode_text(&value).await.map(|value| Field { name: name.clone(), value });
        self.push(Field { name, value })?;
        decoded.map_or(Ok(()), |field| self.push(field))
    }

    fn push(&mut self, field: Field) -> Result<(), Unclear> {
        self.count()?;
        self.name_bytes += field.name.len();
        if self.name_bytes > NAME_BYTES_MAX {
            return Err(Unclear::Malformed("the names of its arguments are too long"));
        }
        self.fields.push(field);
        Ok(())
    }

    /// Counts something else that is like an argument, such as a file.
    pub(crate) fn count(&mut self) -> Result<(), Unclear> {
        self.left = self.left.checked_sub(1).ok_or(self.too_many)?;
        Ok(())
    }

    pub(crate) fn fields(&self) -> &[Field] {
        &self.fields
    }

    pub(crate) fn into_fields(self) -> Vec<Field> {
        self.fields
    }
}
