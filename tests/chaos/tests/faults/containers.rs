//! Tests the control of clusters in containers.

mod unchanged;

use chaos::compose::{Compose, NetworkMode, NodeOptions, Options};
use phalanx_tests::{http, links::NetworkQuality, until, until_true};
use serde_json::Value;

/// Returns the health of the node `of` as reported by the node `at`.
fn health(compose: &Compose, at: usize, of: usize) -> String {
    let name = &compose.member(of).name;
    let status = compose.member(at).admin.status();
    let members = status["members"].as_array().cloned().unwrap_or_default();
    let member = members.iter().find(|member| member["name"] == **name);
    member
        .and_then(|member| member["health"].as_str())
        .unwrap_or_default()
        .to_owned()
}

fn is_serving(compose: &Compose, index: usize) -> bool {
    http::get(compose.member(index).proxy, "/", &[]).is_ok_and(|answer| answer.status == 200)
}

/// Creates a route through a node, and returns the status of the response.
fn write(compose: &Compose, index: usize, name: &str) -> u16 {
    compose.member(index).admin.put_route(name, "2s").status
}

/// Returns the two followers and the leader.
fn roles(compose: &Compose) -> (usize, usize, usize) {
    let leader = compose.leader();
    let followers = compose.others(&[leader]);
    (followers[0], followers[1], leader)
}

/// Cuts single links, and then all links of the leader. Restores them each time.
fn test_partitions(compose: &Compose) {
    // Gossip takes a detour around a cut link, so a node is only missed if all its outgoing links
    // are cut.
    let (one, other, leader) = roles(compose);
    compose.cut_datagrams(one, other);
    compose.cut_datagrams(one, leader);
    until_true(
        "the others miss its gossip, while it receives theirs",
        || {
            let missed = health(compose, other, one) != "healthy"
                && health(compose, leader, one) != "healthy";
            missed && health(compose, one, leader) == "healthy"
        },
    );
    assert_eq!(write(compose, one, "gossip-cut"), 200);
    compose.heal();
    compose.wait_until_whole();

    compose.partition(&[compose.leader()]);
    until("the others elect a leader", || {
        compose.find_leader(&[one, other])
    });
    until_true("the isolated node rejects writes", || {
        write(compose, leader, "alone") == 503
    });
    assert!(is_serving(compose, leader));
    compose.heal();
    compose.wait_until_whole();
}

#[test]
#[ignore = "needs Docker: run `cargo xtask test`"]
fn nodes_in_containers_can_be_controlled() {
    let mut compose = Compose::up(
        3,
        Options {
            seed: 1,
            ..Options::default()
        },
    );
    compose.route_to_origins();
    assert!((0..3).all(|index| is_serving(&compose, index)));
    test_partitions(&compose);

    let links = compose.links().expect("the cluster has relays");
    links.set_quality(&NetworkQuality {
        loss_percent: 10,
        delay_ms: 10..50,
    });
    until_true("a write succeeds over bad links", || {
        write(&compose, 0, "weather") < 300
    });
    compose.heal();
    compose.wait_until_whole();

    let (follower, _, leader) = roles(&compose);
    let id = compose.member(leader).admin.id();
    let pid = compose.pid(leader);
    compose.kill(leader);
    assert_eq!(
        (compose.exit_code(leader), compose.pid(leader)),
        (Some(137), None)
    );

    until("the others elect a leader", || {
        compose.find_leader(&compose.others(&[leader]))
    });
    compose.start(leader);
    compose.wait_until_whole();
    assert_eq!(compose.member(leader).admin.id(), id);
    assert_ne!(compose.pid(leader), pid);
    assert!(is_serving(&compose, leader));

    let leader = compose.leader();
    compose.pause(leader);
    until("the others elect a leader", || {
        compose.find_leader(&compose.others(&[leader]))
    });
    compose.resume(leader);
    compose.wait_until_whole();

    assert_eq!(compose.stop(follower), 0);
    compose.change(follower, |options| {
        options
            .environment
            .insert("PHALANX_LOG_FORMAT".to_owned(), "json".to_owned());
    });
    compose.start(follower);
    compose.wait_until_whole();
    let log = compose.logs(follower);
    assert!(
        log.contains("in the cluster")
            && log.lines().last().is_some_and(|line| line.starts_with('{'))
    );

    // This also works for the first node, which formed the cluster. Now it joins.
    let old = compose.member(0).admin.id();
    compose.kill(0);
    compose.wipe(0);
    compose.remove_id(old, &[0]);
    compose.start(0);
    compose.wait_until_whole();
    assert!(compose.member(0).admin.id() > old);
    until_true("the node has caught up", || is_serving(&compose, 0));

    let added = compose.add_node(NodeOptions::default());
    compose.wait_until_whole();
    assert!(is_serving(&compose, added));
    compose.partition(&[added]);
    until_true("the new node has no quorum", || {
        compose.member(added).admin.status()["quorum"] == false
    });
    compose.heal();
    compose.wait_until_whole();
    compose.remove(added);
    compose.wait_until_whole();

    let all = compose.indexes();
    compose.kill_all(&all);
    compose.start_all(&all);
    compose.wait_until_whole();
    let output = compose.gwctl(1, &["-o", "json", "cluster", "status"]);
    assert_eq!(
        serde_json::from_str::<Value>(&output.out).unwrap()["quorum"],
        true,
        "{output:?}"
    );
}

#[test]
#[ignore = "needs Docker: run `cargo xtask test`"]
fn links_without_relays_can_be_cut() {
    let compose = Compose::up(
        3,
        Options {
            network: NetworkMode::Direct,
            ..Options::default()
        },
    );
    compose.route_to_origins();
    test_partitions(&compose);

    // A cut link stays cut if either node restarts.
    let (follower, _, leader) = roles(&compose);
    compose.partition(&[follower]);
    for index in [follower, leader] {
        compose.kill(index);
        compose.start(index);
    }
    until("the others have a leader", || {
        compose.find_leader(&compose.others(&[follower]))
    });
    until_true("the isolated node rejects writes", || {
        write(&compose, follower, "refused") == 503
    });
    compose.heal();
    compose.wait_until_whole();

    let leader = compose.leader();
    compose.disconnect(leader);
    until("the others elect a leader", || {
        compose.find_leader(&compose.others(&[leader]))
    });
    compose.connect(leader);
    compose.wait_until_whole();
}
