//! The arguments of a request, with limits.

use crate::{
    escapes::decode_text, graphql, request::Fields, unclear::Unclear, yielding::YieldPoints,
};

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
    /// The number of arguments that may still be added.
    remaining: usize,
    /// The error for an argument beyond that limit.
    limit_error: Unclear,
    /// The total size of the stored names.
    name_bytes: usize,
    /// True if the limits are lifted. See [`Self::tolerant`].
    is_tolerant: bool,
}

impl Arguments {
    /// Returns a collector for a request that already has `count` arguments.
    pub(crate) fn new(count: usize) -> Self {
        let limit_error = Unclear::Malformed("it has more than 1,000 arguments");
        Self {
            remaining: ARGUMENTS_MAX.saturating_sub(count),
            limit_error,
            ..Self::for_json()
        }
    }

    /// Returns a collector for JSON values, with a higher limit for bulk requests.
    pub(crate) fn for_json() -> Self {
        Self {
            fields: Fields::default(),
            remaining: VALUES_MAX,
            limit_error: TOO_MANY,
            name_bytes: 0,
            is_tolerant: false,
        }
    }

    /// Lifts the limits if `is_tolerant`. Values beyond the limit for names are stored without a
    /// name.
    pub(crate) fn tolerant(self, is_tolerant: bool) -> Self {
        Self {
            remaining: if is_tolerant {
                usize::MAX
            } else {
                self.remaining
            },
            is_tolerant,
            ..self
        }
    }

    /// True if the limits are lifted.
    pub(crate) fn is_tolerant(&self) -> bool {
        self.is_tolerant
    }

    /// Adds a field of a form. Its name has no indexes, even if it looks like the name of a value
    /// in JSON.
    pub(crate) async fn add_field(&mut self, name: &[u8], value: &[u8]) -> Result<(), Unclear> {
        if self.would_drop(name) {
            self.add_text(b"", name).await?;
        } else if name.starts_with(b"json.") {
            self.keep_next_name_whole();
        }
        self.add(name, value).await
    }

    /// Adds an argument. Of a GraphQL query, only the values are added.
    pub(crate) async fn add(&mut self, name: &[u8], value: &[u8]) -> Result<(), Unclear> {
        let values = if graphql::is_query_name(name) {
            graphql::values(value).await
        } else {
            None
        };
        let Some(values) = values else {
            return self.add_text(name, value).await;
        };
        if values.is_empty() {
            // Rules still have to see the name of the argument.
            return self.push(name, b"");
        }

        let mut yielding = YieldPoints::default();
        for value in values {
            self.add_text(name, &value).await?;
            yielding.reach(self.fields.bytes().len()).await;
        }
        Ok(())
    }

    /// Adds a value, and also its decoded form if applications may decode it twice.
    async fn add_text(&mut self, name: &[u8], value: &[u8]) -> Result<(), Unclear> {
        let decoded = decode_text(value).await;
        self.push(name, value)?;
        if let Some(decoded) = decoded {
            self.push(name, &decoded)?;
        }
        Ok(())
    }

    fn push(&mut self, name: &[u8], value: &[u8]) -> Result<(), Unclear> {
        self.count()?;
        let name = self.count_name(name)?;
        self.fields.push(name, value);
        Ok(())
    }

    /// See [`Fields::keep_next_name_whole`].
    pub(crate) fn keep_next_name_whole(&mut self) {
        self.fields.keep_next_name_whole();
    }

    /// True if a value with this name would be stored without it. The caller must then add the new
    /// part of the name as a value, so that rules see it.
    pub(crate) fn would_drop(&self, name: &[u8]) -> bool {
        self.is_tolerant && !self.has_room_for(name)
    }

    fn has_room_for(&self, name: &[u8]) -> bool {
        self.name_bytes + name.len() <= NAME_BYTES_MAX
    }

    /// Counts a name against the size limit for names, and returns the name to store.
    pub(crate) fn count_name<'n>(&mut self, name: &'n [u8]) -> Result<&'n [u8], Unclear> {
        if self.has_room_for(name) {
            self.name_bytes += name.len();
            Ok(name)
        } else if self.is_tolerant {
            Ok(&[])
        } else {
            Err(Unclear::Malformed(
                "the names of its arguments are too long",
            ))
        }
    }

    /// Counts another item, such as a file, against the argument limit.
    pub(crate) fn count(&mut self) -> Result<(), Unclear> {
        self.remaining = self.remaining.checked_sub(1).ok_or(self.limit_error)?;
        Ok(())
    }

    pub(crate) fn fields(&self) -> &Fields {
        &self.fields
    }

    pub(crate) fn into_fields(self) -> Fields {
        self.fields
    }
}
