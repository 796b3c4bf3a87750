//! Measures JSON before a tree is built from it.

/// The size of a JSON document.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct JsonSize {
    /// The number of values, including the document itself. An empty list or object counts twice.
    pub(crate) values: usize,
    /// The number of members of all objects.
    pub(crate) members: usize,
    /// The total size of all strings and member names before unescaping, in bytes.
    pub(crate) text_bytes: usize,
}

impl JsonSize {
    /// Measures a document in one pass. It does not check the syntax: for invalid JSON, the result
    /// covers at least the part that a parser reads before the error.
    pub(crate) fn measure(json: &[u8]) -> Self {
        let mut size = Self {
            values: 1,
            ..Self::default()
        };
        let mut rest = json;
        while let [byte, after @ ..] = rest {
            rest = after;
            match byte {
                b'[' | b'{' | b',' => size.values += 1,
                b':' => size.members += 1,
                b'"' => {
                    let length = string_length(rest);
                    size.text_bytes += length;
                    rest = rest.get(length + 1..).unwrap_or_default();
                }
                _ => {}
            }
        }
        size
    }
}

/// Returns the offset of a string's closing quote, or its length if it is unterminated.
fn string_length(text: &[u8]) -> usize {
    let mut length = 0;
    while let Some(rest) = text.get(length..)
        && let Some(offset) = memchr::memchr2(b'"', b'\\', rest)
    {
        length += offset;
        if text[length] == b'"' {
            return length;
        }
        // Skips the backslash and the byte that it escapes.
        length += 2;
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_members_and_texts_are_counted() {
        for (json, values, members, text_bytes) in [
            ("1", 1, 0, 0),
            ("[0, [[0]]]", 5, 0, 0),
            (r#"{"a\"[": "\\", "b": {"c": null}}"#, 4, 3, 8),
            (r#"]]][[["\"#, 4, 0, 1),
        ] {
            assert_eq!(
                JsonSize::measure(json.as_bytes()),
                JsonSize {
                    values,
                    members,
                    text_bytes
                },
                "{json}"
            );
        }
    }
}
