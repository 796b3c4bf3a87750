//! `gwnode serve`: a cluster of one node that follows files.

use std::{
    fs::{self, File},
    io::Write,
    os::unix::fs::symlink,
    path::PathBuf,
};

use phalanx_tests::{
    Load, Node,
    folders::{is_served, write_file},
    gwctl::Gwctl,
    gwnode, http,
    node::free_port,
    until_true,
};
use serde_json::json;
use tempfile::TempDir;

/// A node that serves `gateway.yaml`.
struct Served {
    node: Node,
    gwctl: Gwctl,
    file: PathBuf,
    dir: TempDir,
}

/// Returns a document with a route for each name, which answers with this status.
fn routes(routes: &[(&str, u16)]) -> String {
    let route = |(name, status): &(&str, u16)| {
        format!(
            "  {name}:\n    match: [{{path: {{exact: /{name}}}}}]\n    respond: {{status: \
             {status}}}\n"
        )
    };
    format!(
        "version: 1\nroutes:\n{}",
        routes.iter().map(route).collect::<String>()
    )
}

impl Served {
    fn new(text: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let gwctl = Gwctl::new(dir.path());
        let file = dir.path().join("gateway.yaml");
        let mut node = Node::new(&gwnode(), dir.path().join("data"), None);
        node.subcommand = vec![
            "serve".to_owned(),
            "-f".to_owned(),
            file.display().to_string(),
        ];
        node.environment.insert(
            "PHALANX_CONTEXT".to_owned(),
            gwctl.contexts.display().to_string(),
        );
        fs::write(&file, text).unwrap();
        Self {
            node,
            gwctl,
            file,
            dir,
        }
    }

    fn started(text: &str) -> Self {
        let mut served = Self::new(text);
        served.start();
        served
    }

    fn start(&mut self) {
        self.node.start();
        until_true("the node is ready", || self.node.admin.is_ready());
    }

    fn restart(&mut self) {
        self.node.stop();
        self.start();
    }

    /// Runs a command that must be refused, because a save would undo it.
    fn refuses(&self, line: &str) {
        self.gwctl.fails(
            line,
            1,
            "gateway.yaml, whose next save would undo this change",
        );
    }

    fn status(&self, path: &str) -> u16 {
        http::get(self.node.proxy, path, &[]).unwrap().status
    }

    fn wait_for(&self, path: &str, status: u16) {
        until_true("the save is applied", || self.status(path) == status);
    }

    fn wait_for_log(&self, text: &str) {
        until_true(text, || self.node.log_text().contains(text));
    }
}

#[test]
fn saves_are_applied_without_a_failed_request_and_keep_the_objects_of_gwctl() {
    let mut served = Served::started(&routes(&[("a", 200), ("b", 200)]));
    assert_eq!(
        served.status("/b"),
        200,
        "a ready node has applied its file"
    );

    let load = Load::start(&[served.node.proxy], 1, 100, "/a");
    let own = "{match: [{path: {exact: /own}}], respond: {status: 200}}";
    let added = served.gwctl.feed("route add own -f -", own);
    assert_eq!(added.code, 0, "{added:?}");

    served.refuses("route set b --set respond.status=202");
    served.refuses("rollback 0 --yes");
    assert_eq!(
        served
            .node
            .admin
            .ask("DELETE", "/v1/routes/b", &json!(null))
            .unwrap()
            .status,
        422
    );

    // An editor that replaces the file.
    let temporary = served.dir.path().join("new");
    fs::write(&temporary, routes(&[("a", 200), ("c", 200)])).unwrap();
    fs::rename(&temporary, &served.file).unwrap();
    served.wait_for("/c", 200);
    assert_eq!((served.status("/b"), served.status("/own")), (404, 200));
    served.wait_for_log("create route c, delete route b");
    load.stop_without_failure();

    // The node remembers which objects came from the file, and makes no revision without a change.
    let revision = served.node.admin.routes().0;
    served.node.stop();
    served.gwctl.fails("route list", 2, "no context");
    served.start();
    assert_eq!(served.node.admin.routes().0, revision);
    served.node.stop();
    fs::write(&served.file, routes(&[("a", 200)])).unwrap();
    served.start();
    assert_eq!((served.status("/c"), served.status("/own")), (404, 200));
    served.gwctl.must("route list");
}

#[test]
fn a_failed_request_is_logged_with_its_cause_and_without_its_url() {
    let target = free_port();
    let served = Served::started(&format!(
        "version: 1\nupstreams: {{shop: {{targets: [{{address: '{target}'}}]}}}}\n\
         routes: {{shop: {{upstream: shop}}}}\n"
    ));
    assert_eq!(served.status("/hush?key=hush"), 502);

    served.wait_for_log("`gwctl requests`");
    let log = served.node.log_text();
    let line = log.lines().find(|line| line.contains("`gwctl requests`"));
    let line = line.unwrap();
    assert!(line.contains("connect_refused"), "{line}");
    assert!(line.contains(&target.to_string()), "{line}");
    assert!(!line.contains("hush"), "{line}");
}

#[test]
fn the_links_of_a_config_map_are_followed() {
    let mut served = Served::new("");
    let folder = served.dir.path().join("map");
    let publish = |version: &str, status| {
        fs::create_dir_all(folder.join(version)).unwrap();
        fs::write(
            folder.join(version).join("a.yaml"),
            routes(&[("a", status)]),
        )
        .unwrap();
        symlink(version, folder.join("..new")).unwrap();
        fs::rename(folder.join("..new"), folder.join("..data")).unwrap();
    };
    publish("..1", 200);
    symlink("..data/a.yaml", folder.join("a.yaml")).unwrap();
    served.node.subcommand[2] = folder.display().to_string();
    served.start();
    publish("..2", 202);
    served.wait_for("/a", 202);
}

#[test]
fn a_broken_file_ends_only_the_first_start() {
    let broken = "version: 1\nroutes:\n  a:\n    upstream: missing\n";
    let mut served = Served::new(broken);
    assert_eq!(served.node.run_until_exit().code(), Some(1));
    served.wait_for_log("gateway.yaml:4: routes.a.upstream: there is no upstream missing");

    fs::write(&served.file, routes(&[("a", 200)])).unwrap();
    served.start();
    let saves = [
        (Some(broken), "gateway.yaml:4"),
        (Some(""), "empty"),
        (Some("version: 1"), "no objects"),
    ];
    for (text, problem) in saves.into_iter().chain([(None, "No such file")]) {
        text.map_or_else(
            || fs::remove_file(&served.file),
            |text| fs::write(&served.file, text),
        )
        .unwrap();
        until_true(problem, || {
            served.gwctl.run("doctor -o json").out.contains(problem)
        });
        assert_eq!(served.status("/a"), 200, "{problem}");
    }

    fs::write(&served.file, routes(&[("a", 200)])).unwrap();
    until_true("the problem ends", || {
        !served.gwctl.run("doctor").out.contains("gateway.yaml")
    });

    fs::write(&served.file, broken).unwrap();
    served.node.kill();
    served.start();
    assert_eq!(served.status("/a"), 200);
    served.refuses("route set a --set respond.status=201");
    fs::write(&served.file, routes(&[("a", 202)])).unwrap();
    served.wait_for("/a", 202);
}

#[test]
fn a_file_waits_for_its_secret() {
    let policy =
        "    policies: [hook]\npolicies: {hook: {type: signature, format: github, secrets: [key]}}";
    let mut served = Served::new(&(routes(&[("a", 200)]) + policy));
    served.node.start();
    served.wait_for_log("gwctl secret set key");
    assert!(!served.node.admin.is_ready());
    assert_eq!(
        served
            .gwctl
            .feed("secret set key", "0123456789abcdef0123456789abcdef")
            .code,
        0
    );
    served.wait_for("/a", 401);
}

#[test]
fn a_consumer_with_keys_is_only_disabled() {
    let base = routes(&[("a", 200)]) + "    policies: [keys]\npolicies: {keys: {type: api-key}}\n";
    let whole = format!(
        "{base}groups: {{gold: {{}}}}\nconsumers: {{acme: {{groups: [gold]}}, idle: {{}}}}"
    );
    let served = Served::started(&whole);
    let key = served.gwctl.json("key create --consumer acme")["key"]
        .as_str()
        .unwrap()
        .to_owned();
    let wait_for = |status| {
        let answer = || http::get(served.node.proxy, "/a", &[("x-api-key", &key)]).unwrap();
        until_true("the key has its status", || answer().status == status);
    };
    wait_for(200);
    fs::write(&served.file, &base).unwrap();
    served.wait_for_log("consumer acme is no longer in");
    wait_for(403);
    served.gwctl.fails("consumer get idle", 3, "idle");
    fs::write(&served.file, &whole).unwrap();
    wait_for(200);
}

#[test]
fn a_block_outlasts_saves_and_restarts_until_somebody_ends_it() {
    let text =
        |status, consumers: &str| format!("{}consumers: {{{consumers}}}", routes(&[("a", status)]));
    let save = |served: &Served, status, consumers: &str| {
        fs::write(&served.file, text(status, consumers)).unwrap();
        served.wait_for("/a", status);
    };
    let is_blocked = |served: &Served| {
        served
            .node
            .admin
            .must("GET", "/v1/consumers/acme", &json!(null))["spec"]["disabled"]
            == true
    };

    let mut served = Served::started(&text(200, "acme: {disabled: true}"));
    served.refuses("consumer set acme --disabled=false");
    save(&served, 201, "acme: {}");
    assert!(
        !is_blocked(&served),
        "the file enables what it has disabled"
    );

    fs::write(&served.file, "{").unwrap();
    served.wait_for_log("is not applied");
    served.refuses("consumer set acme --disabled --label a=b");
    served.gwctl.must("consumer set acme --disabled");
    for (status, consumers) in [
        (200, "acme: {disabled: false, labels: {a: b}}"),
        (201, ""),
        (202, "acme: {}"),
    ] {
        save(&served, status, consumers);
        assert!(is_blocked(&served), "{consumers}");
    }
    served.restart();
    assert!(is_blocked(&served));

    served.gwctl.must("consumer set acme --disabled=false");
    served.restart();
    assert!(!is_blocked(&served));
    assert!(
        !served
            .node
            .log_text()
            .contains("a restart does not undo that")
    );
}

#[test]
fn a_restart_with_the_same_file_changes_nothing() {
    let mut served = Served::started(&routes(&[("a", 200)]));
    let serve = std::mem::replace(&mut served.node.subcommand, vec!["run".to_owned()]);
    served.restart();
    served.node.admin.must(
        "POST",
        "/v1/apply",
        &json!({"document": routes(&[("a", 403)])}),
    );

    served.node.subcommand = serve;
    served.restart();
    served.wait_for_log("Saving it again will update route a");
    served.wait_for("/a", 403);

    fs::write(&served.file, routes(&[("a", 200)])).unwrap();
    served.wait_for("/a", 200);
}

#[test]
fn a_finished_build_is_one_revision_and_doctor_reports_its_revert() {
    let with_site = |routes: String| routes + "  docs: {site: docs}\nsites: {docs: {from: dist}}\n";
    let mut served = Served::new(&with_site(routes(&[("a", 200), ("old", 200)])));
    let dist = served.dir.path().join("dist");
    write_file(&dist.join("index.html"), "first");
    served.start();
    served.gwctl.must("cluster guard 1h");
    let (before, _) = served.node.admin.routes();
    let proxy = served.node.proxy;

    // The build pauses in the middle of a file. The guard needs the requests as its baseline.
    let load = Load::start(&[proxy], 1, 100, "/index.html");
    let mut page = File::create(dist.join("index.html")).unwrap();
    page.write_all(b"half of ").unwrap();
    write_file(&dist.join("app.js"), "script");
    let second = with_site(routes(&[("a", 200)]));
    fs::write(&served.file, &second).unwrap();
    load.wait_for_requests(300);
    assert_eq!(served.node.admin.routes().0, before);

    page.write_all(b"the second").unwrap();
    drop(page);
    let is_released = || is_served(&dist, proxy, "docs.example") && served.status("/old") == 404;
    until_true("the build is served", is_released);
    assert_eq!(served.node.admin.routes().0, before + 1);

    let revert = format!("revert {} --yes --wait all", before + 1);
    served.gwctl.must(&revert);
    until_true("doctor reports the difference", || {
        let report = served.gwctl.run("doctor -o json").out;
        report.contains("Saving it again will update site docs, delete route old")
    });
    assert_eq!(http::get(proxy, "/", &[]).unwrap().body, b"first");
    assert_eq!(served.status("/old"), 200);

    served.gwctl.must("cluster guard off");
    fs::write(&served.file, &second).unwrap();
    until_true("the build is served again", is_released);
    load.stop_without_failure();
}

#[test]
fn a_cluster_that_has_grown_no_longer_follows_the_file() {
    let mut served = Served::started(&routes(&[("a", 200)]));
    let mut other = Node::new(&gwnode(), served.dir.path().join("other"), None);
    other.start();
    let token = served
        .node
        .admin
        .must("POST", "/v1/cluster/tokens", &json!({}));
    let request = json!({"address": served.node.peer.to_string(), "token": token["token"]});
    other.admin.must("POST", "/v1/cluster/join", &request);
    served.wait_for_log("is no longer followed");

    fs::write(&served.file, routes(&[("a", 202)])).unwrap();
    served.node.stop();
    assert_eq!(served.node.run_until_exit().code(), Some(1));
    served.wait_for_log("Start it with `gwnode run`");
    served.node.subcommand = vec!["run".to_owned()];
    served.start();
    assert_eq!(served.status("/a"), 200);
    served.gwctl.must("route list");
}

#[test]
fn a_file_does_not_overwrite_a_config_that_is_not_from_files() {
    let mut served = Served::new(&routes(&[("a", 200)]));
    let serve = std::mem::replace(&mut served.node.subcommand, vec!["run".to_owned()]);
    served.node.start();
    served
        .node
        .admin
        .must("POST", "/v1/cluster/init", &json!({}));
    served.node.admin.must(
        "POST",
        "/v1/apply",
        &json!({"document": routes(&[("a", 403)])}),
    );
    served.node.stop();
    served.node.subcommand = serve;
    assert_eq!(served.node.run_until_exit().code(), Some(1));
    served.wait_for_log("would overwrite its route a");

    fs::write(&served.file, routes(&[("b", 200)])).unwrap();
    served.start();
    assert_eq!((served.status("/a"), served.status("/b")), (403, 200));
}

#[test]
fn a_folder_with_the_data_directory_is_refused() {
    let mut served = Served::new(&routes(&[("a", 200)]));
    served.node.subcommand[2] = served.dir.path().display().to_string();
    assert_eq!(served.node.run_until_exit().code(), Some(1));
    served.wait_for_log("contains the data directory");
}

#[test]
fn a_save_that_ends_a_protection_waits_for_one_confirmation() {
    let protected = "version: 1
upstreams: {u: {targets: [{address: '127.0.0.1:1'}]}}
policies: {keys: {type: api-key}}
routes: {admin: {policies: [keys], upstream: u}}
";
    let open = protected.replace("policies: [keys], ", "");
    let served = Served::started(protected);
    served
        .gwctl
        .fails("confirm --unprotect admin", 4, "no save");

    for refusals in 1..=2 {
        fs::write(&served.file, &open).unwrap();
        until_true("the save is refused", || {
            let log = served.node.log_text();
            log.matches("run: gwctl confirm --unprotect admin\n")
                .count()
                == refusals
        });
        served
            .gwctl
            .fails("confirm --unprotect keys2", 1, "--unprotect admin");
        assert_eq!(served.status("/"), 401);

        served.gwctl.must("confirm --unprotect admin");
        assert_ne!(served.status("/"), 401);
        fs::write(&served.file, protected).unwrap();
        served.wait_for("/", 401);
    }
}

#[test]
fn a_save_without_routes_waits_for_a_confirmation() {
    let cut_off = "version: 1\ngroups: {gold: {}}\nroutes:\n";
    let served = Served::started(&format!("{cut_off}  a: {{respond: {{status: 200}}}}\n"));

    fs::write(&served.file, cut_off).unwrap();
    served.wait_for_log("run: gwctl confirm --unprotect all-objects");
    assert_eq!(served.status("/"), 200);

    served.gwctl.must("confirm --unprotect all-objects");
    assert_eq!(served.status("/"), 404);
}

#[test]
fn a_node_is_not_ready_until_its_first_save_is_confirmed() {
    let mut served = Served::new(
        "version: 1
upstreams: {u: {targets: [{address: '127.0.0.1:1'}]}}
policies: {keys: {type: api-key}}
routes:
  admin: {match: [{path: {prefix: /admin}}], policies: [keys], upstream: u}
  api: {hosts: [a.example], upstream: u}
",
    );
    served.node.start();
    served.wait_for_log("has never been applied");
    assert!(!served.node.admin.is_ready());
    assert!(!served.node.log_text().contains("Listening on"));

    let command = "gwctl confirm --unprotect admin";
    served.gwctl.fails("confirm", 4, command);
    until_true("doctor has the command and the effect on clients", || {
        let report = served.gwctl.run("doctor -o json").out;
        report.contains(command) && report.contains("are not served by any of its routes")
    });

    served.gwctl.must("confirm --unprotect admin");
    until_true("the node is ready", || served.node.admin.is_ready());
    served.wait_for_log("Listening on");
    assert_eq!(served.status("/admin"), 401);
}
