//! The values in the path and the query of a request.

use std::collections::BTreeMap;

use crate::{InvalidRequest, types::Shape};

/// The values for a field and for the fields in it.
#[derive(Debug, Default)]
pub(crate) struct Parameters {
    /// The values of this field.
    pub(super) texts: Vec<String>,
    /// Names the first parameter for this field in errors, such as "The query parameter `a`".
    pub(super) subject: String,
    /// The inner fields, by their indexes.
    pub(super) fields: BTreeMap<usize, Parameters>,
}

/// No values.
pub(crate) static NO_PARAMETERS: Parameters = Parameters {
    texts: Vec::new(),
    subject: String::new(),
    fields: BTreeMap::new(),
};

impl Parameters {
    /// Adds a value for the field at the end of a path of indexes.
    ///
    /// # Errors
    ///
    /// If the field has a value already and is not a list, or if a value is part of another one.
    pub(crate) fn add(
        &mut self,
        path: &[usize],
        shape: Shape,
        text: String,
        subject: &str,
    ) -> Result<(), InvalidRequest> {
        let repeated = || InvalidRequest::Content(format!("{subject} may occur only once."));
        let mut field = self;
        for index in path {
            // An enclosing field already has a value, as in `?mask=a&mask.paths=b`.
            if !field.texts.is_empty() {
                return Err(repeated());
            }
            field = field.fields.entry(*index).or_insert_with(|| Self {
                subject: subject.to_owned(),
                ..Self::default()
            });
        }

        let is_repeated = shape != Shape::List && !field.texts.is_empty();
        if is_repeated || !field.fields.is_empty() {
            return Err(repeated());
        }
        field.texts.push(text);
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }
}
