//! Tests of the work that equal sites cause.

use gateway_routes::CompiledConfig;
use model::{Config, Kind};
use serde_json::json;
use testkit::put;

use super::*;

const FILES: [(&str, &str); 4] = [
    ("a.html", "1"),
    ("b.html", "2"),
    ("admin/a.html", "3"),
    ("admin/b.html", "4"),
];

/// The numbers of groups whose requests are routed, and compared.
struct Work {
    routed: usize,
    compared: usize,
}

/// Returns three equal sites on their own hosts, each with these prefixes and their policies.
fn previews(routes: &[(&str, &[&str])]) -> CompiledConfig {
    let mut config = Config::default();
    let mut ops = vec![put(Kind::Policy, "keys", &json!({"type": "api-key"}))];
    for site in ["a", "b", "c"] {
        let spec = testkit::site(&mut config, site, json!({}), &FILES);
        ops.push(put(Kind::Site, site, &spec));
        for (index, (prefix, policies)) in routes.iter().enumerate() {
            let spec = json!({
                "hosts": [format!("{site}.example")],
                "match": [{"path": {"prefix": prefix}}],
                "policies": policies,
                "site": site,
            });
            ops.push(put(Kind::Route, &format!("{site}{index}"), &spec));
        }
    }
    let empty = CompiledConfig::new(policies_standard::standard());
    empty.install(&config.with_ops(&ops)).unwrap()
}

/// Counts the work for a change that adds all sites.
fn count_work(compiled: &CompiledConfig) -> Work {
    let view = View::new(compiled, &[]);
    let sites = list_sites(&view, &BTreeSet::from([Holder(None)]), false);
    let selected = BTreeSet::from_iter(compiled.config.sites.keys());
    let search = Search::new(&[&compiled.config], compiled.routes.len());
    let comparison = Comparison {
        selected: &selected,
        search: &search,
    };

    let mut routed = 0;
    let mut compared = BTreeSet::new();
    for group in comparison.list_groups(&sites) {
        routed += 1;
        compared.insert(list_signatures(&comparison.list_downloads(group)));
    }
    Work {
        routed,
        compared: compared.len(),
    }
}

#[test]
fn no_file_is_routed_if_all_sites_are_open_or_protected_alike() {
    for policies in [&[][..], &["keys"][..]] {
        let work = count_work(&previews(&[("/", policies)]));
        assert_eq!(work.routed, 0, "{policies:?}");
    }
}

#[test]
fn only_the_protected_files_are_routed_and_equal_requests_are_compared_once() {
    let work = count_work(&previews(&[("/", &[]), ("/admin", &["keys"])]));
    assert_eq!(work.routed, 2);
    assert_eq!(work.compared, 1);
}
