//! Purges of cached responses: after one was acknowledged, no node serves the old content.

use std::{
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
};

use phalanx_tests::{Cluster, http, until_true};
use serde_json::{Value, json};

/// A server whose pages say which version they have, and may be cached for an hour.
struct Pages {
    address: SocketAddr,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    version: AtomicU64,
    /// Set for requests of `/slow`: they have read the version, and wait to be released.
    is_waiting: Mutex<bool>,
    changed: Condvar,
}

impl Pages {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::<State>::default();
        let serving = state.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = serving.clone();
                thread::spawn(move || state.serve(stream));
            }
        });
        Self { address, state }
    }

    /// Changes the content of all pages, and returns the new version.
    fn change(&self) -> String {
        (self.state.version.fetch_add(1, Ordering::SeqCst) + 1).to_string()
    }

    fn document(&self) -> Value {
        json!({
            "version": 1,
            "policies": {"pages": {"type": "cache"}},
            "upstreams": {"u": {"targets": [{"address": self.address.to_string()}]}},
            "routes": {"site": {"policies": ["pages"], "upstream": "u"}},
        })
    }
}

impl State {
    fn serve(&self, stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if stream.read_line(&mut head).unwrap_or_default() == 0 {
                    return;
                }
            }

            let version = self.version.load(Ordering::SeqCst).to_string();
            if head.starts_with("GET /slow ") {
                let mut is_waiting = self.is_waiting.lock().unwrap();
                *is_waiting = true;
                self.changed.notify_all();
                while *is_waiting {
                    is_waiting = self.changed.wait(is_waiting).unwrap();
                }
            }

            let response = format!(
                "HTTP/1.1 200 OK\r\ncache-control: public, max-age=3600\r\n\
                 surrogate-key: all page\r\ncontent-length: {}\r\n\r\n{version}",
                version.len()
            );
            if stream.get_mut().write_all(response.as_bytes()).is_err() {
                return;
            }
        }
    }
}

const HOST: [(&str, &str); 1] = [("host", "www.example")];

fn page(proxy: SocketAddr, path: &str) -> String {
    let answer = http::get(proxy, path, &HOST).unwrap();
    assert_eq!(answer.status, 200, "{path}");
    String::from_utf8(answer.body).unwrap()
}

fn apply(cluster: &Cluster, pages: &Pages) {
    let document = pages.document().to_string();
    cluster
        .admin(0)
        .must("POST", "/v1/apply?wait=all", &json!({"document": document}));
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn after_a_purge_no_node_serves_the_old_page_under_load() {
    let cluster = Cluster::form(3);
    let pages = Pages::start();
    apply(&cluster, &pages);
    let proxies = cluster.proxies(&[0, 1, 2]);
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        for proxy in &proxies {
            scope.spawn(|| {
                let mut stream = http::connect(*proxy).unwrap();
                while !is_over.load(Ordering::Relaxed) {
                    http::exchange(&mut stream, "GET", "/a/b", &HOST, b"").unwrap();
                }
            });
        }
        for (round, purge) in [
            json!({"tags": ["page"]}),
            json!({"urls": ["https://www.example/a/b"]}),
            json!({"prefixes": ["www.example/a/"]}),
            json!({"routes": ["site"]}),
        ]
        .iter()
        .cycle()
        .take(40)
        .enumerate()
        {
            let version = pages.change();
            let purged = cluster
                .admin(round % 3)
                .must("POST", "/v1/cache/purge?wait=all", purge);
            assert_eq!(purged["number"], round + 1);
            for proxy in &proxies {
                assert_eq!(page(*proxy, "/a/b"), version, "{purge}");
            }
        }
        is_over.store(true, Ordering::Relaxed);
    });
}

#[test]
fn a_response_that_was_under_way_during_a_purge_does_not_come_back() {
    let cluster = Cluster::form(1);
    let pages = Pages::start();
    apply(&cluster, &pages);
    let proxy = cluster.nodes[0].proxy;
    let old = pages.change();
    thread::scope(|scope| {
        let first = scope.spawn(|| page(proxy, "/slow"));
        let mut is_waiting = pages.state.is_waiting.lock().unwrap();
        while !*is_waiting {
            is_waiting = pages.state.changed.wait(is_waiting).unwrap();
        }
        drop(is_waiting);
        pages.change();
        cluster.admin(0).must(
            "POST",
            "/v1/cache/purge?wait=all",
            &json!({"tags": ["all"]}),
        );

        let release = || {
            *pages.state.is_waiting.lock().unwrap() = false;
            pages.state.changed.notify_all();
        };
        release();
        assert_eq!(first.join().unwrap(), old);

        let second = scope.spawn(|| page(proxy, "/slow"));
        // The page is asked for again, although the response arrived after the purge.
        until_true("the server gets the second request", || {
            *pages.state.is_waiting.lock().unwrap()
        });
        release();
        assert_ne!(second.join().unwrap(), old);
    });
}

#[test]
fn a_node_that_was_cut_off_drops_what_was_purged_meanwhile() {
    let cluster = Cluster::form_linked(3);
    let pages = Pages::start();
    apply(&cluster, &pages);
    let lost = cluster.others(cluster.leader())[0];
    let others = cluster.proxies(&[0, 1, 2]);
    let old = pages.change();
    assert!(others.iter().all(|proxy| page(*proxy, "/") == old));

    let new = pages.change();
    cluster.isolate(lost);
    let asked = cluster.others(lost)[0];
    let lost_id = cluster.admin(lost).id();
    let purge = json!({"urls": ["http://www.example/"]});
    let purged = cluster
        .admin(asked)
        .must("POST", "/v1/cache/purge?wait=all&timeout=1s", &purge);
    assert_eq!(purged["lagging"], json!([lost_id]));

    // It can't know of the purge, and can't purge anything itself.
    assert_eq!(page(others[lost], "/"), old);
    let refused = cluster
        .admin(lost)
        .ask("POST", "/v1/cache/purge?timeout=1s", &purge)
        .unwrap();
    assert!(matches!(refused.status, 503 | 504), "{refused:?}");

    cluster.heal();
    until_true("the node hears of the purge", || {
        page(others[lost], "/") == new
    });
}

#[test]
fn a_change_by_a_client_removes_the_page_from_all_nodes() {
    let cluster = Cluster::form(2);
    let pages = Pages::start();
    apply(&cluster, &pages);
    let old = pages.change();
    let proxies = cluster.proxies(&[0, 1]);
    assert!(proxies.iter().all(|proxy| page(*proxy, "/p") == old));

    let new = pages.change();
    assert!(proxies.iter().all(|proxy| page(*proxy, "/p") == old));
    let mut stream = http::connect(proxies[0]).unwrap();
    assert_eq!(
        http::exchange(&mut stream, "PUT", "/p", &HOST, b"")
            .unwrap()
            .status,
        200
    );
    assert_eq!(page(proxies[0], "/p"), new);

    until_true("the other node hears of the change", || {
        page(proxies[1], "/p") == new
    });
}

#[test]
fn gwctl_shows_what_is_stored_and_why_not() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = phalanx_tests::gwctl::formed(dir.path());
    let pages = Pages::start();
    apply(&cluster, &pages);

    let proxy = cluster.nodes[0].proxy;
    let explain = "cache explain https://www.example/a?b=1";
    assert!(gwctl.must(explain).contains("nothing is stored"));
    page(proxy, "/a?c=2");

    let stored = gwctl.must(explain);
    assert!(
        stored.contains("www.example/a?c=2") && stored.contains("all, page"),
        "{stored}"
    );

    let stats = gwctl.json("cache stats");
    assert_eq!(
        stats["nodes"].as_object().unwrap().values().next().unwrap()["pages"],
        1,
        "{stats}"
    );
    assert_eq!(gwctl.must("cache purge --tag page --wait all"), "purged\n");
    assert!(!gwctl.must(explain).contains("max-age"));

    gwctl.fails(
        "cache purge --route nothing",
        3,
        "there is no route nothing",
    );
    gwctl.fails(
        "cache purge --prefix www.example/a",
        1,
        "must end with a slash",
    );
    gwctl.fails("cache purge --url ftp://x", 1, "write https or http");
}
