//! Bodies of requests and responses.

use crate::{
    Violation, fields, json,
    parameter::pairs,
    shape::Shape,
    validators::{Validators, Values},
};

/// The types that a body can have.
#[derive(Debug, Default)]
pub(crate) struct Body {
    pub(crate) types: Vec<MediaType>,
    pub(crate) is_required: bool,
    /// True if a JSON Schema checks all bodies, whatever their type says.
    pub(crate) is_always_json: bool,
}

/// A type that a body can have.
#[derive(Debug)]
pub(crate) struct MediaType {
    /// A type such as `application/json`, or a range such as `text/*`.
    pub(crate) range: String,
    /// The name of the schema, if it has one.
    pub(crate) schema: Option<String>,
    pub(crate) shape: Shape,
}

/// How a body is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Json,
    Form,
    /// The schema can't check it.
    Other,
}

impl Body {
    /// Returns a body that must be JSON, whatever its type says.
    pub(crate) fn json() -> Self {
        let json = MediaType { range: "*/*".into(), schema: Some(String::new()), shape: Shape::default() };
        Self { types: vec![json], is_required: false, is_always_json: true }
    }

    /// Returns the type of a body, and how it is read. The error has the allowed types.
    fn find(&self, content_type: Option<&str>) -> Result<(&MediaType, Format), String> {
        let own = content_type
            .unwrap_or_default()
            .split(';')
            .next()
            .unwrap_or_default()
            .trim()
            .to_ascii_lowercase();
        let matches = |range: &str| match range.strip_suffix('*') {
            Some("*/") => true,
            Some(start) => own.starts_with(start),
            None => own == range,
        };
        // The most specific range counts.
        let precision = |range: &str| if range == "*/*" { 0 } else { 1 + usize::from(!range.ends_with('*')) };
        let found =
            self.types.iter().filter(|own| matches(&own.range)).max_by_key(|own| precision(&own.range));
        let Some(found) = found else {
            let ranges: Vec<&str> = self.types.iter().map(|own| &*own.range).collect();
            return Err(format!("must be {}", ranges.join(" or ")));
        };
        let format = match &found.schema {
            None => Format::Other,
            Some(_) if self.is_always_json => Format::Json,
            Some(_) if own.ends_with("/json") || own.ends_with("+json") => Format::Json,
            Some(_) if own == "application/x-www-form-urlencoded" => Format::Form,
            Some(_) => Format::Other,
        };
        Ok((found, format))
    }

    /// True if the content must be read to check it.
    pub(crate) fn is_read(&self, content_type: Option<&str>) -> bool {
        // A wrong type matters only if there is a body.
        self.find(content_type).map_or(true, |(_, format)| format != Format::Other)
    }

    /// Returns the violations of a body. `is_expected` is true if the method needs one.
    pub(crate) fn check(
        &self,
        content_type: Option<&str>,
        body: &[u8],
        validators: &Validators,
        is_expected: bool,
    ) -> Vec<Violation> {
        let wrong = |expected: String| vec![Violation { place: "body".to_owned(), expected }];
        if body.is_empty() {
            let is_missing = self.is_required || is_expected && self.is_always_json;
            return if is_missing { wrong("is required".to_owned()) } else { Vec::new() };
        }
        let (own, format) = match self.find(content_type) {
            Ok(found) => found,
            Err(expected) => return vec![Violation { place: "headers.content-type".to_owned(), expected }],
        };
        let (value, count) = match format {
            Format::Other => return Vec::new(),
            Format::Json => match json::parse(body) {
                Ok(json) => (json.value, json.count),
                Err(expected) => return wrong(expected),
            },
            Format::Form => {
                let form = String::from_utf8_lossy(body);
                let pairs = pairs(&form);
                match fields::object(pairs.iter().map(|(name, text)| (&**name, *text)), &own.shape, "body") {
                    Ok(value) => (value, pairs.len()),
                    Err(violation) => return vec![violation],
                }
            }
        };
        let (mut violations, mut values) = (Vec::new(), Values::default());
        values.add(own.schema.as_deref().unwrap_or_default(), "body", value, count);
        validators.check(values, &mut violations);
        violations
    }
}
