//! Objects are created, changed, edited and completed with gwctl.

use std::{path::Path, process::Command};

use phalanx_tests::{
    gwctl::{Gwctl, formed},
    http, until_true,
};
use serde_json::json;

/// An editor that runs this `sed` command on the file it is given.
fn editor(dir: &Path, change: &str) -> String {
    let script = dir.join("editor");
    std::fs::write(&script, format!("sed -i '{change}' \"$1\"\n")).expect("write the editor");
    format!("sh {}", script.display())
}

#[test]
fn a_change_by_flags_keeps_every_field_that_they_do_not_name() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    gwctl.must("policy add keys --type api-key --set in.header=x-api-key");
    gwctl.must(
        "route add orders --host a.example --path /orders --to http://10.0.0.1:80 --protocol http2",
    );

    let output = gwctl.must("route set orders --policy keys --set timeout.request=5s");
    assert!(
        output.contains("  + policies: [keys]\n  + timeout.request: 5s\n"),
        "{output}"
    );

    let route = gwctl.json("route get orders");
    let want = json!({
        "hosts": ["a.example"], "match": [{"path": {"prefix": "/orders"}}], "policies": ["keys"],
        "timeout": {"request": "5s"}, "upstream": "orders",
    });
    assert_eq!(route["spec"], want);

    // `--to` changes the upstream together with the route, and keeps its other fields.
    gwctl.must("upstream set orders --health-path /healthz");
    let output = gwctl.must("route set orders --to http://10.0.0.1:80 --to http://10.0.0.2:80");
    assert!(
        output.contains("  + targets[10.0.0.2:80]: {address: 10.0.0.2:80}\n"),
        "{output}"
    );
    let upstream = gwctl.json("upstream get orders");
    assert_eq!(upstream["spec"]["protocol"], "http2");
    assert_eq!(
        upstream["spec"]["health"]["active"]["http"]["path"],
        "/healthz"
    );

    // The output of `get` can be set, but not after another change.
    for format in ["yaml", "json"] {
        let shown = gwctl.must(&format!("route get orders -o {format}"));
        let same = gwctl.feed("route set orders -f -", &shown);
        assert!(
            same.code == 0 && same.out.contains("Nothing to change"),
            "{}{}",
            same.out,
            same.err
        );
        gwctl.must(&format!("route set orders --host {format}.example"));
        let late = gwctl.feed("route set orders -f -", &shown);
        assert_eq!(late.code, 4, "{}{}", late.out, late.err);
        let copy = gwctl.feed(&format!("route add {format} --path /{format} -f -"), &shown);
        assert_eq!(copy.code, 0, "{}{}", copy.out, copy.err);
    }

    let changed = route["changed"].to_string();
    gwctl.fails(
        &format!("route set orders --host b --if-match {changed}"),
        4,
        &format!("not {changed}"),
    );
    gwctl.fails(
        "route set orders --remove hosts=json.example",
        2,
        "the last value of hosts",
    );

    let list = gwctl.must("route list");
    assert!(
        list.contains("orders  json.example") && list.contains("/orders"),
        "{list}"
    );

    gwctl.must("policy add staff --type body-limit --set max=1MiB");
    gwctl.must(
        "requirement add internal --policy staff --policy keys --for json.example/orders/admin",
    );
    let list = gwctl.must("route list --filter policy=staff");
    assert!(list.contains("  keys, staff (partly required)  "), "{list}");
    gwctl.must("requirement set internal --for /orders");
    let list = gwctl.must("route list --filter policy=staff");
    assert!(list.contains("  keys, staff (required)  "), "{list}");

    // Each command that opens a way around a requirement is refused, and names the way.
    gwctl.must("route add shop --to http://10.0.1.11:8080");
    for (command, request) in [
        (
            "requirement add admin --policy keys --for api.example/admin",
            "GET any.invalid/admin (route shop",
        ),
        (
            "route add www --host www.example --to http://10.0.1.11:8080",
            "GET www.example/admin (route www",
        ),
    ] {
        gwctl.fails(command, 1, request);
        gwctl.must(&format!("{command} --unprotect keys"));
    }

    let closed = gwctl.run("requirement set admin --for */admin");
    assert!(
        closed.code == 0 && !closed.err.contains("reaches"),
        "{}",
        closed.err
    );
}

#[test]
fn options_that_drop_a_protection_need_a_confirmation() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    gwctl.must("policy add keys --type api-key");
    gwctl.must("policy add small --type body-limit --set max=1MiB");
    gwctl.must("upstream add app --to 10.0.0.2:80");
    gwctl.must("route add all --upstream app");
    gwctl.must("route add books --host books.example --policy keys --upstream app");
    gwctl.must("requirement add staff --policy keys --for /admin");
    gwctl.must("route add closed --host www.example --path /internal --respond 403");

    let before = gwctl.json("export");
    gwctl.fails("route set closed --path /other", 1, "the fixed refusal");
    for command in [
        "route set books --policy small",
        "route set books --policy small --yes",
        "route set books --policy small --to http://10.0.0.1:80",
        "route set books --set policies=[small]",
        "route set books --remove policies",
        "route set books --host other.example",
        "route set books --path /new",
        "requirement set staff --add except=/admin/health",
        "requirement set staff --policy small",
        "requirement set staff --for /staff",
    ] {
        gwctl.fails(command, 1, "policy keys");
    }

    gwctl.fails(
        "route add books --host books.example --upstream app",
        4,
        "already exists",
    );
    assert_eq!(gwctl.json("export"), before);

    gwctl.must("route set books --add policies=small");
    let confirmed = gwctl.must("route set books --policy small --unprotect books");
    assert!(
        confirmed.contains("books loses the policy keys"),
        "{confirmed}"
    );
}

#[test]
fn a_mistyped_name_creates_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    let kinds = [
        ("consumer", "--disabled"),
        ("group", "--add aliases=Staff"),
        ("upstream", "--to 10.0.0.1:80"),
        ("policy", "--type api-key"),
        ("route", "--respond 200"),
        ("tcp-route", "--host db.example --upstream contoso"),
        ("requirement", "--policy contoso"),
    ];
    for (kind, options) in kinds {
        gwctl.must(&format!("{kind} add contoso {options}"));
        gwctl.fails(
            &format!("{kind} set contosso {options}"),
            3,
            "did you mean contoso?",
        );
    }

    let before = gwctl.json("export");
    for (kind, options) in [
        ("route", "--to http://10.0.0.1:80"),
        ("tcp-route", "--to 10.0.0.1:80"),
        ("sink", "--upstream contoso --traces 1"),
        ("floating-ip", "--ip 192.0.2.100"),
        ("certificate", "--acme --host a.example"),
    ] {
        gwctl.fails(
            &format!("{kind} set contosso {options}"),
            3,
            &format!("gwctl {kind} add contosso"),
        );
    }

    gwctl.fails("key create --consumer contosso", 3, "did you mean contoso?");
    gwctl.fails(
        "consumer set contoso --group contosso",
        1,
        "did you mean contoso?",
    );

    let copy = gwctl.feed(
        "route set contosso -f -",
        &gwctl.must("route get contoso -o yaml"),
    );
    assert_eq!(copy.code, 3, "{copy:?}");
    assert_eq!(gwctl.json("export"), before);

    let whole = gwctl.feed("consumer set acme -f -", "disabled: true");
    assert!(
        whole.code == 0 && whole.out.contains("create consumer acme"),
        "{whole:?}"
    );
}

#[test]
fn everyday_commands_of_a_team_send_no_refused_request() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    gwctl.must("team add pay --owns pay.example --target 10.2.0.0/16");
    gwctl.fails(
        "token create --role admin --team pay --label ci",
        1,
        "viewer or operator",
    );
    gwctl.fails(
        "token create --role viewer --team web --label ci",
        3,
        "no team web",
    );
    let created = gwctl.json("token create --role operator --team pay --label ci");
    assert!(gwctl.must("token list").contains("operator (team pay)"));
    let added = gwctl.feed("context add pay", created["context"].as_str().unwrap());
    assert_eq!(added.code, 0, "{added:?}");

    // For single objects, the platform needs no `--team`.
    gwctl.must("route add pay.cards --host pay.example --to http://10.2.0.7:80");
    for line in [
        "route set pay.cards --to http://10.2.0.8:80",
        "team list",
        "history",
        "traffic",
        "requests",
        "rollout status",
        "cluster status",
    ] {
        gwctl.must(&format!("{line} --context pay"));
        gwctl.must(&format!("{line} --team pay"));
    }
    let refused = gwctl.json("audit --refused");
    assert!(refused["items"].as_array().unwrap().is_empty(), "{refused}");

    gwctl.fails("audit --team pay", 7, "closed to teams");
}

#[test]
fn the_examples_in_help_texts_work_and_do_no_harm() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    let pool = "{targets: [{address: '10.0.0.1:80'}]}";
    let limit = "{type: rate-limit, by: consumer, limit: {requests: 1, per: 1s}}";
    let auth = "{type: api-key}";

    // The objects to which the examples refer.
    for (kind, others) in [
        (
            "route",
            format!("upstreams: {{shop: {pool}, shop-v2: {pool}}}\npolicies: {{keys: {auth}}}"),
        ),
        ("tcp-route", format!("upstreams: {{db-new: {pool}}}")),
        ("upstream", String::new()),
        (
            "policy",
            "routes: {orders: {respond: {status: 200}}}".to_owned(),
        ),
        ("group", format!("policies: {{per-client: {limit}}}")),
        (
            "requirement",
            format!("policies: {{shield: {{type: body-limit, max: 1MiB}}, staff: {auth}}}"),
        ),
        ("floating-ip", String::new()),
        ("team", String::new()),
        // The last kind, because its examples create a key, which can't be pruned.
        ("consumer", "groups: {gold: {}, beta: {}}".to_owned()),
    ] {
        let applied = gwctl.feed(
            "apply --prune --unprotect all-objects -f -",
            &format!("version: 1\n{others}\n"),
        );
        assert_eq!(applied.code, 0, "{}", applied.err);
        for verb in ["add", "set"] {
            run_examples(&gwctl, &format!("{kind} {verb}"));
        }
    }
}

/// Runs the examples in the help of a command. None may drop a protection, or share a limit.
fn run_examples(gwctl: &Gwctl, command: &str) {
    let help = gwctl.must(&format!("{command} --help"));
    let examples: Vec<&str> = help
        .lines()
        .skip(1)
        .take_while(|line| !line.is_empty())
        .collect();
    assert!(!examples.is_empty(), "{help}");

    let program = gwctl.command("");
    let path = Path::new(program.get_program())
        .parent()
        .expect("the program is in a folder")
        .display();
    for example in examples {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("PATH={path}:$PATH; {example}")]);
        let ran = shell
            .env("PHALANX_CONTEXT", &gwctl.contexts)
            .output()
            .expect("sh runs");
        let text =
            String::from_utf8([ran.stdout, ran.stderr].concat()).expect("the output is UTF-8");
        let is_harmful = text.contains("a protection");
        assert!(ran.status.success() && !is_harmful, "{example}: {text}");
    }
}

#[test]
fn the_limit_in_the_help_counts_each_consumer_separately() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    gwctl.must("route add orders --host orders.example --respond 200");
    run_examples(&gwctl, "policy add");
    gwctl.must("policy set plan --set limit.requests=1 --set limit.per=1h");
    gwctl.must("route add api --policy keys --policy plan --respond 200");
    for consumer in ["acme", "contoso"] {
        gwctl.must(&format!("consumer add {consumer}"));
        let issued = gwctl.json(&format!("key create --consumer {consumer} --wait all"));
        let headers = [("x-api-key", issued["key"].as_str().unwrap())];
        let status = || {
            http::get(cluster.nodes[0].proxy, "/", &headers)
                .unwrap()
                .status
        };
        assert_eq!(status(), 200, "{consumer}");
        until_true("the limit is used up", || status() == 429);
    }
}

#[test]
fn a_shell_completes_names_of_existing_objects() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    for name in ["orders", "orders-v2", "shop"] {
        gwctl.must(&format!("upstream add {name} --to 10.0.0.1:80"));
    }

    let complete = |words: &[&str]| {
        let mut command = gwctl.command("-- gwctl");
        command.env("GWCTL_COMPLETE", "fish");
        let answer = command.args(words).output().expect("gwctl runs");
        let text = String::from_utf8(answer.stdout).expect("names are UTF-8");
        text.lines()
            .map(|line| line.split('\t').next().unwrap_or_default().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        complete(&["upstream", "get", "or"]),
        ["orders", "orders-v2"]
    );
    assert_eq!(
        complete(&["route", "add", "a", "--upstream", "s"]),
        ["shop"]
    );
    assert!(!complete(&["--context", "none", "upstream", "get", ""]).contains(&"shop".to_owned()));
}

#[test]
fn concurrent_changes_by_flags_all_survive() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    gwctl.must("upstream add shop --to 10.0.0.1:80");
    // Each of these reads the upstream and writes it back as a whole.
    let ports = [81, 82, 83];
    std::thread::scope(|scope| {
        for port in ports {
            let gwctl = &gwctl;
            scope.spawn(move || {
                gwctl.must(&format!("upstream set shop --add targets=10.0.0.1:{port}"))
            });
        }
    });

    let shop = gwctl.json("upstream get shop");
    assert_eq!(
        shop["spec"]["targets"].as_array().unwrap().len(),
        1 + ports.len(),
        "{shop}"
    );
}

#[test]
fn an_object_can_be_edited_and_invalid_text_is_saved() {
    let dir = tempfile::tempdir().unwrap();
    let (_cluster, gwctl) = formed(dir.path());
    gwctl.must("route add a --path /a --respond 200:hello");
    let edited = gwctl.edit("route edit a", &editor(dir.path(), "s/hello/bye/"));
    assert!(
        edited.code == 0 && edited.out.contains("~ respond.body: hello -> bye"),
        "{}{}",
        edited.out,
        edited.err
    );

    let same = gwctl.edit("edit route a", &editor(dir.path(), "s/hello/bye/"));
    assert!(
        same.code == 0 && same.out.contains("Nothing was changed"),
        "{}{}",
        same.out,
        same.err
    );

    let wrong = gwctl.edit(
        "edit route a",
        &editor(dir.path(), "s/status: 200/status: 999/"),
    );
    assert!(
        wrong.code == 1 && wrong.err.contains("routes.a.respond.status"),
        "{}",
        wrong.err
    );

    let (_, again) = wrong
        .err
        .split_once("run `gwctl ")
        .expect("the hint has a command");
    let again = again.split('`').next().unwrap();
    let file = again
        .split_whitespace()
        .find(|word| word.ends_with(".yaml"))
        .expect("the command names the file");
    let text = std::fs::read_to_string(file).expect("the text was saved");
    std::fs::write(file, text.replace("999", "201")).unwrap();
    gwctl.must(again);
    std::fs::remove_file(file).unwrap();
    assert_eq!(
        gwctl.json("route get a")["spec"]["respond"],
        json!({"status": 201, "body": "bye"})
    );

    // Another user changes the route during the edit.
    let rival = format!(
        "PHALANX_CONTEXT={} {} route set a --respond 202; sed -i s/bye/late/",
        gwctl.contexts.display(),
        gwctl.command("").get_program().display()
    );
    let late = gwctl.edit("edit route a", &rival);
    assert!(
        late.code == 4 && late.err.contains("another user has changed"),
        "{}{}",
        late.out,
        late.err
    );

    let file = late
        .err
        .split_whitespace()
        .find(|word| word.ends_with(".yaml:"))
        .unwrap()
        .trim_end_matches(':');
    std::fs::remove_file(file).unwrap();
    gwctl.fails("edit route none", 3, "there is no route none");
}
