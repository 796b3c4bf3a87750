//! Strings with macros: `.%{request_headers.host}`.

use std::borrow::Cow;

use super::{error::RuleError, names::Names, target::RuleTarget};

#[derive(Debug, Clone)]
pub(super) enum Part {
    Text(Vec<u8>),
    /// The first value of a target.
    Value(Box<RuleTarget>),
}

/// A string with macros.
#[derive(Debug, Clone, Default)]
pub(super) struct Template(Vec<Part>);

impl Template {
    pub(super) fn parse(text: &str, names: &mut Names) -> Result<Self, RuleError> {
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some((before, from_name)) = rest.split_once("%{")
            && let Some((name, after)) = from_name.split_once('}')
        {
            // A macro writes `tx.score` for the target `TX:score`.
            let target = RuleTarget::parse(&name.replacen('.', ":", 1), names)?;
            parts.push(Part::Text(before.into()));
            parts.push(Part::Value(Box::new(target)));
            rest = after;
        }
        parts.push(Part::Text(rest.into()));

        let mut template = Self(parts);
        template.merge_literals();
        Ok(template)
    }

    /// Merges adjacent literal parts, and removes empty ones.
    fn merge_literals(&mut self) {
        let mut parts: Vec<Part> = Vec::with_capacity(self.0.len());
        for part in self.0.drain(..) {
            match (parts.last_mut(), part) {
                (_, Part::Text(text)) if text.is_empty() => {}
                (Some(Part::Text(last)), Part::Text(text)) => last.extend(text),
                (_, part) => parts.push(part),
            }
        }
        self.0 = parts;
    }

    /// Returns the text of a template without macros.
    pub(super) fn constant(&self) -> Option<&[u8]> {
        match self.0.as_slice() {
            [] => Some(b""),
            [Part::Text(text)] => Some(text),
            _ => None,
        }
    }

    /// Returns the text before the first macro.
    pub(super) fn prefix(&self) -> &[u8] {
        if let Some(Part::Text(text)) = self.0.first() {
            text
        } else {
            b""
        }
    }

    /// Returns the targets of the macros.
    pub(super) fn targets(&self) -> impl Iterator<Item = &RuleTarget> {
        self.0.iter().filter_map(|part| match part {
            Part::Value(target) => Some(&**target),
            Part::Text(_) => None,
        })
    }

    /// Replaces macros whose values are known with literals.
    pub(super) fn fold(&mut self, expand: impl Fn(&RuleTarget) -> Option<Vec<u8>>) {
        for part in &mut self.0 {
            if let Part::Value(target) = part
                && let Some(value) = expand(target)
            {
                *part = Part::Text(value);
            }
        }
        self.merge_literals();
    }

    /// Returns the text. `add` appends the value of a target.
    pub(super) fn render(&self, mut add: impl FnMut(&RuleTarget, &mut Vec<u8>)) -> Cow<'_, [u8]> {
        if let Some(text) = self.constant() {
            return Cow::Borrowed(text);
        }
        let mut output = Vec::new();
        for part in &self.0 {
            match part {
                Part::Text(text) => output.extend(text),
                Part::Value(target) => add(target, &mut output),
            }
        }
        Cow::Owned(output)
    }
}
