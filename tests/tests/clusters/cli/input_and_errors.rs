//! What `gwnode` and `gwctl` accept as input, and how they report errors.

use std::{
    fs::File,
    process::{Command, Stdio},
};

use phalanx_tests::{
    Admin, Cluster, Origin,
    gwctl::{Gwctl, formed},
    http,
    node::free_port,
    until, until_true,
};
use serde_json::{Value, json};

#[test]
fn all_mistakes_in_a_document_are_reported_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let document = "
version: 1
policies:
  rate: {type: rate-limit, limit: fast}
  keys: {type: api-key, in: {headr: x}}
upstreams:
  u: {targets: ['10.0.0.1:80']}
routes:
  a: {host: [a.example], upstream: u}
  b: {hosts: [b.example], upstream: none}
  c: {hosts: c.example, match: [{path: {regex: 'a('}}], respond: {status: 1}}
tcp_routes:
  t: {listeners: [x], upstream: none}
";
    let refused = gwctl.feed("apply -f -", document);
    let causes = [
        "policies.rate.limit: is the string \"fast\", but must be a rate, as {requests: 100, per: \
         1s}",
        "policies.keys.in: \"headr\" is not known: did you mean header?",
        "upstreams.u.targets[0]: is the string \"10.0.0.1:80\", but must be a target, as {address: \
         \"10.0.1.11:8080\"}",
        "routes.a.host: there is no such field: did you mean hosts?",
        "routes.b.upstream: there is no upstream none",
        "routes.c.match[0].path.regex: \"a(\" is not a regular expression: unclosed group",
        "routes.c.hosts: is the string \"c.example\", but must be a list",
        "routes.c.respond.status: ",
        "tcp_routes.t.upstream: there is no upstream none",
    ];
    assert_eq!(refused.code, 1, "{}", refused.err);

    for cause in causes {
        assert!(
            refused.err.contains(cause),
            "{cause} is missing in:\n{}",
            refused.err
        );
    }

    // One line for each error, besides the cluster and the error itself.
    assert_eq!(
        refused.err.lines().count(),
        2 + causes.len(),
        "{}",
        refused.err
    );

    // Single objects are checked as strictly, by gwctl and by the API.
    let twice = "{hosts: [a.example], hosts: [b.example], respond: {status: 200}}";
    let refused = gwctl.feed("route set a -f -", twice);
    assert!(
        refused.code == 1 && refused.err.contains("\"hosts\" occurs twice"),
        "{}",
        refused.err
    );

    let missing = "{host: [a.example], match: [{path: {prefix: a}}], respond: {status: 200}}";
    let refused = gwctl.feed("route set a -f -", missing);
    assert!(
        refused.err.contains("did you mean hosts?") && refused.err.contains("must begin with /"),
        "{}",
        refused.err
    );

    let answer = cluster
        .admin(0)
        .ask("PUT", "/v1/routes/a", &json!({"respond": 7}))
        .unwrap();
    assert_eq!(answer.status, 422);
}

#[test]
fn mistyped_names_are_errors_with_a_suggestion() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    for line in [
        "consumer add acme",
        "key create --consumer acme",
        "policy add pages --type cache",
        "route add shop --host api.example --path /shop --policy pages --to 10.0.0.1:80",
        "route add live --host api.example --path /live --upstream shop",
        "cache purge --url https://api.example/shop/7 --prefix api.example/ --route shop",
        "limits --consumer acme",
    ] {
        gwctl.must(line);
    }

    for (line, message) in [
        ("key revoke --consumer acmee", "did you mean acme?"),
        ("key create --consumer acmee", "did you mean acme?"),
        ("limits --consumer acmee", "did you mean acme?"),
        ("limits reset --consumer acmee", "did you mean acme?"),
        ("usage --policy pagse", "did you mean pages?"),
        ("history --upstream shpo", "did you mean shop?"),
        ("route delete shpo", "did you mean shop?"),
        ("cache purge --route shpo", "did you mean shop?"),
        (
            "cache purge --url https://api.exampel/shop",
            "did you mean api.example?",
        ),
        (
            "cache purge --url https://api.example/live",
            "no route with a `cache` policy",
        ),
        ("cache purge --route live", "has no `cache` policy"),
        ("cluster remove nobody", "there is no node nobody"),
        (
            "consumer add other --wait nobody",
            "there is no node nobody",
        ),
    ] {
        gwctl.fails(line, 3, message);
    }

    gwctl.fails("route set live --upstream shpo", 1, "did you mean shop?");
    gwctl.fails(
        "consumer delete acme",
        1,
        "`gwctl key revoke --consumer acme`",
    );

    // A deleted object still has a history, and nodes have names.
    let status = gwctl.json("cluster status");
    let node = status["members"][0]["name"].as_str().unwrap();
    gwctl.must(&format!("route delete live --wait {node}"));
    gwctl.must("history --route live");
    assert!(gwctl.must("cache stats").contains(&format!("\n{node} ")));
}

#[test]
fn a_short_health_interval_needs_no_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    gwctl.must(
        "upstream add u --to 127.0.0.1:1 --health-path /up --set health.active.interval=500ms",
    );
    gwctl.must("upstream set u --set health.active.timeout=200ms");
}

#[test]
fn a_backup_can_be_written_to_a_pipe() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    let file = dir.path().join("backup");
    let mut command = gwctl.command("cluster backup - --no-encryption");
    let output = command
        .current_dir(dir.path())
        .stdout(File::create(&file).unwrap())
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && errors.contains("NOT encrypted"),
        "{errors}"
    );
    assert!(!dir.path().join("-").exists());

    let restored = Cluster::restored(&file);
    until_true("the restored node is the leader", || {
        restored.admin(0).is_ready()
    });
}

#[test]
fn keys_can_be_imported_and_expired_keys_do_not_block_deletion() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let origin = Origin::start();
    let proxy = cluster.nodes[0].proxy;
    gwctl.must("consumer add acme");

    let issued = gwctl.run("key create --consumer acme");
    assert!(
        issued.err.contains("no route asks for keys"),
        "{}",
        issued.err
    );

    gwctl.must("policy add keys --type api-key");
    gwctl.must(&format!(
        "route add all --path / --policy keys --to http://{}",
        origin.address
    ));
    gwctl.must("consumer add globex");
    let issued = gwctl.run("key create --consumer globex");
    let advice = "For the policy keys, clients send the header `x-api-key: KEY`.";
    assert!(issued.err.contains(advice), "{}", issued.err);
    let id = issued.out.split_whitespace().nth(1).unwrap();
    gwctl.must(&format!("key delete {id}"));

    let imported = gwctl.feed(
        "key import - --consumer acme --ttl 30d --wait all",
        "kong-key-1\n\nkong-key-2\n",
    );
    assert!(
        imported.code == 0 && imported.err.contains("gets an additional key: acme"),
        "{}{}",
        imported.out,
        imported.err
    );
    assert!(!imported.out.contains("kong-key"), "{}", imported.out);
    assert_eq!(
        http::get(proxy, "/", &[("x-api-key", "kong-key-2")])
            .unwrap()
            .status,
        200
    );
    assert_eq!(
        http::get(proxy, "/", &[("x-api-key", "kong-key-3")])
            .unwrap()
            .status,
        401
    );

    let count = || gwctl.json("key list")["items"].as_array().map(Vec::len);
    let before = count();
    let again = gwctl.feed("key import - --consumer acme", "kong-key-1");
    assert!(
        again.code == 0 && count() == before,
        "an import can be repeated: {}",
        again.err
    );

    gwctl.must("consumer add other");
    let other = gwctl.feed("key import - --consumer other", "kong-key-1");
    assert!(
        other.code == 4 && other.err.contains("already exists"),
        "{}",
        other.err
    );
    let list = gwctl.must("key list");
    assert!(list.contains("(in ") && list.contains("never"), "{list}");

    gwctl.must("key delete --consumer acme --wait all");
    assert_eq!(
        http::get(proxy, "/", &[("x-api-key", "kong-key-2")])
            .unwrap()
            .status,
        401
    );
    gwctl.must("key create --consumer acme --ttl 1s");
    until_true("the key is expired", || {
        gwctl.must("key list").contains("(expired)")
    });
    gwctl.must("consumer delete acme");
    assert_eq!(gwctl.json("key list"), json!({"items": []}));

    gwctl.must("consumer add temp");
    gwctl.must("key create --consumer temp --ttl 1s");
    until_true("the key is expired", || {
        gwctl.must("key list").contains("(expired)")
    });
    let pruned = gwctl.feed("apply -f - --prune --unprotect all-objects", "version: 1\n");
    assert_eq!(pruned.code, 0, "{}", pruned.err);
}

#[test]
fn errors_name_a_wrong_port_and_give_only_useful_hints() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(dir.path());
    let proxy = cluster.nodes[0].proxy;
    let peer = cluster.nodes[0].peer;
    let admin = cluster.nodes[0].admin_tls;
    for port in [proxy, peer] {
        gwctl.fails(
            &format!("--address {port} cluster status"),
            5,
            "this is not an admin port",
        );
    }

    let token = cluster.token();
    let data = cluster.add().data.display().to_string();
    for port in [proxy, admin] {
        let refused = gwctl.feed(
            &format!("cluster join {port} --token-file - --data {data}"),
            &token,
        );
        let want = format!("{port} is not a peer port; the default peer port is 7000");
        assert!(
            refused.code == 1 && refused.err.contains(&want),
            "{}",
            refused.err
        );
        assert!(!refused.err.contains("hint:"), "{}", refused.err);
    }

    gwctl.fails(
        &format!("--socket {data}/admin.sock cluster status"),
        5,
        "in no cluster yet",
    );
    gwctl.fails("route get orders", 3, "`gwctl route list`");
    gwctl.fails("cluster remove 99", 3, "no member has the id 99");
    gwctl.fails("cluster token delete none", 3, "no such join token");
    gwctl.fails("token delete none", 3, "no such admin token");
}

#[test]
fn empty_variables_count_as_not_set_and_lost_output_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let run_to_end = |command: &mut Command| command.stdin(Stdio::null()).output().unwrap();
    let mut command = gwctl.command("cluster status");
    for name in ["PHALANX_ADDRESS", "PHALANX_TOKEN", "PHALANX_CA"] {
        command.env(name, "");
    }
    let status = run_to_end(&mut command);
    assert!(
        status.status.success(),
        "{}",
        String::from_utf8_lossy(&status.stderr)
    );

    // Every write to /dev/full fails.
    let full = || File::options().write(true).open("/dev/full").unwrap();
    let failed = gwctl
        .command("route get none")
        .stderr(full())
        .status()
        .unwrap();
    assert_eq!(failed.code(), Some(3));

    let node = &cluster.nodes[0];
    let health = || {
        let mut command = Command::new(&node.program);
        command.arg("health").env("PHALANX_DATA", &node.data);
        command
    };
    assert_eq!(health().stdout(full()).status().unwrap().code(), Some(0));

    let nowhere = health()
        .env("PHALANX_DATA", dir.path())
        .stderr(full())
        .status()
        .unwrap();
    assert_eq!(nowhere.code(), Some(1));

    // A node also runs if its log can't be written.
    let data = dir.path().join("data");
    let address = free_port().to_string();
    let mut unlogged = Command::new(&node.program)
        .args([
            "run",
            "--proxy",
            &address,
            "--peer",
            &free_port().to_string(),
            "--data",
        ])
        .arg(&data)
        .stderr(full())
        .spawn()
        .unwrap();
    let admin = Admin::at(&data);
    until("the node responds", || {
        admin.ask("GET", "/healthz", &Value::Null).ok()
    });
    unlogged.kill().unwrap();
    unlogged.wait().unwrap();

    let run = |name: &str, value: &str| {
        let mut command = Command::new(&node.program);
        // An invalid log level makes the node exit before it starts.
        command.args(["run", "--log", "raft=loud"]).env(name, value);
        let output = run_to_end(&mut command);
        assert_eq!(output.status.code(), Some(2));
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert_eq!(run("PHALANX_ADVERTISE", "").matches("\n  ").count(), 1);
    assert!(run("PHALANX_DATA", &"d".repeat(149)).contains("may have 96"));
}

#[test]
fn wrong_usage_is_reported_without_a_node() {
    let dir = tempfile::tempdir().unwrap();
    let gwctl = Gwctl::new(dir.path());
    std::fs::create_dir(dir.path().join("conf")).unwrap();
    std::fs::write(dir.path().join("conf/a.yaml.bak"), "routes: {}").unwrap();
    gwctl.fails(
        &format!("apply -f {}/conf", dir.path().display()),
        1,
        "a.yaml.bak: is this a document?",
    );
    gwctl.fails("apply -f none.yaml", 2, "none.yaml");
    gwctl.fails(
        &format!("--socket {} cluster status", "s".repeat(108)),
        2,
        "at most 107 bytes",
    );
    assert_eq!(
        gwctl.feed("apply -f -", "version: 1").code,
        2,
        "there is no context"
    );
    let _: Value = gwctl.json("context list");
}
