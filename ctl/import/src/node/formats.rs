//! Parses JSON and TOML. JSON needs its own parser, because YAML lacks escaped surrogate pairs.

use std::{collections::BTreeMap, rc::Rc, sync::Arc};

use serde_json::value::RawValue;
use toml::de::{DeTable, DeValue};

use super::{Content, DEPTH_MAX, Node};
use crate::{Error, SourcePosition};

/// A file with the offsets of its line breaks.
pub(super) struct Source<'s> {
    file: Arc<str>,
    text: &'s str,
    breaks: Vec<usize>,
}

impl<'s> Source<'s> {
    pub(super) fn new(file: &str, text: &'s str) -> Self {
        Self {
            file: file.into(),
            text,
            breaks: text
                .match_indices('\n')
                .map(|(line_end, _)| line_end)
                .collect(),
        }
    }

    fn position(&self, offset: usize) -> SourcePosition {
        SourcePosition {
            file: self.file.clone(),
            line: 1 + self.breaks.partition_point(|line_end| *line_end < offset),
        }
    }

    /// Returns the position of a value, or an error if the value is nested too deeply.
    fn checked_position(&self, offset: usize, depth: usize) -> Result<SourcePosition, Error> {
        let position = self.position(offset);
        if depth > DEPTH_MAX {
            let message = format!("values are nested more than {DEPTH_MAX} levels deep");
            return Err(Error { position, message });
        }
        Ok(position)
    }

    /// Returns `None` if the text is not JSON.
    pub(super) fn parse_json(&self) -> Option<Result<Node, Error>> {
        let root: &RawValue = serde_json::from_str(self.text).ok()?;
        Some(self.convert_json(root, 0))
    }

    fn convert_json(&self, value: &RawValue, depth: usize) -> Result<Node, Error> {
        let text = value.get();
        // A raw value borrows from the file's text, so its address gives its offset.
        let offset = text.as_ptr().addr() - self.text.as_ptr().addr();
        let position = self.checked_position(offset, depth)?;
        let invalid = |error: serde_json::Error| Error {
            position: position.clone(),
            message: format!("the value is not valid JSON: {error}"),
        };
        let content = match text.bytes().next() {
            Some(b'{') => {
                let fields: BTreeMap<String, &RawValue> =
                    serde_json::from_str(text).map_err(invalid)?;
                let mut fields = Vec::from_iter(fields);
                // Restore the order of the file.
                fields.sort_by_key(|(_, value)| value.get().as_ptr().addr());
                let fields = fields
                    .into_iter()
                    .map(|(key, value)| Ok((key, self.convert_json(value, depth + 1)?)));
                Content::Map(fields.collect::<Result<_, Error>>()?)
            }
            Some(b'[') => {
                let items: Vec<&RawValue> = serde_json::from_str(text).map_err(invalid)?;
                let items = items
                    .into_iter()
                    .map(|item| self.convert_json(item, depth + 1));
                Content::List(items.collect::<Result<_, Error>>()?)
            }
            Some(b'"') => Content::Scalar(serde_json::from_str(text).map_err(invalid)?),
            Some(b'n') => Content::Null,
            _ => Content::Scalar(text.to_owned()),
        };
        Ok(Node {
            position,
            content,
            usage: Rc::default(),
        })
    }

    pub(super) fn parse_toml(&self) -> Result<Node, Error> {
        let root = DeTable::parse(self.text).map_err(|error| Error {
            position: self.position(error.span().map_or(0, |span| span.start)),
            message: format!("the text is not valid TOML: {}", error.message()),
        })?;
        self.convert_toml(&DeValue::Table(root.into_inner()), 0, 0)
    }

    fn convert_toml(
        &self,
        value: &DeValue<'_>,
        offset: usize,
        depth: usize,
    ) -> Result<Node, Error> {
        let position = self.checked_position(offset, depth)?;
        let content = match value {
            DeValue::Table(table) => {
                let mut fields = Vec::new();
                for (key, value) in table {
                    let node = self.convert_toml(value.get_ref(), key.span().start, depth + 1)?;
                    fields.push((key.get_ref().to_string(), node));
                }
                // Restore the order of the file.
                fields.sort_by_key(|(_, node)| node.position.line);
                Content::Map(fields)
            }
            DeValue::Array(items) => {
                let items = items
                    .iter()
                    .map(|item| self.convert_toml(item.get_ref(), item.span().start, depth + 1));
                Content::List(items.collect::<Result<_, Error>>()?)
            }
            DeValue::String(text) => Content::Scalar(text.to_string()),
            DeValue::Integer(number) => Content::Scalar(number.to_string()),
            DeValue::Float(number) => Content::Scalar(number.to_string()),
            DeValue::Boolean(flag) => Content::Scalar(flag.to_string()),
            DeValue::Datetime(time) => Content::Scalar(time.to_string()),
        };
        Ok(Node {
            position,
            content,
            usage: Rc::default(),
        })
    }
}
