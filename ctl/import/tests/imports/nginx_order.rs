//! Compares the routes of random locations with the location that nginx chooses.

use gateway_proxy::CompiledConfig;
use import::Options;
use proptest::prelude::*;

use crate::{config, route};

/// A location with its modifier, and the path or expression.
type Location = (&'static str, String);

/// Returns the location that nginx chooses
/// (<https://nginx.org/en/docs/http/ngx_http_core_module.html#location>).
fn chosen(locations: &[Location], path: &str) -> Option<usize> {
    if let Some(exact) = locations
        .iter()
        .position(|(kind, text)| *kind == "=" && text == path)
    {
        return Some(exact);
    }

    let prefixes = locations.iter().enumerate();
    let prefixes = prefixes
        .filter(|(_, (kind, text))| matches!(*kind, "" | "^~") && path.starts_with(text.as_str()));
    let longest = prefixes.max_by_key(|(_, (_, text))| text.len());
    if longest.is_none_or(|(_, (kind, _))| *kind != "^~") {
        let finds = |(kind, text): &Location| {
            *kind == "~" && regex::Regex::new(text).unwrap().is_match(path)
        };
        if let Some(regex) = locations.iter().position(finds) {
            return Some(regex);
        }
    }
    longest.map(|(at, _)| at)
}

fn locations() -> impl Strategy<Value = Vec<Location>> {
    let prefix = "(/[ab]{1,2}){0,2}/?".prop_filter("a path", |path| path.starts_with('/'));
    let regex = prop_oneof![
        Just(r"\.b$".to_owned()),
        Just("^/a".to_owned()),
        Just("b".to_owned()),
        Just("^/b/a$".to_owned()),
        Just("a/|bb".to_owned()),
    ];
    let location = prop_oneof![
        4 => prefix.clone().prop_map(|path| ("", path)),
        1 => prefix.clone().prop_map(|path| ("=", path)),
        1 => prefix.prop_map(|path| ("^~", path)),
        2 => regex.prop_map(|regex| ("~", regex)),
    ];
    prop::collection::vec(location, 1..7).prop_map(|mut locations| {
        // nginx refuses the same location twice.
        let mut seen = std::collections::HashSet::new();
        locations.retain(|(kind, text)| seen.insert((*kind == "=", text.clone())));
        locations
    })
}

/// Checks that a request for each path gets to the location that nginx chooses.
fn check(locations: &[Location], paths: &[String]) -> Result<(), TestCaseError> {
    let mut text = "server { server_name a.example;\n".to_owned();
    for (at, (kind, path)) in locations.iter().enumerate() {
        text.push_str(&format!(
            "location {kind} \"{path}\" {{ proxy_pass http://t{at}:80; }}\n"
        ));
    }

    let imported = import::nginx(
        "n",
        &(text + "}"),
        &|_: &str| Vec::new(),
        &Options::default(),
    )
    .unwrap();
    let compiled = CompiledConfig::new(policies_standard::standard())
        .install(&config(&imported.document, &[]))
        .unwrap();
    for path in paths {
        let route = route(&compiled, "GET", &format!("http://a.example{path}"));
        let got = route
            .as_ref()
            .map(|name| &imported.value["routes"][name.as_str()]);

        // nginx redirects `/a` to `/a/` if only that exists.
        let slash = format!("{path}/");
        let is_redirected = locations
            .iter()
            .any(|(kind, text)| matches!(*kind, "" | "^~") && *text == slash);
        match (chosen(locations, path), got) {
            (_, Some(route)) if route.get("redirect").is_some() => {
                prop_assert!(is_redirected, "{} {}", path, imported.document)
            }
            // Closed routes refuse requests.
            (_, Some(route)) if route.get("respond").is_some() => {}
            (Some(want), Some(route)) => {
                prop_assert_eq!(
                    route["upstream"].as_str(),
                    Some(&*format!("t{want}")),
                    "{} {}",
                    path,
                    imported.document
                );
            }
            (None, None) => {}
            (want, got) => {
                prop_assert!(false, "{} {:?} {:?} {}", path, want, got, imported.document)
            }
        }
    }
    Ok(())
}

#[test]
fn two_locations_may_differ_only_in_a_final_slash() {
    let locations = [("", "/a/".to_owned()), ("", "/a".to_owned())];
    check(&locations, &["/", "/a", "/a/"].map(String::from)).unwrap();
}

#[test]
fn an_earlier_regex_wins_against_a_longer_literal_beginning() {
    let locations = [
        ("~", r"\.b$"),
        ("~", "^/a/b"),
        ("", "/a/b/a"),
        ("", "/b"),
        ("^~", "/bb/"),
        ("", "/"),
    ];
    let paths = [
        "/a/b.b", "/a/b/a", "/a/b/a.b", "/b/a.b", "/b/a", "/bb/a.b", "/a",
    ];
    check(
        &locations.map(|(kind, text)| (kind, text.to_owned())),
        &paths.map(String::from),
    )
    .unwrap();
}

#[test]
fn a_location_that_looks_like_a_pattern_keeps_its_meaning() {
    let locations = [
        ("", "/a/*"),
        ("=", "/b/:id"),
        ("~", "^/c/*$"),
        ("~", "^/d/$"),
        ("", "/"),
    ];
    let paths = [
        "/a/*", "/a/*/b", "/a/b", "/b/:id", "/b/7", "/c", "/c/7", "/d/", "/d/7",
    ];
    check(
        &locations.map(|(kind, text)| (kind, text.to_owned())),
        &paths.map(String::from),
    )
    .unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "sweeps many cases: run `cargo xtask test`"]
    fn a_request_gets_to_the_location_that_nginx_chooses(
        locations in locations(), paths in prop::collection::vec("/([ab]{1,3}/?){0,3}(\\.b)?", 12)
    ) {
        check(&locations, &paths)?;
    }
}
