//! Redacts client request data in reports for the viewer role (docs/design/operations.md#viewers).

use model::credential::HIDDEN;

/// The parts of a limit key whose values come from the gateway, not from the client.
const GATEWAY_PROPERTIES: [&str; 6] = ["consumer", "group", "key", "route", "address", "network"];

/// Redacts header and expression values in a counter description. In
/// `consumer acme, x-tenant blue`, the value `blue` is replaced with [`HIDDEN`].
///
/// A client's value can contain commas, so everything after the first redacted value is dropped.
pub(super) fn hide_in_counter(description: &mut String) {
    let mut shown = Vec::new();
    for part in description.split_terminator(", ") {
        let (name, value) = part.split_once(' ').unwrap_or_default();
        let is_from_gateway = GATEWAY_PROPERTIES.contains(&name) && !value.contains([' ', '"']);
        if is_from_gateway {
            shown.push(part.to_owned());
            continue;
        }

        let is_name = name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte));
        shown.push(if is_name && !name.is_empty() {
            format!("{name} {HIDDEN}")
        } else {
            HIDDEN.to_owned()
        });
        break;
    }
    *description = shown.join(", ");
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the results with texts in which `#` is the placeholder.
    fn check(hide: fn(&mut String), cases: &[(&str, &str)]) {
        for (text, expected) in cases {
            let mut shown = (*text).to_owned();
            hide(&mut shown);
            assert_eq!(shown.replace(HIDDEN, "#"), *expected);
        }
    }

    #[test]
    fn counters_show_only_properties_that_the_gateway_chooses() {
        check(
            hide_in_counter,
            &[
                ("", ""),
                (
                    "consumer acme, network ::/64",
                    "consumer acme, network ::/64",
                ),
                (
                    "route a, x-tenant \"hush, route hush\"",
                    "route a, x-tenant #",
                ),
                ("x-a hush, route hush", "x-a #"),
                ("key \"hush\"", "key #"),
                ("key hush hush", "key #"),
                ("hush", "#"),
                ("group a, key b, address ::1", "group a, key b, address ::1"),
                ("request.query.a hush", "request.query.a #"),
                ("'hush'+request.query.a hush", "#"),
            ],
        );
    }
}
