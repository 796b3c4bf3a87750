//! Finds cross-site scripting (XSS).
//!
//! A value is parsed as an HTML fragment: between tags, and in an attribute with each kind of
//! quote. An attack adds an element, attribute or URL that can run a script. This is the method of
//! [libinjection](https://github.com/libinjection/libinjection) by Nick Galbreath.

mod names;
mod parts;

use std::ops::Range;

use memchr::{memchr, memchr2};

pub(crate) use self::names::character_reference;
use self::{
    names::AttributeRisk,
    parts::{Context, Part, Parts, Position, UNQUOTED},
};
use crate::work::{WorkMeter, Yielded};

/// The cost per tokenizer step, and per byte, in nanoseconds.
const STEP_COST: usize = 30;
const BYTE_COST: usize = 2;
/// The HTML contexts in which each value is parsed.
const CONTEXTS: [Context; 5] = [
    Context::Text,
    Context::Attribute(UNQUOTED),
    Context::Attribute(b'\''),
    Context::Attribute(b'"'),
    Context::Attribute(b'`'),
];

/// Finds cross-site scripting in a value. Returns the range of the match.
pub fn find_script(value: &[u8]) -> Option<Range<usize>> {
    ScriptSearch::default()
        .advance(value, &mut WorkMeter::unlimited())
        .unwrap_or_default()
}

/// A search for cross-site scripting. It can yield between HTML tokens.
#[derive(Debug, Default)]
pub(crate) struct ScriptSearch {
    /// The index in [`CONTEXTS`].
    context: usize,
    /// The position at which the search resumes after a yield.
    suspended: Option<Position>,
    /// The risk and the offset of the attribute whose value comes next.
    attribute: Option<(AttributeRisk, usize)>,
}

/// True if the value has the character that an attack needs in this context.
fn can_break_out(context: Context, value: &[u8]) -> bool {
    match context {
        Context::Text => memchr(b'<', value).is_some(),
        Context::Attribute(quote) => quote == UNQUOTED || memchr(quote, value).is_some(),
    }
}

impl ScriptSearch {
    /// Continues the search. If it yields, call it again with the same value.
    pub(crate) fn advance(
        &mut self,
        value: &[u8],
        work: &mut WorkMeter,
    ) -> Result<Option<Range<usize>>, Yielded> {
        // An element needs `<`, and an attribute `=`.
        if self.suspended.is_none() && memchr2(b'<', b'=', value).is_none() {
            return Ok(None);
        }

        while let Some(context) = CONTEXTS.get(self.context) {
            let position = match self.suspended.take() {
                None if can_break_out(*context, value) => Some(Position::new(*context)),
                suspended => suspended,
            };
            if let Some(position) = position
                && let Some(range) = self.find_from(position, value, work)?
            {
                return Ok(Some(range));
            }
            self.context += 1;
            self.attribute = None;
        }
        Ok(None)
    }

    fn find_from(
        &mut self,
        position: Position,
        value: &[u8],
        work: &mut WorkMeter,
    ) -> Result<Option<Range<usize>>, Yielded> {
        let mut parts = Parts::new(value, position);
        while !parts.is_at_end() {
            let before = parts.position();
            if work.must_yield() {
                self.suspended = Some(before);
                return Err(Yielded);
            }

            let range = parts.step().and_then(|part| self.find_in(part, value));
            let bytes_read = parts.position().offset.saturating_sub(before.offset);
            work.add(STEP_COST + bytes_read * BYTE_COST);
            if range.is_some() {
                return Ok(range);
            }
        }
        Ok(None)
    }

    /// Returns the range of the attack if this token is dangerous.
    fn find_in(&mut self, part: Part, value: &[u8]) -> Option<Range<usize>> {
        let text = |range: &Range<usize>| value.get(range.clone()).unwrap_or_default();
        match part {
            // The match includes the `<`.
            Part::Element(name) => names::is_dangerous_element(text(&name))
                .then(|| name.start.saturating_sub(1)..name.end),
            Part::Comment(comment) => {
                names::is_dangerous_comment(text(&comment)).then_some(comment)
            }
            Part::Doctype(doctype) => Some(doctype),
            Part::Attribute(name) => {
                self.attribute = Some((names::classify_attribute(text(&name)), name.start));
                None
            }
            Part::Value(attribute_value) => {
                let (risk, start) = self.attribute.take()?;
                let is_dangerous = match risk {
                    AttributeRisk::None => false,
                    AttributeRisk::Script => true,
                    AttributeRisk::Url => names::is_dangerous_url(text(&attribute_value)),
                    AttributeRisk::Name => {
                        names::classify_attribute(text(&attribute_value)) != AttributeRisk::None
                    }
                };
                is_dangerous.then_some(start..attribute_value.end)
            }
        }
    }
}

#[cfg(test)]
mod tests;
