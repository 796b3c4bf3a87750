//! Finds the lines of values, and the scalars that have custom tags.

use std::{collections::BTreeMap, ops::Range};

use granit_parser::{Event, ScalarStyle};
use serde::de::Error as _;

use crate::{
    error::{Error, Position},
    tree::{self, Content, Node, VALUES_MAX, map_entries},
};

/// The structure of a document, with the positions of its values.
pub struct Outline {
    root: Node,
    /// The custom tags by the positions of their scalars.
    tags: BTreeMap<Position, CustomTag>,
}

struct CustomTag {
    name: &'static str,
    /// The bytes of the tag in the text.
    range: Range<usize>,
}

/// A scalar with a custom tag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tagged {
    /// The tag, such as `!value`.
    pub tag: &'static str,
    /// The text of the scalar.
    pub text: String,
    /// The path of the scalar as a JSON pointer (RFC 6901).
    pub pointer: String,
    /// The line of the scalar, starting at 1.
    pub line: usize,
}

impl Outline {
    /// Parses one document without a byte order mark. Its scalars may have one of the `allowed`
    /// tags, such as `!value`.
    ///
    /// # Errors
    /// The text is not valid YAML, exceeds a limit, or has another custom tag.
    pub fn parse(text: &str, allowed: &[&'static str]) -> Result<Self, Error> {
        let mut tags = BTreeMap::new();
        let root = tree::parse_with(text, VALUES_MAX, |event, span| {
            let Event::Scalar { tag, style, .. } = event else {
                return;
            };
            // An omitted value has no position of its own.
            if matches!(style, ScalarStyle::Plain { implicit: true, .. }) {
                return;
            }
            let Some(range) = span.tag_span().and_then(|span| span.byte_range()) else {
                return;
            };

            let tag_text = text.get(range.clone());
            if let Some(&name) = allowed.iter().find(|name| tag_text == Some(**name)) {
                // Remove the tag from the event, because the tree rejects custom tags.
                *tag = None;
                tags.insert(tree::position(&span.start), CustomTag { name, range });
            }
        })?;
        Ok(Self { root, tags })
    }

    /// Replaces the custom tags with spaces, so that all positions stay valid. `text` must be the
    /// text that was parsed.
    pub fn remove_tags(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for CustomTag { range, .. } in self.tags.values() {
            text.replace_range(range.clone(), &" ".repeat(range.len()));
        }
        text
    }

    /// Returns the scalars with custom tags, including the copies that aliases make.
    ///
    /// # Errors
    /// A key has a custom tag, or the result needs more than `bytes_max` bytes.
    pub fn tagged(&self, bytes_max: usize) -> Result<Vec<Tagged>, Error> {
        let mut budget = bytes_max;
        let mut tagged = Vec::new();
        self.collect(&self.root, &mut String::new(), &mut budget, &mut tagged)?;
        Ok(tagged)
    }

    /// Adds the tagged scalars in `node`, whose path is `pointer`. Subtracts their bytes from
    /// `budget`.
    fn collect(
        &self,
        node: &Node,
        pointer: &mut String,
        budget: &mut usize,
        tagged: &mut Vec<Tagged>,
    ) -> Result<(), Error> {
        let pointer_length = pointer.len();
        match &node.content {
            Content::Plain(text) | Content::String(text) => {
                if let Some(tag) = self.tags.get(&node.position) {
                    // Aliases can repeat a scalar many times, so the result can be far larger than
                    // the text.
                    let bytes = size_of::<Tagged>() + text.len() + pointer_length;
                    let too_large =
                        || Error::custom("the tags make this document too large").at(node.position);
                    *budget = budget.checked_sub(bytes).ok_or_else(too_large)?;
                    tagged.push(Tagged {
                        tag: tag.name,
                        text: text.to_string(),
                        pointer: pointer.clone(),
                        line: node.position.line,
                    });
                }
            }
            Content::List(items) => {
                for (index, item) in items.iter().enumerate() {
                    pointer.push('/');
                    pointer.push_str(&index.to_string());
                    self.collect(item, pointer, budget, tagged)?;
                    pointer.truncate(pointer_length);
                }
            }
            Content::Map(children) => {
                for [key, value] in map_entries(children) {
                    if self.tags.contains_key(&key.position) {
                        return Err(Error::custom("a key can't have a tag").at(key.position));
                    }
                    pointer.push('/');
                    pointer.push_str(&escape_pointer_token(key.text().unwrap_or_default()));
                    self.collect(value, pointer, budget, tagged)?;
                    pointer.truncate(pointer_length);
                }
            }
        }
        Ok(())
    }

    /// Returns the keys of the top-level map that have scalars, each with the scalar's text as it
    /// is written, such as `0x1F`.
    pub fn scalars(&self) -> impl Iterator<Item = (&str, &str)> {
        let children: &[Node] = match &self.root.content {
            Content::Map(children) => children,
            _ => &[],
        };
        map_entries(children)
            .iter()
            .filter_map(|[key, value]| Some((key.text()?, value.text()?)))
    }

    /// Returns the line of the value at a path such as `routes.a.hosts[0]`. If there is no such
    /// value, returns the line of its nearest parent. Lines start at 1.
    pub fn line(&self, path: &str) -> usize {
        let mut node = &self.root;
        let mut line = self.root.position.line;
        let mut rest = path;
        while let Some(step) = descend(node, rest) {
            node = step.child;
            line = step.line;
            rest = step.rest;
        }
        line
    }
}

/// Escapes a key for a JSON pointer (RFC 6901, section 3).
fn escape_pointer_token(key: &str) -> String {
    key.replace('~', "~0").replace('/', "~1")
}

/// The result of following one segment of a path.
struct Step<'n, 'p> {
    child: &'n Node,
    /// The line of the key or the list item.
    line: usize,
    /// The path after the segment.
    rest: &'p str,
}

/// Follows the first segment of `path`.
fn descend<'n, 'p>(node: &'n Node, path: &'p str) -> Option<Step<'n, 'p>> {
    match &node.content {
        Content::List(items) => {
            let (index, rest) = path.strip_prefix('[')?.split_once(']')?;
            let item = items.get(index.parse::<usize>().ok()?)?;
            Some(Step {
                child: item,
                line: item.line(),
                rest,
            })
        }
        Content::Map(children) => {
            let path = path.strip_prefix('.').unwrap_or(path);
            let steps = map_entries(children).iter().filter_map(|[key, child]| {
                let rest = path.strip_prefix(key.text()?)?;
                let line = key.line();
                let is_whole_segment = rest.is_empty() || rest.starts_with(['.', '[']);
                is_whole_segment.then_some(Step { child, line, rest })
            });
            // Keys may contain dots, so the longest key wins.
            steps.min_by_key(|step| step.rest.len())
        }
        Content::Plain(_) | Content::String(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_leads_to_its_line_or_to_the_line_of_its_parent() {
        let text = "top:\n  a: 1\n  a.b:\n    list:\n      - x\n      - y: 1\n        z: 2\n";
        let outline = Outline::parse(text, &[]).unwrap();
        for (path, line) in [
            ("top.a", 2),
            ("top.ab", 1),
            ("top.a.b", 3),
            ("top.a.b.list[0]", 5),
            ("top.a.b.list[1].z", 7),
            ("top.a.b.list[2]", 4),
        ] {
            assert_eq!(outline.line(path), line, "{path}");
        }
    }

    #[test]
    fn tagged_scalars_are_found_also_through_aliases() {
        let text = "é: '!v no'\na/b: &x [1, !v one]\nc: *x\n";
        let outline = Outline::parse(text, &["!v"]).unwrap();
        let at = |pointer: &str| Tagged {
            tag: "!v",
            text: "one".into(),
            pointer: pointer.into(),
            line: 2,
        };
        assert_eq!(outline.tagged(1_000).unwrap(), [at("/a~1b/1"), at("/c/1")]);
        assert_eq!(
            outline.remove_tags(text),
            "é: '!v no'\na/b: &x [1,    one]\nc: *x\n"
        );
    }

    #[test]
    fn each_copy_is_charged_for_its_pointer_and_text() {
        let long = "x".repeat(1_000);
        let aliases = ", *a".repeat(20);
        for (key, name, fits) in [
            ("k", "v", true),
            (long.as_str(), "v", false),
            ("k", long.as_str(), false),
        ] {
            let outline =
                Outline::parse(&format!("? {key}\n: [&a !v {name}{aliases}]"), &["!v"]).unwrap();
            assert_eq!(outline.tagged(10_000).is_ok(), fits);
        }
    }

    #[test]
    fn only_scalar_values_may_have_an_allowed_tag() {
        for text in ["a: !other b", "a: !v [b]", "!v a: b"] {
            assert!(
                Outline::parse(text, &["!v"])
                    .and_then(|outline| outline.tagged(1_000))
                    .is_err(),
                "{text}"
            );
        }
    }
}
