//! A node works with stored data that uses removed features
//! (docs/design/build.md#removed-features). The route `checked` has the policy `body-digest`, and
//! the upstream of the route `hedged` hedges after a percentile.

use std::path::Path;

use phalanx_tests::{http, until_true};
use serde_json::json;

use super::{RELEASES, Recorded, unpack};

const CLOSED: &str = "policies.intact.type";

fn check(mut recorded: Recorded) {
    recorded.start();
    let node = &recorded.node;
    let gwctl = &recorded.gwctl;
    let status = |path: &str| http::get(node.proxy, path, &[]).unwrap().status;

    assert_eq!(status("/plain"), 200);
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
    until_true("the doctor names the policy", || {
        recorded.closed_objects() == [CLOSED]
    });
    until_true("the log names the policy", || {
        node.log_text().contains(CLOSED)
    });

    let stored = &recorded.expected["config"];
    let mut upgraded = stored.clone();
    upgraded["upstreams"]["hedged"] = json!({"targets": [{"address": "127.0.0.1:1"}]});
    assert_eq!(gwctl.json(&recorded.on_socket("export")), upgraded);
    recorded.check_plan_is_empty(&upgraded);

    let refused = gwctl.feed(&recorded.on_socket("apply -f -"), &stored.to_string());
    assert_eq!(refused.code, 1, "new input is not upgraded: {refused:?}");
    assert!(
        refused.err.contains("upstreams.hedged.hedge"),
        "{refused:?}"
    );
    assert_eq!(
        node.admin.put_route("new", "30s").status,
        200,
        "other changes work"
    );

    gwctl.must(&recorded.on_socket("route set checked --remove policies"));
    gwctl.must(&recorded.on_socket("policy delete intact --wait all"));
    assert_eq!(status("/checked"), 200);
    until_true("the problem has ended", || {
        recorded.closed_objects().is_empty()
    });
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
