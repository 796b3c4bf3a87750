//! Paths such as `customer.mail` and `items[].price`.

use crate::{Diagnostic, JSON_LEVELS_MAX};

/// A step of a path from a value to a part of it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// The member of an object with this name.
    Member(Box<str>),
    /// Each element of a list.
    Each,
}

/// Parses a path such as `customer.mail`, `items[].price` or `customer['e.mail']`.
///
/// # Errors
///
/// If the path is malformed, empty, or has too many levels.
pub fn parse(path: &str) -> Result<Vec<Step>, Diagnostic> {
    let error_at = |rest: &str, message: &str| {
        let column = path[..path.len() - rest.len()].chars().count() + 1;
        Err(Diagnostic {
            column,
            message: message.to_owned(),
        })
    };

    let mut steps = Vec::new();
    let mut rest = path;
    while !rest.is_empty() {
        if steps.len() == JSON_LEVELS_MAX {
            return error_at(rest, "the path has too many levels");
        }
        if let Some(after) = rest.strip_prefix("[]") {
            steps.push(Step::Each);
            rest = after;
            continue;
        }
        if let Some(quoted) = rest.strip_prefix("['") {
            let Some((name, after)) = quoted.split_once("']") else {
                return error_at(rest, "the name has no end: write ['NAME']");
            };
            steps.push(Step::Member(name.into()));
            rest = after;
            continue;
        }

        if !steps.is_empty() {
            let Some(after) = rest.strip_prefix('.') else {
                return error_at(rest, "expected `.`, `[]` or `['NAME']`");
            };
            rest = after;
        }

        let end = rest.find(['.', '[', ']', '\'', '"']).unwrap_or(rest.len());
        if end == 0 {
            return error_at(rest, "expected a name");
        }
        steps.push(Step::Member(rest[..end].into()));
        rest = &rest[end..];
    }

    if steps.is_empty() {
        error_at(rest, "the path is empty")
    } else {
        Ok(steps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_consist_of_names_and_lists() {
        let member = |name: &str| Step::Member(name.into());
        assert_eq!(
            parse("items[].price").unwrap(),
            [member("items"), Step::Each, member("price")]
        );
        assert_eq!(
            parse("[]['a.b'].x-y").unwrap(),
            [Step::Each, member("a.b"), member("x-y")]
        );

        for (path, column) in [
            ("", 1),
            ("a.", 3),
            ("a..b", 3),
            ("a[0]", 2),
            ("a[]b", 4),
            ("é['x", 2),
        ] {
            assert_eq!(parse(path).unwrap_err().column, column, "{path}");
        }
    }
}
