//! The directives in effect in a block, including those inherited from enclosing blocks.

use super::syntax::Directive;
use crate::SourcePosition;

/// The maximum size of a value after variable expansion, in bytes.
const VALUE_BYTES_MAX: usize = 65_536;
/// The number of blocks in the scope of a server: `http` and `server`.
const SERVER_DEPTH: usize = 2;

/// The directives of nested blocks, outermost first.
#[derive(Debug, Clone)]
pub(super) struct Scope<'d> {
    blocks: Vec<&'d [Directive]>,
    /// The name and value of a variable that a `map` sets.
    mapped: Option<(&'d str, &'d str)>,
}

impl<'d> Scope<'d> {
    pub(super) fn new(outermost: &'d [Directive]) -> Self {
        Self {
            blocks: vec![outermost],
            mapped: None,
        }
    }

    /// Returns the scope of a nested block.
    pub(super) fn within(&self, block: &'d [Directive]) -> Self {
        Self {
            blocks: self.blocks.iter().copied().chain([block]).collect(),
            mapped: self.mapped,
        }
    }

    /// Returns the scope of the enclosing server.
    pub(super) fn server(&self) -> Self {
        Self {
            blocks: self.blocks.iter().copied().take(SERVER_DEPTH).collect(),
            mapped: None,
        }
    }

    /// True if the innermost block is a server.
    pub(super) fn is_server(&self) -> bool {
        self.blocks.len() == SERVER_DEPTH
    }

    /// Returns this scope with a value for a variable. The name includes the `$`.
    pub(super) fn with_variable(&self, name: &'d str, value: &'d str) -> Self {
        Self {
            blocks: self.blocks.clone(),
            mapped: Some((name, value)),
        }
    }

    /// Returns the directives with this name from the innermost block that has any. Marks them as
    /// read, and also the outer directives that they override.
    pub(super) fn all(&self, name: &str) -> Vec<&'d Directive> {
        let mut innermost = Vec::new();
        for &block in &self.blocks {
            let named = block.iter().filter(|directive| directive.name == name);
            let in_block: Vec<&Directive> = named.map(Directive::mark_read).collect();
            if !in_block.is_empty() {
                innermost = in_block;
            }
        }
        innermost
    }

    /// Returns the last directive with this name.
    pub(super) fn one(&self, name: &str) -> Option<&'d Directive> {
        self.all(name).last().copied()
    }

    /// Returns the last directive with this name, unless it is `off`.
    pub(super) fn enabled(&self, name: &str) -> Option<&'d Directive> {
        self.one(name)
            .filter(|directive| directive.first() != "off")
    }

    /// Returns the position of the last directive with this name, or `default`.
    pub(super) fn position_or(&self, name: &str, default: &SourcePosition) -> SourcePosition {
        self.one(name)
            .map_or(default, |directive| &directive.position)
            .clone()
    }

    /// Returns the first argument of a directive, or an empty string.
    pub(super) fn text(&self, name: &str) -> &'d str {
        self.one(name).map_or("", Directive::first)
    }

    /// True if the directive is `on`.
    pub(super) fn is_on(&self, name: &str) -> bool {
        self.text(name) == "on"
    }

    /// Returns the directives of the innermost block.
    pub(super) fn local_block(&self) -> &'d [Directive] {
        self.blocks.last().copied().unwrap_or_default()
    }

    /// Returns the directives of all blocks, innermost first.
    pub(super) fn blocks(&self) -> impl Iterator<Item = &'d [Directive]> {
        self.blocks.iter().rev().copied()
    }

    /// Returns the first directive with this name in the innermost block, and marks it as read.
    pub(super) fn find_local(&self, name: &str) -> Option<&'d Directive> {
        self.local_block()
            .iter()
            .find(|directive| directive.name == name)
            .map(Directive::mark_read)
    }

    /// Expands the variables to which `set` or an entry of a `map` assigns a constant.
    pub(super) fn expand_constants(&self, text: &str) -> String {
        let mut text = text.to_owned();
        // The last `set` wins, and its value may refer to variables that were set earlier.
        let directives = self.blocks().flat_map(|block| block.iter().rev());
        let constants = directives.filter_map(|directive| match &directive.arguments[..] {
            [name, value] if directive.name == "set" => Some((name.as_str(), value.as_str())),
            _ => None,
        });
        for (name, value) in constants.chain(self.mapped) {
            let Some(identifier) = name
                .strip_prefix('$')
                .filter(|identifier| !identifier.is_empty())
            else {
                continue;
            };
            // Variables that refer to each other can make the text grow exponentially.
            let growth_max = text.matches('$').count().saturating_mul(value.len());
            if growth_max + text.len() > VALUE_BYTES_MAX {
                break;
            }
            text = replace_variable(&text, identifier, value);
        }
        text
    }
}

/// Replaces `$name` and `${name}` with `value`.
fn replace_variable(text: &str, name: &str, value: &str) -> String {
    let mut parts = text.split('$');
    let mut replaced = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match strip_variable(part, name) {
            Some(rest) => replaced.extend([value, rest]),
            None => replaced.extend(["$", part]),
        }
    }
    replaced
}

/// Strips `name` or `{name}` from the text after a `$`.
fn strip_variable<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    if let Some(rest) = text.strip_prefix(name)
        && !rest.starts_with(|char: char| char.is_ascii_alphanumeric() || char == '_')
    {
        return Some(rest);
    }
    text.strip_prefix('{')?
        .strip_prefix(name)?
        .strip_prefix('}')
}
