//! Contexts of gwctl: which cluster it connects to, and with which credentials.

use phalanx_tests::gwctl::{Gwctl, formed};
use serde_json::{Value, json};

fn addresses(gwctl: &Gwctl) -> Vec<String> {
    let shown = gwctl.json("context show");
    let addresses = shown["addresses"].as_array().expect("a list").iter();
    addresses
        .map(|address| address.as_str().expect("text").to_owned())
        .collect()
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_context_learns_all_members_and_works_without_the_first_node() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(dir.path());
    cluster.join();
    cluster.join();
    gwctl.must("cluster status");
    let mut members: Vec<String> = cluster
        .nodes
        .iter()
        .map(|node| node.admin_tls.to_string())
        .collect();
    assert_eq!(addresses(&gwctl), members);

    cluster.nodes[0].kill();
    cluster.leader_among(&[1, 2]);
    let status = gwctl.json("cluster status");
    assert_eq!(status["members"].as_array().unwrap().len(), 3, "{status}");
    members.swap(0, 1);
    assert_eq!(
        addresses(&gwctl),
        members,
        "the node that answered is tried first from now on"
    );

    // A removal over the local socket drops the node's address, too.
    let removed = cluster.nodes[1].admin.id();
    cluster.nodes[0].start();
    let socket = cluster.nodes[2]
        .data
        .join("admin.sock")
        .display()
        .to_string();
    gwctl.must(&format!("--socket {socket} cluster remove {removed}"));
    let removed = cluster.nodes[1].admin_tls.to_string();
    assert!(!addresses(&gwctl).contains(&removed));

    // Without a quorum, gwctl shows the reason given by the node, even with a short timeout.
    cluster.nodes[2].kill();
    // Until the node notices the loss, it accepts changes, and their outcome is unknown.
    phalanx_tests::until_true("the node knows that it has no quorum", || {
        cluster.nodes[0].admin.status()["quorum"] == false
    });
    gwctl.fails("consumer add acme --timeout 4s", 5, "no quorum");
}

#[test]
fn commands_skip_a_removed_node_that_still_runs() {
    let first = tempfile::tempdir().unwrap();
    let second = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(first.path());
    cluster.join();
    let other = Gwctl::new(second.path());
    let token = gwctl.json("token create --role admin --label other");
    assert_eq!(
        other
            .feed("context add", token["context"].as_str().unwrap())
            .code,
        0
    );
    let [removed, member] = [0, 1].map(|node| cluster.nodes[node].admin_tls.to_string());
    assert_eq!(addresses(&other), [removed.as_str(), &member]);

    let printed = gwctl.must(&format!("cluster remove {}", cluster.nodes[0].admin.id()));
    assert!(
        printed.contains("No second node") && printed.contains("cluster rotate-secrets"),
        "{printed}"
    );
    assert_eq!(addresses(&gwctl), [member]);

    phalanx_tests::until_true("the node knows that it was removed", || {
        cluster.nodes[0].admin.status()["removed"] == true
    });
    other.must("consumer add acme");
    other.must("consumer get acme");
    other.fails(
        &format!("--address {removed} consumer list"),
        5,
        "was removed from its cluster",
    );
    other.must("cluster rotate-secrets");
}

#[test]
fn contexts_trust_the_new_ca_after_the_secrets_were_replaced() {
    let first = tempfile::tempdir().unwrap();
    let second = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(first.path());
    let other = Gwctl::new(second.path());
    let token = gwctl.json("token create --role viewer --label other");
    assert_eq!(
        other
            .feed("context add", token["context"].as_str().unwrap())
            .code,
        0
    );

    let replaced = gwctl.json("cluster rotate-secrets");
    gwctl.must("cluster status");
    other.fails(
        "cluster wait --within 5100ms",
        5,
        "Still waiting after this error",
    );
    let refused = other.run("cluster status");
    assert!(
        refused.code != 0 && refused.err.contains("gwctl context trust"),
        "{}",
        refused.err
    );
    assert_eq!(
        other
            .feed(
                "context trust -",
                replaced["ca_certificate"].as_str().unwrap()
            )
            .code,
        0
    );
    other.must("cluster status");
}

#[test]
fn a_second_administrator_needs_one_line() {
    let first = tempfile::tempdir().unwrap();
    let second = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(first.path());
    let printed = gwctl.must("token create --role viewer --label second");
    let command = printed
        .lines()
        .find(|line| line.ends_with("| gwctl context add"))
        .expect("a command");
    let line = command
        .strip_prefix("echo ")
        .and_then(|rest| rest.split(' ').next())
        .expect("a line");

    let other = Gwctl::new(second.path());
    let added = other.feed("context add", line);
    assert_eq!(added.code, 0, "{}{}", added.out, added.err);
    other.must("cluster status");
    other.fails("consumer add acme", 7, "this needs the role operator");
    assert_eq!(
        other.feed("context add", line).code,
        4,
        "a context is never replaced by accident"
    );
    assert_eq!(other.feed("context add more", "gwc1.AAAA").code, 2);

    // On the other machine, nodes may have other addresses, such as published ports of containers.
    assert_eq!(
        other
            .feed(
                "context add elsewhere --address 127.0.0.1:1,localhost:2",
                line
            )
            .code,
        0
    );
    assert_eq!(
        other.json("context show elsewhere")["addresses"],
        Value::from(vec!["127.0.0.1:1", "localhost:2"])
    );

    // The same context, created from its parts, as the first administrator of a cluster does.
    let ca = second.path().join("ca.pem");
    std::fs::write(&ca, gwctl.must("cluster ca")).unwrap();
    let address = cluster.nodes[0].admin_tls;
    let parts = format!(
        "context add parts --address {address} --ca {} --token-file -",
        ca.display()
    );
    let token = cluster.formed["admin_token"].as_str().expect("a token");
    assert_eq!(other.feed(&parts, token).code, 0);

    other.must("--context parts consumer add acme");
    other.fails(
        &format!("context add more --ca {}", ca.display()),
        2,
        "missing: --address HOST:PORT, --token-file FILE",
    );
    assert_eq!(
        other.json("context list")["items"],
        Value::from(vec!["default", "elsewhere", "parts"])
    );
}

#[test]
fn the_printed_join_command_works_on_another_machine_and_selects_its_node() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(dir.path());
    let under_sudo = gwctl
        .command("cluster token create")
        .env("SUDO_USER", "ana")
        .output()
        .unwrap();
    let under_sudo = String::from_utf8_lossy(&under_sudo.stdout);
    assert!(
        under_sudo.contains(" | sudo gwctl cluster join "),
        "{under_sudo}"
    );

    let printed = gwctl.must("cluster token create");
    let command = printed
        .lines()
        .find(|line| line.starts_with("echo "))
        .expect("a command")
        .to_owned();

    // The other machine has its own folder, and a context of another cluster.
    let machine = tempfile::tempdir().unwrap();
    let (_other_cluster, other) = formed(machine.path());
    let data = cluster.add().data.clone();
    std::os::unix::fs::symlink(&data, machine.path().join("phalanx-data")).unwrap();
    let (token, join) = command
        .strip_prefix("echo ")
        .unwrap()
        .split_once(" | gwctl ")
        .unwrap();
    let join_with = |gwctl: &Gwctl| {
        let mut command = gwctl.command(join);
        command.current_dir(machine.path());
        let joined = Gwctl::finish(command, token);
        assert_eq!(joined.code, 0, "{joined:?}");
        joined.out
    };
    gwctl.must("consumer add acme");
    join_with(&other);
    assert!(join_with(&other).contains("was already a member"));
    assert_eq!(
        other.json("context list")["items"],
        json!(["local", "test"])
    );

    // A context with a token of this cluster stays selected, and learns the new node.
    join_with(&gwctl);
    assert_eq!(gwctl.json("context list")["items"], json!(["test"]));
    assert_eq!(addresses(&gwctl).len(), 2);

    // A token or an address is never replaced by the socket, which has the role admin.
    other.fails("consumer get acme --token wrong", 7, "token");
    other.fails("consumer get acme --address 127.0.0.1:1", 7, "no token");

    // Commands for the node on this machine find it from any folder.
    other.must(&format!("cluster reconnect {}", cluster.nodes[0].peer));

    cluster.nodes[0].kill();
    other.must("consumer get acme");
}

#[test]
fn the_advice_for_a_new_admin_address_updates_the_context() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(dir.path());
    let printed = gwctl.must("token create --role viewer --label second");
    let advice = printed
        .lines()
        .find_map(|line| line.strip_prefix("gwctl "))
        .expect(&printed);

    let node = &mut cluster.nodes[0];
    node.kill();
    node.admin_tls = phalanx_tests::node::free_port();
    node.start();
    gwctl.fails("route list", 5, "gwctl cluster status --address");

    let advice = advice.replace("ADDRESS:9000", &node.admin_tls.to_string());
    phalanx_tests::until_true("the context has the new address", || {
        gwctl.run(&advice).code == 0 && gwctl.run("route list").code == 0
    });
}

#[test]
fn a_token_is_cleaned_and_checked_wherever_it_comes_from() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let token = cluster.formed["admin_token"].as_str().unwrap();
    let with_variable = |value: String| {
        gwctl
            .command("cluster status")
            .env("PHALANX_TOKEN", value)
            .output()
            .unwrap()
    };
    assert!(with_variable(format!("{token}\n")).status.success());

    let refused = with_variable(format!("Bearer {token}"));
    let error = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(2), "{error}");
    assert!(
        error.contains("PHALANX_TOKEN: character 7 is a space") && !error.contains(token),
        "{error}"
    );

    let file = dir.path().join("token");
    let from_windows = format!("\u{feff}{token}\r\n");
    std::fs::write(&file, &from_windows).unwrap();
    gwctl.must(&format!("cluster status --token-file {}", file.display()));
    assert_eq!(
        gwctl
            .feed("cluster status --token-file -", &from_windows)
            .code,
        0
    );

    let contexts = std::fs::read_to_string(&gwctl.contexts).unwrap();
    std::fs::write(
        &gwctl.contexts,
        contexts.replace(token, &format!("{token}\\n")),
    )
    .unwrap();
    gwctl.must("cluster status");
}
