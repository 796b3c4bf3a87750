//! An empty list or map is never read as "all". `tests/src/schema/empty_lists.rs` sweeps the schema
//! for fields that lack the mark.

use super::*;
use crate::{Owner, document::Document};

/// Returns the paths that are refused as empty lists or maps in a new object `x`.
fn refused_paths(kind: Kind, object: &Value) -> Vec<String> {
    let config = Config::default();
    check(&config, &change(&config, vec![put(kind, "x", object)]))
        .into_iter()
        .filter(|violation| violation.message.starts_with("is empty, "))
        .map(|violation| violation.path)
        .collect()
}

#[test]
fn an_empty_list_or_map_that_would_mean_all_is_refused() {
    let with_match = |matcher: Value| json!({"match": [matcher]});
    let compose = json!({"compose": {"steps": {"a": {"upstream": "u", "pick": []}}}});
    let targets = json!({"targets": [{"registry": "r", "service": "s", "tags": []}]});
    let registry = json!({"type": "kubernetes", "namespaces": []});
    let certificate = json!({"chain": "c", "key": "k", "hosts": []});
    for (kind, object, field) in [
        (Kind::Route, json!({"hosts": []}), "hosts"),
        (Kind::Route, json!({"match": []}), "match"),
        (
            Kind::Route,
            with_match(json!({"methods": []})),
            "match[0].methods",
        ),
        (
            Kind::Route,
            with_match(json!({"headers": {}})),
            "match[0].headers",
        ),
        (
            Kind::Route,
            with_match(json!({"query": {}})),
            "match[0].query",
        ),
        (Kind::Route, compose, "compose.steps.a.pick"),
        (Kind::TcpRoute, json!({"hosts": []}), "hosts"),
        (Kind::TcpRoute, json!({"listeners": []}), "listeners"),
        (
            Kind::Requirement,
            json!({"policies": ["p"], "for": []}),
            "for",
        ),
        (Kind::Upstream, targets, "targets[0].tags"),
        (Kind::Registry, registry, "namespaces"),
        (Kind::Certificate, certificate, "hosts"),
    ] {
        let path = format!("{}.x.{field}", kind.plural());
        assert_eq!(refused_paths(kind, &object), [path]);
    }
}

#[test]
fn an_empty_list_that_means_none_is_accepted() {
    let route = json!({"match": [{}], "policies": [], "labels": {}, "upstream": "u"});
    assert_eq!(refused_paths(Kind::Route, &route), [""; 0]);
}

#[test]
fn the_export_of_a_stored_empty_list_changes_nothing() {
    let route = json!({"hosts": [], "respond": {"status": 200}});
    let config = Config::default().with_ops(&[put(Kind::Route, "x", &route)]);
    assert_eq!(config.count(Kind::Route), 1);

    let exported = Document::export(&config, Owner::Platform).to_string();
    let document = Document::read(&exported).unwrap();
    assert!(document.change(&config).ops.is_empty());
}
