//! Nodes that an installation starts with the same settings form a cluster by themselves.

use std::path::PathBuf;

use phalanx_tests::{Cluster, Node, gwctl::Gwctl, http, node::free_port, until, until_true};
use serde_json::{Value, json};

/// Nodes that were installed together, and their folder.
struct Installation {
    nodes: Vec<Node>,
    dir: tempfile::TempDir,
}

impl Installation {
    fn new(count: usize) -> Self {
        let dir = tempfile::TempDir::new().unwrap();
        let secret = dir.path().join("secret");
        std::fs::write(&secret, "0123456789abcdef0123456789abcdef\n").unwrap();
        let program: PathBuf = phalanx_tests::cluster::gwnode();
        let mut nodes: Vec<Node> = (0..count)
            .map(|at| Node::new(&program, dir.path().join(format!("node{at}")), None))
            .collect();
        let first: Vec<String> = nodes.iter().map(|node| node.peer.to_string()).collect();
        for node in &mut nodes {
            node.environment.extend([
                ("PHALANX_BOOTSTRAP".to_owned(), "auto".to_owned()),
                ("PHALANX_JOIN".to_owned(), first.join(",")),
                (
                    "PHALANX_JOIN_SECRET_FILE".to_owned(),
                    secret.display().to_string(),
                ),
            ]);
        }
        Self { nodes, dir }
    }

    /// The ids of the members, according to this node.
    fn members(&self, index: usize) -> Vec<u64> {
        let status = self.nodes[index].admin.status();
        status["members"]
            .as_array()
            .unwrap()
            .iter()
            .map(|member| member["id"].as_u64().unwrap())
            .collect()
    }

    /// How many members vote, according to this node.
    fn voters(&self, index: usize) -> usize {
        let Ok(status) = self.nodes[index]
            .admin
            .ask("GET", "/v1/cluster", &Value::Null)
        else {
            return 0;
        };
        let votes = |member: &&Value| member["role"] == "voter" || member["role"] == "leader";
        status.json()["members"]
            .as_array()
            .map_or(0, |members| members.iter().filter(votes).count())
    }
}

#[test]
fn nodes_with_the_same_secret_find_together_and_replace_a_lost_one() {
    let mut installed = Installation::new(3);
    // All at the same time, as a group of virtual machines.
    for node in &mut installed.nodes {
        node.start_in_background();
    }
    until_true("all nodes are in one cluster", || {
        (0..3).all(|at| installed.voters(at) == 3)
    });

    // An administrator of the machine needs no context.
    let gwctl = Gwctl::new(installed.dir.path());
    let data = installed.dir.path().join("node0");
    let output = gwctl
        .command("cluster status")
        .env("PHALANX_DATA", data)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");

    // The first node loses its disk. It must rejoin, and not form another cluster.
    let lost = installed.nodes[0].admin.id();
    installed.nodes[0].kill();
    std::fs::remove_dir_all(installed.dir.path().join("node0")).unwrap();
    installed.nodes[0].start_in_background();
    until_true("the first node has joined the others", || {
        installed.voters(0) == 3
    });
    assert_eq!(installed.members(0), installed.members(1));
    assert!(!installed.members(1).contains(&lost));
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_surplus_member_is_removed_when_it_is_silent_and_joins_again_by_itself() {
    let mut installed = Installation::new(3);
    for node in &mut installed.nodes {
        let settings = [
            ("CLUSTER_SIZE", "2"),
            ("REMOVE_AFTER", "5s"),
            ("PROMOTE_AFTER", "200ms"),
        ];
        node.environment
            .extend(settings.map(|(name, value)| (format!("PHALANX_{name}"), value.to_owned())));
    }

    installed.nodes[2]
        .environment
        .insert("PHALANX_MAY_VOTE".to_owned(), "off".to_owned());
    let binary = installed.dir.path().join("gwnode");
    let copied = std::process::Command::new("cp")
        .arg(&installed.nodes[2].program)
        .arg(&binary)
        .status();
    assert!(copied.unwrap().success());

    installed.nodes[2].program.clone_from(&binary);
    for node in &mut installed.nodes {
        node.start_in_background();
    }
    until_true("all nodes are in one cluster", || {
        (0..3).all(|at| installed.voters(at) == 2)
    });

    let removed = installed.nodes[2].admin.id();
    installed.nodes[2].kill();
    until_true("the leader has removed the node", || {
        installed.members(0).len() == 2
    });

    // The node learns of its removal at its start, and needs no supervisor.
    installed.nodes[2].start_in_background();
    let wait_for_rejoin = |old: u64| {
        until_true("the node has joined again", || {
            let is_new = installed
                .dir
                .path()
                .join(format!("node2/removed-{old}"))
                .is_dir();
            is_new && installed.voters(2) == 2 && installed.nodes[2].admin.is_ready()
        });
        assert_ne!(installed.nodes[2].admin.id(), old);
        until("the node knows that the config is empty", || {
            (http::get(installed.nodes[2].proxy, "/", &[]).ok()?.status == 404).then_some(())
        });
    };
    wait_for_rejoin(removed);

    // The node learns of its removal while it runs, and an upgrade has unlinked its binary.
    std::fs::remove_file(binary).unwrap();
    let removed = installed.nodes[2].admin.id();
    installed.nodes[2].pause();
    until_true("the leader has removed the node", || {
        !installed.members(0).contains(&removed)
    });
    installed.nodes[2].resume();
    wait_for_rejoin(removed);
}

#[test]
fn new_nodes_form_no_cluster_beside_a_member_that_has_lost_its_majority() {
    let mut installed = Installation::new(3);
    for node in &mut installed.nodes {
        node.environment
            .insert("PHALANX_PROMOTE_AFTER".to_owned(), "200ms".to_owned());
        node.start_in_background();
    }
    until_true("all nodes are in one cluster", || {
        (0..3).all(|at| installed.voters(at) == 3)
    });
    for node in &mut installed.nodes[..2] {
        node.kill();
    }

    let before = installed.nodes[0]
        .log_text()
        .matches("is in no cluster yet")
        .count();
    for at in [1, 0] {
        std::fs::remove_dir_all(installed.dir.path().join(format!("node{at}"))).unwrap();
        installed.nodes[at].start_in_background();
    }
    until_true(
        "the first node has found the second one twice, and still waits",
        || {
            installed.nodes[0]
                .log_text()
                .matches("is in no cluster yet")
                .count()
                >= before + 2
        },
    );
    assert!(!installed.nodes[0].admin.is_ready());

    // Only a node that has the config knows that no route matches.
    assert_eq!(
        http::get(installed.nodes[0].proxy, "/", &[])
            .unwrap()
            .status,
        503
    );
}

#[test]
fn no_cluster_is_formed_until_all_nodes_in_join_answer() {
    let mut installed = Installation::new(3);
    for node in &mut installed.nodes[..2] {
        node.start_in_background();
    }
    let third = installed.nodes[2].peer.to_string();
    until_true("the first node waits for the third one", || {
        let log = installed.nodes[0].log_text();
        log.lines()
            .any(|line| line.contains("until all nodes in `join` answer") && line.contains(&third))
    });
    assert!(!installed.nodes[0].admin.is_ready());

    installed.nodes[2].start_in_background();
    until_true("all nodes are in one cluster", || {
        (0..3).all(|at| installed.voters(at) == 3)
    });
}

#[test]
fn new_nodes_at_the_addresses_in_join_find_a_cluster_that_has_moved() {
    let mut installed = Installation::new(2);
    let first = installed.nodes[0].peer.to_string();
    for node in &mut installed.nodes {
        node.environment
            .insert("PHALANX_JOIN".to_owned(), first.clone());
        node.environment
            .insert("PHALANX_PROMOTE_AFTER".to_owned(), "200ms".to_owned());
        node.start_in_background();
    }
    until_true("both nodes vote", || {
        (0..2).all(|at| installed.voters(at) == 2)
    });

    let target = format!("/v1/cluster/members/{}", installed.nodes[0].admin.id());
    installed.nodes[1]
        .admin
        .must("DELETE", &target, &Value::Null);
    installed.nodes[0].kill();
    std::fs::remove_dir_all(installed.dir.path().join("node0")).unwrap();

    // No address in `join` leads to a member, and the new node is the only one in that list.
    installed.nodes[0].start_in_background();
    until_true("the new node has joined", || {
        (0..2).all(|at| installed.voters(at) == 2)
    });
    assert_eq!(installed.members(0), installed.members(1));
}

#[test]
fn another_secret_is_refused() {
    let installed = Installation::new(1);
    let mut cluster = Cluster::form(1);
    let mut stranger = installed.nodes.into_iter().next().unwrap();
    let other = free_port();
    let peer = cluster.nodes[0].peer;
    stranger
        .environment
        .insert("PHALANX_JOIN".to_owned(), format!("{other},{peer}"));
    stranger.start();
    until_true("the member has refused the stranger", || {
        stranger.log_text().contains("token is unknown")
    });
    assert_eq!(
        cluster
            .nodes
            .remove(0)
            .admin
            .must("GET", "/v1/cluster", &json!(null))["members"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
}

#[test]
fn the_initial_config_is_applied_once_and_an_invalid_one_stops_the_node() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(&phalanx_tests::gwnode(), dir.path().join("node"), None);
    let with_route = |route: &str| {
        let document = format!("{{version: 1, routes: {{first: {route}}}}}");
        let words = ["run", "--bootstrap", "init", "--initial-config", &document];
        words.map(str::to_owned).to_vec()
    };

    node.subcommand = with_route("{upstream: missing}");
    node.start_in_background();
    assert!(!node.wait_for_exit().success());
    let log = node.log_text();
    assert!(
        log.contains("initial_config: routes.first.upstream"),
        "{log}"
    );
    assert!(!log.contains("formed a cluster"), "{log}");

    let overlap = "version: 1
upstreams: {u: {targets: [{address: '127.0.0.1:1'}]}}
policies: {keys: {type: api-key}}
routes:
  admin: {match: [{path: {prefix: /admin}}], policies: [keys], upstream: u}
  api: {hosts: [a.example], upstream: u}";
    let words = ["run", "--bootstrap", "init", "--initial-config", overlap];
    node.subcommand = words.map(str::to_owned).to_vec();
    node.start_in_background();
    assert!(!node.wait_for_exit().success());
    let log = node.log_text();
    assert!(log.contains("with --unprotect admin"), "{log}");
    assert!(!log.contains("formed a cluster"), "{log}");

    node.subcommand = with_route("{respond: {status: 200}}");
    node.start();
    until_true("the corrected config is applied", || {
        node.admin.has_route("first")
    });

    node.admin.must("DELETE", "/v1/routes/first", &Value::Null);
    node.kill();
    node.start();
    until_true("the node accepts a change", || {
        node.admin.put_route("second", "5s").status < 300
    });
    assert!(!node.admin.has_route("first"));
}
