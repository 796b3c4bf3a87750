//! The web console: a page that needs no login with `gwctl console`, and a cookie without it.

use std::{
    io::{BufRead, BufReader},
    net::{SocketAddr, TcpStream},
    process::{Child, Command, Stdio},
    sync::Arc,
    time::UNIX_EPOCH,
};

use phalanx_tests::{
    Cluster, IdentityProvider, Origin, gwnode,
    http::{self, Answer},
    until, until_true,
};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, crypto::aws_lc_rs};
use rustls_pki_types::{CertificateDer, ServerName, pem::PemObject};
use serde_json::{Value, json};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// A running `gwctl console`. Ends with the test.
struct Console {
    child: Child,
    address: SocketAddr,
    /// The beginning of all paths, as `/SECRET`.
    prefix: String,
}

impl Console {
    /// Opens the console with the first admin token and the addresses of all nodes.
    fn open(cluster: &Cluster, options: &[&str]) -> Self {
        let addresses: Vec<String> = cluster
            .nodes
            .iter()
            .map(|node| node.admin_tls.to_string())
            .collect();
        let mut child = cluster
            .gwctl_command()
            .env("PHALANX_ADDRESS", addresses.join(","))
            .env(
                "PHALANX_TOKEN",
                cluster.formed["admin_token"].as_str().unwrap(),
            )
            .env(
                "PHALANX_CA",
                cluster.formed["ca_certificate"].as_str().unwrap(),
            )
            .args(["console", "--no-browser"])
            .args(options)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap())
            .read_line(&mut line)
            .unwrap();

        let place = line
            .trim()
            .strip_prefix("http://")
            .unwrap()
            .strip_suffix("/console/")
            .unwrap();
        let (address, secret) = place.split_once('/').unwrap();
        Self {
            child,
            address: address.parse().unwrap(),
            prefix: format!("/{secret}"),
        }
    }

    fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &Value) -> u16 {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let mut connection = http::connect(self.address).unwrap();
        http::exchange(&mut connection, method, path, headers, body.as_bytes())
            .unwrap()
            .status
    }

    /// Sends a request as the page would.
    fn ask(&self, method: &str, path: &str, site: &str, body: &Value) -> u16 {
        let host = self.address.to_string();
        self.send(
            method,
            &format!("{}{path}", self.prefix),
            &[("host", &host), ("sec-fetch-site", site)],
            body,
        )
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Connects to an admin port. Using the stream fails unless the certificate is for this host and
/// from this CA.
pub(crate) fn connect_with_tls(
    (address, host, ca): (SocketAddr, &str, &str),
    is_browser: bool,
) -> std::io::Result<BufReader<StreamOwned<ClientConnection, TcpStream>>> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(ca.as_bytes()).unwrap())
        .unwrap();

    let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    if is_browser {
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    }

    let session = ClientConnection::new(
        Arc::new(config),
        ServerName::try_from(host.to_owned()).unwrap(),
    );
    Ok(BufReader::new(StreamOwned::new(
        session.unwrap(),
        TcpStream::connect(address)?,
    )))
}

/// Sends a request to an admin port, on a new connection.
fn over_tls(
    port: (SocketAddr, &str, &str),
    is_browser: bool,
    (method, path): (&str, &str),
    headers: &[(&str, &str)],
) -> std::io::Result<Answer> {
    http::exchange(
        &mut connect_with_tls(port, is_browser)?,
        method,
        path,
        headers,
        &[],
    )
}

#[test]
fn gwctl_serves_only_its_own_page_and_with_read_only_the_rights_of_a_viewer() {
    let cluster = Cluster::form(1);
    let console = Console::open(&cluster, &[]);
    let safe = Console::open(&cluster, &["--read-only"]);
    let own = "same-origin";
    let nothing = Value::Null;
    assert_eq!(console.ask("GET", "/console/", "cross-site", &nothing), 200);
    assert_eq!(console.ask("GET", "/v1/cluster", own, &nothing), 200);
    assert_eq!(
        console.ask("GET", "/v1/cluster", "cross-site", &nothing),
        403
    );
    assert_eq!(console.ask("POST", "/v1/session", own, &nothing), 403);

    // A web page that lets its own name point to this machine, or that guesses the path.
    let page = format!("{}/console/", console.prefix);
    let host = console.address.to_string();
    assert_eq!(
        console.send("GET", &page, &[("host", "evil.example")], &nothing),
        421
    );
    assert_eq!(
        console.send("GET", "/console/", &[("host", &host)], &nothing),
        404
    );

    assert!(console.address.ip().is_loopback());
    assert!(console.prefix.len() > 32 && console.prefix != safe.prefix);
    let port = console.address.port();
    for (host, status) in [
        (format!("localhost:{port}"), 200),
        ("localhost".to_owned(), 421),
        (format!("evil.example:{port}"), 421),
        (format!("evil.localhost:{port}"), 421),
        (format!("127.0.0.1:{port}.evil.example"), 421),
    ] {
        let sent = console.send("GET", &page, &[("host", &host)], &nothing);
        assert_eq!(sent, status, "{host}");
    }

    // The proxy refuses these requests itself. A node would answer each with another status.
    for (proxy, method, path, site, status) in [
        (&console, "GET", "?a", own, 404),
        (&console, "GET", "/v1/cluster", "same-site", 403),
        (&console, "GET", "/v1/console", "cross-site", 403),
        (&console, "DELETE", "/v1/session", own, 403),
        (&console, "DELETE", "/v1/session?a", own, 403),
        (&safe, "DELETE", "/v1/login", own, 403),
        (&safe, "POST", "/v1/login", own, 403),
    ] {
        assert_eq!(
            proxy.ask(method, path, site, &nothing),
            status,
            "{method} {path}"
        );
    }
    assert_eq!(console.ask("GET", "/v1/session", "none", &nothing), 200);

    // Conditions reach the node, but credentials and roles of the browser don't.
    let consumer = format!("{}/v1/consumers/a", console.prefix);
    for (header, status) in [
        (("if-match", "\"999\""), 412),
        (("authorization", "Bearer other"), 200),
        (("x-phalanx-role", "viewer"), 200),
        (("if-none-match", "*"), 412),
    ] {
        let sent = console.send("PUT", &consumer, &[("host", &host), header], &json!({}));
        assert_eq!(sent, status, "{header:?}");
    }

    let apply = json!({"document": "{version: 1, consumers: {acme: {}}}"});
    for (method, path, body) in [
        ("POST", "/v1/apply", &apply),
        ("GET", "/v1/cluster/backup", &nothing),
        ("GET", "/v1/tokens", &nothing),
    ] {
        assert_eq!(
            [&safe, &console].map(|console| console.ask(method, path, own, body)),
            [403, 200],
            "{path}"
        );
    }
    let question = json!({"method": "GET", "url": "http://a.example/"});
    assert_eq!(safe.ask("POST", "/v1/explain", own, &question), 200);
}

#[test]
fn the_console_skips_a_removed_node() {
    let cluster = Cluster::form(2);
    let console = Console::open(&cluster, &[]);
    let read = || console.ask("GET", "/v1/routes", "same-origin", &Value::Null);
    assert_eq!(read(), 200);
    cluster
        .admin(0)
        .must("POST", "/v1/cluster/leave", &Value::Null);
    assert_eq!(read(), 200);
}

#[test]
fn a_session_is_valid_on_every_node_until_its_token_is_deleted() {
    let settings = [("PHALANX_ADMIN_CERTIFICATE".to_owned(), "public".to_owned())];
    let mut cluster = Cluster::form_of(gwnode(), settings.into(), 2);
    let ca = cluster.formed["ca_certificate"]
        .as_str()
        .unwrap()
        .to_owned();
    let ports = [cluster.nodes[0].admin_tls, cluster.nodes[1].admin_tls];
    let send = |node: usize, request: (&str, &str), headers: &[(&str, &str)]| {
        over_tls(
            (ports[node], &ports[node].ip().to_string(), &ca),
            true,
            request,
            headers,
        )
        .unwrap()
    };

    // The node does not wait for the body of an unauthenticated client.
    assert_eq!(
        send(
            0,
            ("GET", "/v1/session"),
            &[("transfer-encoding", "chunked")]
        )
        .status,
        204
    );

    let token = cluster.admin(0).must(
        "POST",
        "/v1/tokens",
        &json!({"role": "viewer", "label": "ana"}),
    );
    let bearer = format!("Bearer {}", token["token"].as_str().unwrap());
    let now_s = || UNIX_EPOCH.elapsed().unwrap().as_secs();
    let before_s = now_s();
    let login = until("the node knows the token", || {
        Some(send(
            0,
            ("POST", "/v1/session"),
            &[("authorization", &bearer)],
        ))
        .filter(|login| login.status == 200)
    });
    let (cookie, attributes) = login
        .header("set-cookie")
        .unwrap()
        .split_once("; ")
        .unwrap();
    assert_eq!(
        attributes,
        "Max-Age=28800; Path=/; Secure; HttpOnly; SameSite=Strict"
    );
    assert_eq!(login.header("cache-control"), Some("no-store"));
    // A thief ignores `Max-Age`, so the cookie has its own expiry.
    let value = cookie.strip_prefix("__Host-phalanx=").unwrap();
    let expires_s: u64 = value.split('.').next().unwrap().parse().unwrap();
    assert!((before_s..=now_s()).contains(&(expires_s - 28_800)));

    let key = (
        "x-phalanx-session-key",
        login.header("x-phalanx-session-key").unwrap(),
    );
    let status = |node, request, site| {
        send(
            node,
            request,
            &[("cookie", cookie), key, ("sec-fetch-site", site)],
        )
        .status
    };
    let read = ("GET", "/v1/routes");
    let own = "same-origin";
    until_true("the other node accepts the cookie", || {
        status(1, read, own) == 200
    });
    assert_eq!(
        [status(0, read, "same-site"), status(0, read, "cross-site")],
        [401, 401]
    );
    assert_eq!(status(0, ("GET", "/v1/tokens"), own), 403);
    assert_eq!(
        [own, "same-site"].map(|site| status(0, ("GET", "/v1/session"), site)),
        [200, 204]
    );

    // A valid cookie does not make up for a wrong token.
    let both = [
        ("cookie", cookie),
        key,
        ("sec-fetch-site", own),
        ("authorization", "Bearer a"),
    ];
    assert_eq!(send(0, read, &both).status, 401);

    // A logout deletes the cookie, but not a token that an admin has created.
    let logout = send(0, ("DELETE", "/v1/session"), &[]);
    let deletion = logout.header("set-cookie").unwrap();
    assert!(deletion.starts_with("__Host-phalanx=; Max-Age=0; "));
    assert_eq!(status(0, ("DELETE", "/v1/login"), own), 204);
    assert_eq!(status(0, read, own), 200);

    // The target of a route for the same host gets the cookie, too.
    assert_eq!(
        send(0, read, &[("cookie", cookie), ("sec-fetch-site", own)]).status,
        401
    );
    assert_eq!(
        status(0, ("POST", "/v1/session"), own),
        401,
        "a cookie renews itself"
    );

    let limited = [
        ("authorization", bearer.as_str()),
        ("x-phalanx-role", "viewer"),
    ];
    assert_eq!(
        send(0, ("POST", "/v1/session"), &limited).status,
        403,
        "a session can't be limited"
    );

    // Browsers get the newest public certificate for its host. gwctl offers no protocols, and does
    // not.
    for _ in 0..2 {
        let public = rcgen::generate_simple_self_signed(["gw.example".to_owned()]).unwrap();
        let chain = public.cert.pem();
        let key = public.signing_key.serialize_pem();
        cluster.admin(0).must(
            "PUT",
            "/v1/certificates/public?wait=all",
            &json!({"chain": chain, "key": key}),
        );

        let page = |is_browser| {
            over_tls(
                (ports[1], "gw.example", &chain),
                is_browser,
                ("GET", "/console/"),
                &[],
            )
        };
        assert!(
            page(true)
                .unwrap()
                .header("content-security-policy")
                .is_some()
                && page(false).is_err()
        );
        assert_eq!(status(1, read, own), 200);
    }

    cluster.nodes[1].kill();
    cluster.nodes[1]
        .environment
        .insert("PHALANX_CONSOLE".to_owned(), "off".to_owned());
    cluster.nodes[1].start();
    until_true("the node is ready", || cluster.admin(1).is_ready());
    assert_eq!(
        [status(1, ("GET", "/console/"), own), status(1, read, own)],
        [404, 401]
    );
    assert_eq!(
        send(1, ("POST", "/v1/session"), &[("authorization", &bearer)]).status,
        404
    );

    assert_eq!(status(0, read, own), 200);
    let path = format!("/v1/tokens/{}", token["id"].as_str().unwrap());
    until_true("the session has ended", || {
        // The two nodes may still be electing a leader.
        let _ = cluster.admin(0).ask("DELETE", &path, &Value::Null);
        status(0, read, own) == 401
    });
}

#[test]
fn top_and_lists_show_the_traffic() {
    let cluster = Cluster::form(1);
    let route = |path: &str, status: u16| {
        json!({
            "match": [{"path": {"prefix": path}}],
            "respond": {"status": status},
        })
    };
    let routes = json!({
        "good": route("/good", 200),
        "bad": route("/bad", 500),
        "idle": route("/idle", 200),
    });
    let document = json!({"version": 1, "routes": routes}).to_string();
    cluster
        .admin(0)
        .must("POST", "/v1/apply?wait=all", &json!({"document": document}));

    let socket = cluster.admin(0).socket().to_str().unwrap();
    let gwctl = |line: &str| {
        cluster.gwctl(
            &["--socket", socket]
                .into_iter()
                .chain(line.split(' '))
                .collect::<Vec<_>>(),
        )
    };
    let top = until("top shows both routes", || {
        for path in ["/good", "/good", "/bad"] {
            http::get(cluster.nodes[0].proxy, path, &[]).unwrap();
        }
        let top: Value = serde_json::from_str(&gwctl("top --once -o json")).unwrap();
        (top["rows"][1]["name"] == "bad").then_some(top)
    });
    assert_eq!(
        (
            top["rows"][1]["errors"].as_f64(),
            top["healthy_nodes"].as_u64()
        ),
        (Some(1.0), Some(1)),
        "{top}"
    );
    assert!(gwctl("top nodes --once").contains("leader"));

    let names = |line: &str| {
        let text = gwctl(line);
        text.lines()
            .skip(1)
            .filter_map(|line| line.split(' ').next())
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!(
        names("route list --traffic 1h --sort -requests"),
        "good bad idle"
    );
    assert_eq!(names("route list --traffic 1h -q errors>50"), "bad");
    assert_eq!(names("route list -q path:/I"), "idle");
}

#[test]
#[ignore = "needs Deno: run `cargo xtask test`"]
fn the_scripts_of_the_page_have_types_and_pass_their_unit_tests() {
    let cache = tempfile::tempdir().unwrap();
    let unit_tests = format!("test --no-check {ROOT}/tests/browser/parts_test.js");
    for line in ["fmt --check", "lint", "check app.js", &unit_tests] {
        let mut deno = Command::new("deno");
        deno.args(line.splitn(3, ' '))
            .current_dir(format!("{ROOT}/node/console"));
        deno.env("DENO_DIR", cache.path())
            .env("NO_COLOR", "1")
            .env("DENO_NO_UPDATE_CHECK", "1");
        let output = deno.output().expect("deno is in PATH");
        let text = [output.stdout, output.stderr].concat();
        assert!(
            output.status.success(),
            "deno {line}: {}",
            String::from_utf8_lossy(&text)
        );
    }
}

#[test]
#[ignore = "needs Chromium, Playwright and Deno: run `cargo xtask test`"]
fn every_page_works_in_a_browser() {
    run_in_a_browser("every_page");
}

#[test]
#[ignore = "needs Chromium and Playwright: run `cargo xtask test`"]
fn guards_and_canaries_work_in_a_browser() {
    run_in_a_browser("rollouts");
}

#[test]
#[ignore = "needs Chromium, Playwright and oidc-provider-mock: run `cargo xtask test`"]
fn single_sign_on_works_in_a_browser() {
    let cluster = Cluster::form(1);
    let provider = IdentityProvider::start();
    provider.set_user("ana", &json!({"email": "ana@corp.example"}));
    let sso = json!({
        "issuer": provider.issuer,
        "client": {"id": "phalanx", "secret": "idp"},
        "grants": [{"when": "claims.sub == 'ana'", "role": "operator"}],
    });
    cluster
        .admin(0)
        .must("PUT", "/v1/secrets/idp", &json!({"value": "any"}));
    cluster.admin(0).must("PUT", "/v1/sso/corp?wait=all", &sso);
    run_script(
        "sso.py",
        &json!({"page_of_node": format!("https://{}/console/", cluster.nodes[0].admin_tls)}),
    );
}

#[test]
#[ignore = "needs Chromium and Playwright: run `cargo xtask test`"]
fn a_team_finds_the_causes_of_its_errors_in_a_browser() {
    let cluster = Cluster::form(1);
    let origin = Origin::start();
    let description = json!({
        "gwctl": gwnode().with_file_name("gwctl"),
        "admin": cluster.nodes[0].admin_tls.to_string(),
        "ca": cluster.formed["ca_certificate"],
        "token": cluster.formed["admin_token"],
        "proxy": cluster.nodes[0].proxy.to_string(),
        "origin": origin.address.to_string(),
    });
    run_script("teams.py", &description);
}

#[test]
fn a_session_names_the_operations_that_are_closed_to_its_team() {
    let cluster = Cluster::form(1);
    let admin = cluster.admin(0);
    let team = json!({"owns": ["pay.example"]});
    admin.must("PUT", "/v1/teams/pay?wait=all", &team);

    let of_platform = admin.must("GET", "/v1/session", &Value::Null);
    assert_eq!(of_platform.get("closed_operations"), None);
    let of_team = admin.must("GET", "/v1/session?team=pay", &Value::Null);
    let closed = of_team["closed_operations"].as_array().unwrap();
    assert!(closed.contains(&json!("PUT /v1/teams/{name}")), "{of_team}");
    assert!(
        !closed.contains(&json!("GET /v1/teams/{name}")),
        "{of_team}"
    );

    let ca = cluster.formed["ca_certificate"].as_str().unwrap();
    let address = cluster.nodes[0].admin_tls;
    let host = address.ip().to_string();
    let status = |method: &str, path: &str, headers: &[(&str, &str)]| {
        let answer = over_tls((address, &host, ca), true, (method, path), headers);
        answer.unwrap().status
    };
    // An unauthenticated client does not learn which teams exist.
    for path in ["/v1/session?team=pay", "/v1/session?team=web"] {
        assert_eq!(status("GET", path, &[]), 204);
    }
    // The cookie would have the rights of the platform.
    let bearer = format!("Bearer {}", cluster.formed["admin_token"].as_str().unwrap());
    let headers = [("authorization", bearer.as_str())];
    assert_eq!(status("POST", "/v1/session?team=pay", &headers), 403);
}

/// Runs the function `steps` of `tests/browser/console.py` against a new cluster.
fn run_in_a_browser(steps: &str) {
    let cluster = Cluster::form(3);
    let origin = Origin::start();
    let operator = cluster.admin(2).must(
        "POST",
        "/v1/tokens",
        &json!({"role": "operator", "label": "ana"}),
    );
    let console = Console::open(&cluster, &["--read-only"]);
    let last = &cluster.nodes[2];
    let description = json!({
        "page_of_gwctl": format!("http://{}{}/console/", console.address, console.prefix),
        "page_of_node": format!("https://{}/console/", last.admin_tls),
        "steps": steps,
        "operator": operator,
        "gwctl": gwnode().with_file_name("gwctl"),
        "socket": last.admin.socket(),
        "proxy": last.proxy.to_string(),
        "origin": origin.address.to_string(),
        "pids": cluster.nodes.iter().map(|node| node.pid()).collect::<Vec<_>>(),
    });
    run_script("console.py", &description);
}

/// Runs a script in `tests/browser`, with the description of a cluster as its argument.
fn run_script(name: &str, description: &Value) {
    let mut python = Command::new("python3");
    python
        .arg(format!("{ROOT}/tests/browser/{name}"))
        .arg(description.to_string());
    let output = python.output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}
