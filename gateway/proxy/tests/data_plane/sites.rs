//! Routes that serve the files of a site.

use std::{io::Read, ops::Range};

use base::clock::Timestamp;
use flate2::read::GzDecoder;
use gateway_proxy::CompiledConfig;
use model::{
    Config, Kind,
    api::ExplainRequest,
    files::{CHUNK_BYTES, FileList, Holder},
};
use serde_json::{Value, json};

use crate::support::{TestGateway, header, settings, start_config, with};

const FILES: [(&str, &str); 6] = [
    ("index.html", "home"),
    ("404.html", "missing"),
    ("admin/index.html", "secret"),
    ("assets/app-1.js", "0123456789"),
    ("docs/index.html", "docs"),
    ("docs/ä b.txt", "umlaut"),
];
const HTML: &str = "Accept: text/html,*/*;q=0.8\r\n";

struct Reply {
    status: u16,
    head: String,
    body: Vec<u8>,
}

impl Reply {
    fn header(&self, name: &str) -> &str {
        header(&self.head, name).unwrap_or_default()
    }

    fn summary(&self) -> (u16, &str) {
        (self.status, str::from_utf8(&self.body).unwrap())
    }
}

async fn send(gateway: &TestGateway, method: &str, target: &str, headers: &str) -> Reply {
    let request =
        format!("{method} {target} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{headers}\r\n");
    let mut client = gateway.client().await;
    client.write(request).await;
    let head = client.head().await;
    Reply {
        status: head.split(' ').nth(1).unwrap().parse().unwrap(),
        body: client.rest_bytes().await,
        head,
    }
}

async fn get(gateway: &TestGateway, target: &str, headers: &str) -> Reply {
    send(gateway, "GET", target, headers).await
}

fn app() -> Value {
    json!({"fallback": "/index.html", "assets": "/assets"})
}

/// Returns a config with the site `s` and these objects. The route `r` serves all its paths.
fn config(spec: Value, files: &[(&str, &str)], more: &[(Kind, &str, Value)]) -> Config {
    let mut config = Config::default();
    let spec = testkit::site(&mut config, "s", spec, files);
    let route = json!({"site": "s"});
    let config = with(
        &config,
        &[(Kind::Site, "s", spec), (Kind::Route, "r", route)],
    );
    with(&config, more)
}

fn start(spec: Value, files: &[(&str, &str)], more: &[(Kind, &str, Value)]) -> TestGateway {
    start_config(settings(), config(spec, files, more))
}

/// Releases a version of the site `s`, as the cluster does.
async fn release(gateway: &TestGateway, spec: Value, files: &[(&str, &str)]) {
    let mut before = Config::clone(&gateway.config.borrow());
    let spec = testkit::site(&mut before, "s", spec, files);
    let ops = [testkit::put(Kind::Site, "s", &spec)];
    let mut after = before.with_ops(&ops);
    let mut contents = after.contents.clone();
    contents.follow(&ops, [&before, &after], &Range::default(), Timestamp::now());
    after.contents = contents;
    gateway.install(after).await;
}

#[tokio::test]
async fn paths_are_looked_up_in_the_list_of_files() {
    let mounted = json!({
        "match": [{"path": {"prefix": "/help"}}],
        "request": {"path": {"prefix": "/docs"}},
        "site": "s",
    });
    let gateway = start(json!({}), &FILES, &[(Kind::Route, "help", mounted)]);
    for (target, expected) in [
        ("/", (200, "home")),
        ("/docs/", (200, "docs")),
        ("/docs/%C3%A4%20b.txt?v=1", (200, "umlaut")),
        ("/help/", (200, "docs")),
        ("/Docs/", (404, "missing")),
        ("/index.html;a", (404, "missing")),
        ("/index.html/", (404, "missing")),
        ("/%FF", (404, "missing")),
    ] {
        let reply = get(&gateway, target, HTML).await;
        assert_eq!(reply.summary(), expected, "{target}");
        assert_eq!(reply.header("x-content-type-options"), "nosniff");
    }

    for (target, location) in [
        ("/docs?a=1", "/docs/?a=1"),
        ("//docs", "/docs/"),
        ("/help", "/help/"),
    ] {
        let reply = get(&gateway, target, "").await;
        assert_eq!((reply.status, reply.header("location")), (301, location));
    }

    let reply = send(&gateway, "HEAD", "/", "").await;
    assert_eq!(reply.summary(), (200, ""));
    assert_eq!(reply.header("content-length"), "4");
    let reply = send(&gateway, "DELETE", "/", "").await;
    assert_eq!((reply.status, reply.header("allow")), (405, "GET, HEAD"));
}

#[tokio::test]
async fn a_rewrite_to_a_folder_without_its_slash_redirects_as_the_folder_does() {
    let rewritten = json!({
        "match": [{"path": {"exact": "/help"}}],
        "request": {"path": {"full": "/docs"}},
        "site": "s",
    });
    let gateway = start(json!({}), &FILES, &[(Kind::Route, "help", rewritten)]);
    let reply = get(&gateway, "/help", "").await;
    assert_eq!((reply.status, reply.header("location")), (301, "/help/"));
}

#[tokio::test]
async fn only_a_navigation_outside_the_assets_gets_the_fallback() {
    let gateway = start(app(), &FILES, &[]);
    for (target, accept, expected, vary) in [
        ("/cart", HTML, (200, "home"), "accept"),
        ("/cart", "Accept: */*\r\n", (404, "missing"), "accept"),
        (
            "/cart",
            "Accept: text/html;q=0\r\n",
            (404, "missing"),
            "accept",
        ),
        ("/assets/app-0.js", HTML, (404, "missing"), ""),
    ] {
        let reply = get(&gateway, target, accept).await;
        assert_eq!(reply.summary(), expected, "{target} {accept}");
        assert_eq!(reply.header("vary"), vary);
        assert_eq!(reply.header("cache-control"), "no-cache");
    }
}

#[tokio::test]
async fn conditions_and_ranges_use_the_etag() {
    let gateway = start(app(), &FILES, &[]);
    let reply = get(&gateway, "/assets/app-1.js", "").await;
    let etag = reply.header("etag");
    for (headers, status, body) in [
        (format!("If-None-Match: \"a\", W/{etag}"), 304, ""),
        (format!("If-Match: W/{etag}"), 412, "Precondition Failed"),
        (format!("If-Range: {etag}\r\nRange: bytes=2-4"), 206, "234"),
        (
            "If-Range: \"a\"\r\nRange: bytes=2-4".into(),
            200,
            "0123456789",
        ),
        ("Range: bytes=10-".into(), 416, "Range Not Satisfiable"),
    ] {
        let reply = get(&gateway, "/assets/app-1.js", &format!("{headers}\r\n")).await;
        assert_eq!(reply.summary(), (status, body), "{headers}");
    }

    let reply = get(&gateway, "/assets/app-1.js", "Range: bytes=0-1,-1\r\n").await;
    let (status, body) = reply.summary();
    assert_eq!(status, 206);
    assert!(body.contains("bytes 0-1/10\r\n\r\n01\r\n--"), "{body}");
    assert!(body.contains("bytes 9-9/10\r\n\r\n9\r\n--"), "{body}");
}

#[tokio::test]
async fn a_large_file_streams_across_its_chunks() {
    let text = "0123456789".repeat(CHUNK_BYTES / 4);
    let gateway = start(json!({}), &[("a.bin", text.as_str())], &[]);
    assert!(get(&gateway, "/a.bin", "").await.body == text.as_bytes());

    let first = CHUNK_BYTES - 3;
    let last = CHUNK_BYTES + 3;
    let range = format!("Range: bytes={first}-{last}\r\n");
    let reply = get(&gateway, "/a.bin", &range).await;
    assert_eq!(reply.summary(), (206, &text[first..=last]));
}

#[tokio::test]
async fn assets_are_immutable_and_private_on_a_protected_route() {
    let local = json!({"type": "ip", "allow": ["127.0.0.0/8"]});
    let gateway = start(app(), &FILES, &[(Kind::Policy, "local", local)]);
    let own = json!({"headers": {"set": {"cache-control": "max-age=5"}}});
    for (route, expected) in [
        (json!({"site": "s"}), "public, max-age=31536000, immutable"),
        (
            json!({"site": "s", "policies": ["local"]}),
            "private, max-age=31536000, immutable",
        ),
        (json!({"site": "s", "response": own}), "max-age=5"),
    ] {
        gateway.put(&[(Kind::Route, "r", route)]).await;
        let reply = get(&gateway, "/assets/app-1.js", "").await;
        assert_eq!(reply.header("cache-control"), expected);
    }
}

#[tokio::test]
async fn earlier_assets_are_served_until_keep_ends() {
    let gateway = start(app(), &FILES, &[]);
    let second = [("index.html", "2"), ("assets/app-2.js", "two")];
    let third = [("index.html", "3"), ("assets/app-3.js", "three")];
    release(&gateway, app(), &second).await;
    release(&gateway, app(), &third).await;
    for (target, expected) in [
        ("/", (200, "3")),
        ("/assets/app-1.js", (200, "0123456789")),
        ("/assets/app-2.js", (200, "two")),
        ("/docs/", (404, "Not Found")),
    ] {
        assert_eq!(get(&gateway, target, "").await.summary(), expected);
    }

    release(&gateway, json!({"assets": "/assets", "keep": "0s"}), &third).await;
    assert_eq!(get(&gateway, "/assets/app-2.js", "").await.status, 404);
}

#[tokio::test]
#[ignore = "encodes and reads a list of 11 MB: run `cargo xtask test`"]
async fn earlier_assets_with_long_paths_reach_their_limit_sooner() {
    let paths = Vec::from_iter((0..11_000).map(|number| format!("assets/{number:01000}")));
    let mut first = Vec::from_iter(paths.iter().map(|path| (path.as_str(), "")));
    first.extend(FILES);
    let gateway = start(app(), &first, &[]);
    release(&gateway, app(), &FILES).await;
    for (path, status) in [(&paths[10_000], 200), (&paths[10_999], 404)] {
        assert_eq!(get(&gateway, &format!("/{path}"), "").await.status, status);
    }
}

#[tokio::test]
async fn text_is_compressed_by_the_site_and_not_again_by_a_policy() {
    let text = "let a = 1;\n".repeat(500);
    let more = [
        (Kind::Policy, "small", json!({"type": "compress"})),
        (
            Kind::Route,
            "r",
            json!({"site": "s", "policies": ["small"]}),
        ),
    ];
    let gateway = start(json!({}), &[("a.js", text.as_str())], &more);

    let plain = get(&gateway, "/a.js", "").await;
    let br = get(&gateway, "/a.js", "Accept-Encoding: gzip, br, zstd\r\n").await;
    let gzip = get(&gateway, "/a.js", "Accept-Encoding: gzip, br;q=0\r\n").await;
    for (reply, encoding) in [(&plain, ""), (&br, "br"), (&gzip, "gzip")] {
        assert_eq!(reply.header("content-encoding"), encoding);
        assert_eq!(reply.header("vary"), "accept-encoding");
    }
    assert_ne!(plain.header("etag"), gzip.header("etag"));
    assert_ne!(br.header("etag"), gzip.header("etag"));

    let mut decoded = String::new();
    GzDecoder::new(&gzip.body[..])
        .read_to_string(&mut decoded)
        .unwrap();
    assert_eq!(decoded, text);
}

#[tokio::test]
async fn a_protection_covers_all_paths_of_a_page() {
    let inside = json!({"type": "ip", "allow": ["10.0.0.0/8"]});
    let gateway = start(json!({}), &FILES, &[(Kind::Policy, "inside", inside)]);
    for path in [
        json!({"prefix": "/admin"}),
        json!({"exact": "/admin"}),
        json!({"exact": "/admin/"}),
        json!({"exact": "/admin/index.html"}),
    ] {
        let route = json!({"match": [{"path": path}], "policies": ["inside"], "site": "s"});
        gateway.put(&[(Kind::Route, "admin", route)]).await;
        for target in ["/admin/", "/admin/index.html", "//%61dmin/./index%2Ehtml"] {
            assert_eq!(
                get(&gateway, target, "").await.status,
                403,
                "{path} {target}"
            );
        }
        assert_eq!(get(&gateway, "/admin%2Findex.html", "").await.status, 400);
        assert_eq!(get(&gateway, "/docs/index.html", "").await.status, 200);
    }

    let local = json!({"type": "ip", "allow": ["127.0.0.0/8"]});
    gateway.put(&[(Kind::Policy, "inside", local)]).await;
    assert_eq!(
        get(&gateway, "/admin/", "").await.summary(),
        (200, "secret")
    );
}

#[tokio::test]
async fn unreadable_files_fail_only_their_own_requests() {
    // The node has the list of the site `bare` but not its contents, and no list of `lost`.
    let contents: &[u8] = b"no other test has this file";
    let (digest, mut chunks) = FileList::chunks_of([("bare.txt", contents)]).unwrap();
    chunks.retain(|chunk| chunk.data()[..] != *contents);
    let route =
        |site: &str, path: &str| json!({"match": [{"path": {"exact": path}}], "site": site});
    let more = [
        (Kind::Site, "bare", json!({"digest": digest})),
        (Kind::Site, "lost", json!({"digest": "0".repeat(64)})),
        (Kind::Route, "bare", route("bare", "/bare.txt")),
        (Kind::Route, "lost", route("lost", "/lost.txt")),
    ];
    let mut config = config(json!({}), &FILES, &more);
    config.contents.add_in_memory(&Holder(None), chunks);
    config.contents.assume_version(&Holder(None), digest);

    let gateway = start_config(settings(), config);
    for (target, status) in [("/bare.txt", 503), ("/lost.txt", 503), ("/", 200)] {
        assert_eq!(get(&gateway, target, "").await.status, status, "{target}");
    }
}

#[test]
fn explain_names_the_file() {
    let empty = CompiledConfig::new(policies_standard::standard());
    let compiled = empty.install(&config(app(), &FILES, &[])).unwrap();
    let request = ExplainRequest {
        method: "GET".to_owned(),
        url: "https://a.example/docs/".to_owned(),
        ..ExplainRequest::default()
    };
    assert_eq!(
        compiled.explain(&request).action.unwrap(),
        "serve /docs/index.html of site s"
    );
    assert_eq!(compiled.explain_file(&request).unwrap(), "/docs/index.html");
}
