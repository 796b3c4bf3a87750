//! Reads the descriptions of the keys of rate limits and quotas.

/// Returns the consumer in the description of a key, such as `consumer acme, route orders`.
pub fn consumer_in(by: &str) -> Option<&str> {
    property_in(by, "consumer")
}

/// Returns the value of a property, such as `route`, in the description of a key. Quoted values
/// come from clients, and are skipped.
pub fn property_in<'b>(by: &'b str, property: &str) -> Option<&'b str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let is_separator = |character: char| {
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        character == ',' && !is_quoted
    };
    by.split(is_separator)
        .find_map(|part| part.trim_start().strip_prefix(property)?.strip_prefix(' '))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_cannot_name_a_consumer_in_a_header() {
        assert_eq!(consumer_in("consumer acme"), Some("acme"));
        assert_eq!(
            consumer_in(r#"x-a "b\\", consumer acme, route r"#),
            Some("acme")
        );
        assert_eq!(consumer_in(r#"x-a "b\", consumer acme, c""#), None);
    }
}
