//! Cache tags, which let a purge select responses.

use http::{HeaderMap, HeaderName};
use sfv::{BareItem, List, ListEntry, Parser};

use crate::judge::Unstorable;

/// The standard tag header, which is also passed on to clients (RFC 9875).
const CACHE_GROUPS: HeaderName = HeaderName::from_static("cache-groups");
/// The maximum number of tags of a response.
const TAGS_MAX: usize = 256;
/// The maximum length of a tag, in bytes.
const TAG_BYTES_MAX: usize = 1024;

/// Returns the tags in these headers. `Cache-Groups` is a list of strings (RFC 9651). The other
/// headers are lists with spaces or commas.
///
/// # Errors
/// There are too many tags, or a tag is too long or malformed. A purge could miss the response.
pub fn read(headers: &HeaderMap, names: &[HeaderName]) -> Result<Vec<String>, Unstorable> {
    let mut tags = Vec::new();
    for name in names {
        for line in headers.get_all(name) {
            if *name == CACHE_GROUPS {
                let list = Parser::new(line.as_bytes())
                    .parse::<List>()
                    .map_err(|_| Unstorable::Tags)?;
                for member in &list {
                    tags.push(group_name(member).ok_or(Unstorable::Tags)?.to_owned());
                }
            } else {
                let text = line.to_str().map_err(|_| Unstorable::Tags)?;
                let list = text
                    .split(|character: char| character.is_ascii_whitespace() || character == ',');
                tags.extend(list.filter(|tag| !tag.is_empty()).map(str::to_owned));
            }
            if tags.len() > TAGS_MAX {
                return Err(Unstorable::Tags);
            }
        }
    }

    let has_oversized_tag = tags.iter().any(|tag| tag.len() > TAG_BYTES_MAX);
    if has_oversized_tag {
        Err(Unstorable::Tags)
    } else {
        Ok(tags)
    }
}

/// Returns the group name in a `Cache-Groups` member. The RFC requires quotes, but targets often
/// omit them.
fn group_name(member: &ListEntry) -> Option<&str> {
    let ListEntry::Item(item) = member else {
        return None;
    };
    match &item.bare_item {
        BareItem::String(name) => Some(name.as_str()),
        BareItem::Token(name) => Some(name.as_str()),
        _ => None,
    }
}

/// Adds the tags of a stored response to the tags of the 304 that confirms it. A 304 may omit them.
///
/// # Errors
/// There are too many tags together.
pub fn add_stored(tags: &mut Vec<String>, stored: &[String]) -> Result<(), Unstorable> {
    for tag in stored {
        if !tags.contains(tag) {
            tags.push(tag.clone());
        }
    }
    if tags.len() > TAGS_MAX {
        Err(Unstorable::Tags)
    } else {
        Ok(())
    }
}

/// Removes the tag headers that are hidden from clients.
pub fn remove(headers: &mut HeaderMap, names: &[HeaderName]) {
    for name in names.iter().filter(|name| **name != CACHE_GROUPS) {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn no_group_is_overlooked() {
        let read = |value| {
            read(
                &HeaderMap::from_iter([(CACHE_GROUPS, HeaderValue::from_static(value))]),
                &[CACHE_GROUPS],
            )
        };
        assert_eq!(
            read("product-42, \"shop\"").unwrap(),
            ["product-42", "shop"]
        );
        assert_eq!(
            (read("\"a\", 42"), read("(\"a\")")),
            (Err(Unstorable::Tags), Err(Unstorable::Tags))
        );
    }

    #[test]
    fn all_common_lists_are_read() {
        let names = [CACHE_GROUPS, HeaderName::from_static("surrogate-key")];
        let mut headers = HeaderMap::new();
        headers
            .try_append("cache-groups", HeaderValue::from_static("\"a 1\", \"b\""))
            .unwrap();
        headers
            .try_append("surrogate-key", HeaderValue::from_static("c  d,e"))
            .unwrap();
        headers
            .try_append("surrogate-key", HeaderValue::from_static("f"))
            .unwrap();
        assert_eq!(
            read(&headers, &names).unwrap(),
            ["a 1", "b", "c", "d", "e", "f"]
        );

        remove(&mut headers, &names);
        assert!(headers.contains_key("cache-groups") && headers.len() == 1);
        headers
            .try_append(
                "surrogate-key",
                base::header_value::from_text("x ".repeat(257)).unwrap(),
            )
            .unwrap();
        assert_eq!(read(&headers, &names), Err(Unstorable::Tags));

        headers.remove("surrogate-key");
        headers
            .try_append("cache-groups", HeaderValue::from_static("\"c"))
            .unwrap();
        assert_eq!(read(&headers, &names), Err(Unstorable::Tags));
    }

    #[test]
    fn a_response_has_at_most_256_readable_tags_of_1_kib() {
        let names = [HeaderName::from_static("surrogate-key")];
        for (value, is_valid) in [
            ("x ".repeat(256), true),
            ("x".repeat(1024), true),
            ("x".repeat(1025), false),
            ("caf\u{e9}".to_owned(), false),
        ] {
            let line = HeaderValue::from_bytes(value.as_bytes()).unwrap();
            let headers = HeaderMap::from_iter([(names[0].clone(), line)]);
            assert_eq!(read(&headers, &names).is_ok(), is_valid, "{value}");
        }

        let stored: Vec<_> = (0..256).map(|number: u16| number.to_string()).collect();
        assert_eq!(add_stored(&mut vec!["0".to_owned()], &stored), Ok(()));
        let with_new = add_stored(&mut vec!["new".to_owned()], &stored);
        assert_eq!(with_new, Err(Unstorable::Tags));
    }
}
