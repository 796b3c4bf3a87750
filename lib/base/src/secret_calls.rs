//! The syntax of `secret('NAME')` in expressions and templates.
//!
//! The config finds its references to secrets with [`find_names`], without a compiler. The compiler
//! refuses each secret that this function does not find, so no use of a secret is unknown.

/// A function whose result does not reveal its secret arguments.
struct Function {
    /// The name of the function, up to its first dot.
    family: &'static str,
    /// The positions of the arguments that may be secrets.
    positions: &'static [usize],
}

const FUNCTIONS: [Function; 2] = [
    Function {
        family: "hmac",
        positions: &[0],
    },
    Function {
        family: "secureEquals",
        positions: &[0, 1],
    },
];

/// True if the argument of `function` at this position may be a secret.
pub fn accepts_secret(function: &str, position: usize) -> bool {
    let family = function
        .split_once('.')
        .map_or(function, |(family, _)| family);
    FUNCTIONS
        .iter()
        .any(|entry| entry.family == family && entry.positions.contains(&position))
}

/// Returns the name in each `secret('NAME')` and `secret("NAME")` of a text. Returns nothing unless
/// the text mentions a function that accepts secrets, so ordinary text can contain these words.
pub fn find_names(text: &str) -> Vec<&str> {
    if !FUNCTIONS.iter().any(|entry| text.contains(entry.family)) {
        return Vec::new();
    }
    text.split("secret(")
        .skip(1)
        .filter_map(parse_argument)
        .collect()
}

/// Returns the name from a text that begins with `'NAME')` or `"NAME")`.
fn parse_argument(text: &str) -> Option<&str> {
    let quote = text
        .chars()
        .next()
        .filter(|first| matches!(first, '\'' | '"'))?;
    let (name, rest) = text[1..].split_once(quote)?;
    rest.starts_with(')').then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secrets_of_each_function_that_accepts_them_are_found() {
        for Function { family, positions } in FUNCTIONS {
            assert!(accepts_secret(family, positions[0]));
            let text =
                format!(r#"{family}(secret('a'), secret("b"), secret('c' ), secret(é), secret("#);
            assert_eq!(find_names(&text), ["a", "b"]);
        }
        assert!(!accepts_secret("sha256", 0));
        assert!(find_names("sha256(secret('a'))").is_empty());
    }
}
