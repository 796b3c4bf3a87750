//! A node works with the data of two builds from before 0.1.0. Their objects have fields that were
//! renamed since, and their stores have another layout.

use std::path::Path;

use serde_json::Value;
use tempfile::TempDir;

use super::{RELEASES, Recorded, unpack};

fn unpack_commit(commit: &str) -> TempDir {
    unpack(&Path::new(RELEASES).join("commits"), commit)
}

fn started(mut recorded: Recorded) -> Recorded {
    recorded.start();
    recorded
}

fn names(objects: &Value) -> Vec<&String> {
    let entries = objects.as_object().into_iter().flatten();
    entries.map(|(name, _)| name).collect()
}

fn check(recorded: &Recorded) {
    recorded.check_usage();
    recorded.check_api_key();
    recorded.check_admin_token();
    assert_eq!(recorded.closed_objects(), Vec::<String>::new());

    let exported = recorded.gwctl.json(&recorded.on_socket("export"));
    for (kind, objects) in recorded.expected["config"].as_object().unwrap() {
        assert_eq!(names(&exported[kind]), names(objects), "{kind}");
    }
    recorded.check_plan_is_empty(&exported);
    assert_eq!(recorded.node.admin.put_route("new", "30s").status, 200);
}

/// This build had no feature levels, history or statistics.
#[test]
fn the_data_directory_and_the_backup_of_ad6b6f7dc_open() {
    check(&started(Recorded::new(unpack_commit("ad6b6f7dc"), "data")));
    check(&started(Recorded::restore(unpack_commit("ad6b6f7dc"))));
}

/// This build had 17 feature levels. Its backups had no statistics.
#[test]
fn the_data_directory_and_the_backup_of_55df2e98_open() {
    let recorded = started(Recorded::new(unpack_commit("55df2e98"), "data"));
    recorded.check_records();
    check(&recorded);
    check(&started(Recorded::restore(unpack_commit("55df2e98"))));
}
