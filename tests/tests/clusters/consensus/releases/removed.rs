//! A node works with stored data that uses removed features (ADR 0124). The route `checked` has the
//! policy `body-digest`, and the upstream of the route `hedged` hedges after a percentile.

use std::path::Path;

use phalanx_tests::{http, until, until_true};
use serde_json::Value;

use super::{RELEASES, Recorded, unpack};

fn check(mut recorded: Recorded) {
    recorded.start();
    let Recorded {
        node,
        gwctl,
        expected,
        ..
    } = &recorded;
    let status = |path: &str| http::get(node.proxy, path, &[]).unwrap().status;
    let subjects = || {
        let report = node.admin.must("GET", "/v1/problems", &Value::Null);
        let problems = report["problems"].as_array().unwrap().iter();
        let stuck = problems.filter(|found| found["problem"] == "ConfigStuck");
        let mut subjects: Vec<String> = stuck
            .map(|found| found["subject"].as_str().unwrap_or("").to_owned())
            .collect();
        subjects.sort();
        subjects
    };
    let fields = ["policies.intact.type", "upstreams.hedged.hedge.after"];

    until_true("the routes are served", || status("/plain") == 200);
    assert_eq!(
        status("/checked"),
        503,
        "a route is never served without its policy"
    );
    assert_eq!(
        status("/hedged"),
        502,
        "the request is forwarded, and nothing listens at the target"
    );
    assert_eq!(
        gwctl.json(&recorded.on_socket("export")),
        expected["config"]
    );

    until_true("the doctor names the fields", || subjects() == fields);
    let refused = gwctl.feed(
        &recorded.on_socket("apply -f -"),
        &expected["config"].to_string(),
    );
    assert_ne!(refused.code, 0, "{refused:?}");

    for field in fields {
        until("the log names the field", || node.log_text().find(field));
        assert!(refused.err.contains(field), "{refused:?}");
    }
    assert!(
        refused.err.contains("was removed in version 0.2.0"),
        "{refused:?}"
    );
    assert_eq!(
        node.admin.put_route("new", "30s").status,
        200,
        "other changes work"
    );

    for repair in [
        r#"upstream set hedged --set hedge={"after":"50ms"}"#,
        "route set checked --remove policies",
        "policy delete intact --wait all",
    ] {
        gwctl.must(&recorded.on_socket(repair));
    }
    assert_eq!(status("/checked"), 200);
    until_true("the problems have ended", || subjects().is_empty());
}

#[test]
fn a_data_directory_with_removed_features_is_served_and_can_be_repaired() {
    check(Recorded::new(
        unpack(Path::new(RELEASES), "removed"),
        "data",
    ));
}

#[test]
fn a_backup_with_removed_features_is_served_and_can_be_repaired() {
    check(Recorded::restore(unpack(Path::new(RELEASES), "removed")));
}
