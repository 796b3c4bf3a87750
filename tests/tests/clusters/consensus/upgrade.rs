//! Tests a rolling upgrade under traffic. New features wait until the last node is upgraded. Until
//! one is used, all nodes can return to the older build (docs/design/consensus.md#feature-levels).
//!
//! The older build is the real `gwnode`. With `PHALANX_FEATURE_LEVEL`, a debug build simulates the
//! next release, in which freezing the config is the new feature.

use std::collections::BTreeMap;

use phalanx_tests::{Cluster, Load, Node, Origin, gwnode, until_true};
use serde_json::{Value, json};

/// The feature level of the real build.
const FEATURE_LEVEL: u32 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Build {
    Older,
    Newer,
}

/// Sets the build with which the node starts the next time.
fn install(node: &mut Node, build: Build) {
    let name = "PHALANX_FEATURE_LEVEL";
    match build {
        Build::Older => node.environment.remove(name),
        Build::Newer => node
            .environment
            .insert(name.to_owned(), (FEATURE_LEVEL + 1).to_string()),
    };
}

/// Stops a node and starts it with this build, and waits until it takes traffic again.
fn replace(cluster: &mut Cluster, index: usize, build: Build) {
    let node = &mut cluster.nodes[index];
    assert!(node.stop().success(), "the node shuts down gracefully");
    install(node, build);
    node.start();
    until_true("the node is ready", || cluster.admin(index).is_ready());
}

/// Freezes the config through this node. Returns the reason if the cluster refuses that.
fn freeze(cluster: &Cluster, index: usize) -> Option<String> {
    let answer = cluster.admin(index).ask(
        "PUT",
        "/v1/cluster/freeze",
        &json!({"reason": "moving house"}),
    );
    let answer = answer.expect("the node responds");
    (answer.status != 204).then(|| {
        answer.json()["detail"]
            .as_str()
            .expect("a reason")
            .to_owned()
    })
}

/// True if the reason names this node. All nodes have the name of this machine, so the id follows
/// the name.
fn names_node(reason: &str, id: u64) -> bool {
    reason
        .split([' ', ',', ';'])
        .any(|word| word.ends_with(&format!("#{id}")))
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn a_new_feature_waits_for_the_last_node_and_until_then_all_can_go_back() {
    let mut cluster = Cluster::form(3);
    let origin = Origin::start();
    cluster.route_to(&origin, 0);
    let load = Load::start_balanced(&cluster.members(), 6, 600, "/load");
    for build in [Build::Newer, Build::Older] {
        for index in 0..3 {
            replace(&mut cluster, index, build);
            load.wait_for_requests(100);
        }
    }

    let ids = [0, 1, 2].map(|index| cluster.admin(index).id());
    for index in 0..3 {
        replace(&mut cluster, index, Build::Newer);
        load.wait_for_requests(100);
        assert_eq!(
            cluster
                .admin(index)
                .put_route(&format!("after-{index}"), "10s")
                .status,
            200
        );

        let older = &ids[index + 1..];
        if !older.is_empty() {
            until_true(
                "the cluster names the nodes to upgrade, and no others",
                || {
                    let refused = freeze(&cluster, index).expect("the feature has to wait");
                    let named: Vec<&u64> =
                        ids.iter().filter(|id| names_node(&refused, **id)).collect();
                    let status = cluster.admin(index).status();
                    assert_eq!(
                        status["feature_level"], FEATURE_LEVEL,
                        "an upgrade alone raises nothing"
                    );
                    let is_shown = status["held_back_by"] == json!(older);
                    refused.contains("upgrade") && named.into_iter().eq(older) && is_shown
                },
            );
        }
    }

    until_true(
        "the last node is upgraded, so the feature can be used",
        || freeze(&cluster, 1).is_none(),
    );

    let refused = cluster.admin(2).put_route("frozen", "10s");
    assert_eq!(refused.status, 503);
    assert!(
        refused.json()["detail"]
            .as_str()
            .unwrap()
            .contains("moving house"),
        "{}",
        refused.json()
    );

    cluster
        .admin(0)
        .must("DELETE", "/v1/cluster/freeze", &Value::Null);
    assert_eq!(cluster.admin(2).put_route("thawed", "10s").status, 200);
    assert_eq!(
        cluster.admin(2).status()["feature_level"],
        FEATURE_LEVEL + 1
    );
    assert_eq!(cluster.admin(2).status()["held_back_by"], Value::Null);
    load.stop_without_failure();

    an_older_node_can_t_join(&mut cluster);
    an_older_build_refuses_the_data_folder(&mut cluster);
}

#[test]
fn the_upgrade_alone_raises_no_level_and_the_doctor_says_how_to_raise_it() {
    let mut cluster = Cluster::form_of(gwnode(), BTreeMap::new(), 1);
    let has_note = |cluster: &Cluster| {
        let report = cluster.admin(0).must("GET", "/v1/problems", &Value::Null);
        report["notes"]
            .to_string()
            .contains("gwctl cluster raise-level")
    };
    assert!(!has_note(&cluster));

    replace(&mut cluster, 0, Build::Newer);
    until_true("the doctor says how to raise the level", || {
        has_note(&cluster)
    });
    let admin = cluster.admin(0);
    assert_eq!(admin.status()["feature_level"], FEATURE_LEVEL);
    admin.must("POST", "/v1/cluster/raise-level", &Value::Null);
    assert_eq!(admin.status()["feature_level"], FEATURE_LEVEL + 1);
    assert!(!has_note(&cluster));
}

fn an_older_node_can_t_join(cluster: &mut Cluster) {
    cluster.add();
    let body = json!({"address": cluster.nodes[0].peer.to_string(), "token": cluster.token()});
    for (build, status) in [(Build::Older, 409), (Build::Newer, 201)] {
        let node = &mut cluster.nodes[3];
        assert!(node.stop().success(), "the node shuts down gracefully");
        install(node, build);
        node.start();
        let joined = cluster
            .admin(3)
            .ask("POST", "/v1/cluster/join", &body)
            .unwrap();
        assert_eq!(joined.status, status, "{}", joined.json());
        let says_what_to_do = joined.json()["detail"]
            .as_str()
            .is_some_and(|detail| detail.contains("install"));
        assert_eq!(says_what_to_do, build == Build::Older, "{}", joined.json());
    }
}

fn an_older_build_refuses_the_data_folder(cluster: &mut Cluster) {
    let node = &mut cluster.nodes[1];
    assert!(node.stop().success(), "the node shuts down gracefully");
    install(node, Build::Older);
    assert!(!node.run_until_exit().success());
    assert!(
        node.log_text().contains("install version 99.0.0 or newer"),
        "{}",
        node.log_text()
    );
    install(node, Build::Newer);
    node.start();
    until_true("the node is ready again", || cluster.admin(1).is_ready());
}
