//! Hides the content of clients' requests in reports for viewers
//! ([ADR 0084](../../../../docs/adr/0084-viewers-see-structure.md)).

use model::{
    api::{ReportedFinding, StoredPage},
    credential::HIDDEN,
};

/// The properties by which limits count, as far as the gateway and not the client chooses their
/// values.
const OWN_PROPERTIES: [&str; 6] = ["consumer", "group", "key", "route", "address", "network"];

/// Hides the queries of stored pages, and their tags, which targets often make from queries.
pub(super) fn hide_in_pages(pages: &mut [StoredPage]) {
    for page in &mut *pages {
        if let Some(mark) = page.url.find('?') {
            page.url.replace_range(mark + 1.., HIDDEN);
        }
        for variant in page.variants.iter_mut().filter(|variant| !variant.tags.is_empty()) {
            variant.tags = vec![HIDDEN.to_owned()];
        }
    }
    // In the order of URLs, a viewer could find a query by adding pages before and after it.
    pages.sort_by_cached_key(|page| serde_json::to_string(page).unwrap_or_default());
}

/// Hides the value in which the firewall has found something.
pub(super) fn hide_in_finding(finding: &mut ReportedFinding) {
    hide_in_target(&mut finding.target);
    let message = finding.has_macros.then_some(&mut finding.message);
    for text in [&mut finding.value, &mut finding.matched].into_iter().chain(message) {
        if !text.is_empty() {
            HIDDEN.clone_into(text);
        }
    }
}

/// Hides the name in a target such as `ARGS:comment`, if the name is itself the inspected value or
/// is no usual name of a field.
pub(super) fn hide_in_target(target: &mut String) {
    let Some((variable, name)) = target.split_once(':') else { return };
    let is_usual = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.[]".contains(&byte));
    if variable.ends_with("_NAMES") || !(is_usual || variable == "XML") {
        *target = format!("{variable}:{HIDDEN}");
    }
}

/// Hides the values of headers and expressions in the description of a counter, such as `consumer
/// acme, x-tenant blue`. These values can contain commas, so the text ends at the first of them.
pub(super) fn hide_in_counter(by: &mut String) {
    let mut shown = Vec::new();
    for part in by.split_terminator(", ") {
        let (name, value) = part.split_once(' ').unwrap_or_default();
        if OWN_PROPERTIES.contains(&name) && !value.contains([' ', '"']) {
            shown.push(part.to_owned());
            continue;
        }
        let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte));
        shown.push(if is_name && !name.is_empty() { format!("{name} {HIDDEN}") } else { HIDDEN.to_owned() });
        break;
    }
    *by = shown.join(", ");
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
                ("consumer acme, network ::/64", "consumer acme, network ::/64"),
                ("route a, x-tenant \"hush, route hush\"", "route a, x-tenant #"),
                ("request.query.a hush", "request.query.a #"),
                ("'hush'+request.query.a hush", "#"),
            ],
        );
    }

    #[test]
    fn targets_show_only_usual_names() {
        check(
            hide_in_target,
            &[
                ("ARGS:json.items[0]", "ARGS:json.items[0]"),
                ("XML:/*", "XML:/*"),
                ("ARGS_NAMES:hush", "ARGS_NAMES:#"),
                ("ARGS:json.ana@example.com", "ARGS:#"),
            ],
        );
    }

    #[test]
    fn the_order_of_pages_says_nothing_about_their_queries() {
        let shown = |queries: [(&str, &str); 2]| {
            let mut pages = queries.map(|(query, route)| StoredPage {
                route: route.to_owned(),
                url: format!("http://a/?{query}"),
                variants: Vec::new(),
                not_stored: None,
            });
            hide_in_pages(&mut pages);
            serde_json::to_string(&pages).unwrap()
        };
        assert_eq!(shown([("a", "client"), ("m", "viewer")]), shown([("m", "viewer"), ("z", "client")]));
    }
}
