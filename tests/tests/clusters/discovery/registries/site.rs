//! A cluster next to a network for pods, and the conditions that tests of registries wait for.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    io,
    net::SocketAddr,
    process::Command,
    sync::atomic::{AtomicU8, Ordering},
};

use phalanx_tests::{
    Admin, Cluster, Origin,
    gwctl::Gwctl,
    http::{self, Answer},
    try_until_true,
};
use serde_json::Value;
use tempfile::TempDir;

/// Returns a new address in the network of the pods. An EndpointSlice can't have loopback
/// addresses.
pub(crate) fn pod_address(port: u16) -> SocketAddr {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    SocketAddr::from(([10, 99, 1, NEXT.fetch_add(1, Ordering::Relaxed)], port))
}

pub(crate) fn start_pod() -> Origin {
    Origin::start_on(pod_address(8080))
}

/// Waits until `read` returns a value that `is_expected` accepts. A failure shows the last value.
pub(crate) fn wait_for<T: Debug>(
    what: &str,
    mut read: impl FnMut() -> T,
    is_expected: impl Fn(&T) -> bool,
) {
    let is_reached = try_until_true(|| is_expected(&read()));
    assert!(
        is_reached,
        "timed out while waiting until {what}: {:#?}",
        read()
    );
}

/// Sends a request for a URL such as `shop.example/cart`.
pub(crate) fn send(proxy: SocketAddr, method: &str, url: &str) -> io::Result<Answer> {
    let (host, path) = url.split_once('/').unwrap_or((url, ""));
    http::exchange(
        &mut http::connect(proxy)?,
        method,
        &format!("/{path}"),
        &[("host", host)],
        b"",
    )
}

pub(crate) struct Site {
    pub(crate) cluster: Cluster,
    gwctl: Gwctl,
    _dir: TempDir,
}

impl Site {
    /// Forms a cluster, and adds the network of the pods. The test must have its own network.
    pub(crate) fn form(count: usize) -> Self {
        let route = Command::new("ip")
            .args("route add local 10.99.0.0/16 dev lo".split(' '))
            .status();
        assert!(route.unwrap().success());
        let dir = TempDir::new().unwrap();
        Self {
            cluster: Cluster::form(count),
            gwctl: Gwctl::new(dir.path()),
            _dir: dir,
        }
    }

    pub(crate) fn admin(&self) -> &Admin {
        self.cluster.admin(0)
    }

    /// Runs a command of `gwctl` that must succeed, with this standard input. Returns its output.
    pub(crate) fn feed(&self, line: &str, input: &str) -> String {
        let ran = self.gwctl.feed(
            &format!("--socket {} {line}", self.admin().socket().display()),
            input,
        );
        assert_eq!(ran.code, 0, "{line}: {}{}", ran.out, ran.err);
        ran.out
    }

    pub(crate) fn must(&self, line: &str) -> String {
        self.feed(line, "")
    }

    /// Runs a command that must end with this exit code and an error that contains `why`.
    pub(crate) fn fails(&self, line: &str, code: i32, why: &str) {
        self.gwctl.fails(
            &format!("--socket {} {line}", self.admin().socket().display()),
            code,
            why,
        );
    }

    /// Applies a document without its first line, and waits until all nodes serve it.
    pub(crate) fn apply(&self, document: &str) {
        self.feed(
            "apply -f - --wait all",
            &format!("version: 1\n{document}\n"),
        );
    }

    pub(crate) fn revision(&self) -> u64 {
        self.admin().routes().0
    }

    /// Returns the proxy addresses of the nodes that run.
    pub(crate) fn proxies(&self) -> Vec<SocketAddr> {
        self.cluster
            .nodes
            .iter()
            .filter(|node| node.pid().is_some())
            .map(|node| node.proxy)
            .collect()
    }

    /// Returns the status with which each running node answers a request.
    pub(crate) fn statuses(&self, url: &str) -> Vec<u16> {
        self.proxies()
            .into_iter()
            .map(|proxy| send(proxy, "GET", url).unwrap().status)
            .collect()
    }

    #[track_caller]
    pub(crate) fn assert_status(&self, url: &str, status: u16) {
        assert_eq!(
            self.statuses(url),
            vec![status; self.proxies().len()],
            "{url}"
        );
    }

    pub(crate) fn wait_for_status(&self, url: &str, status: u16) {
        let what = format!("{url} answers {status}");
        wait_for(
            &what,
            || self.statuses(url),
            |found| found.iter().all(|found| *found == status),
        );
    }

    /// Asserts that requests succeed on each node, and that only these pods get them.
    #[track_caller]
    pub(crate) fn assert_served_by(&self, url: &str, pods: &[&Origin]) {
        const ROUNDS: usize = 8;
        let served = || pods.iter().map(|pod| pod.served()).sum::<usize>();
        let before = served();
        for _ in 0..ROUNDS {
            self.assert_status(url, 200);
        }
        assert_eq!(
            served() - before,
            ROUNDS * self.proxies().len(),
            "other pods have answered {url}"
        );
    }

    /// Waits until all nodes have exactly these targets, with these states, in an upstream.
    pub(crate) fn wait_for_targets(&self, upstream: &str, expected: &[(SocketAddr, &str)]) {
        let on_all_nodes = |state: &str| vec![Value::from(state); self.proxies().len()];
        let expected: BTreeMap<String, Vec<Value>> = expected
            .iter()
            .map(|(address, state)| (address.to_string(), on_all_nodes(state)))
            .collect();
        let states = |item: &Value| -> Option<(String, Vec<Value>)> {
            let nodes = item["nodes"].as_array().into_iter().flatten();
            Some((
                item["address"].as_str()?.to_owned(),
                nodes.map(|node| node["state"].clone()).collect(),
            ))
        };
        let read = || -> BTreeMap<String, Vec<Value>> {
            let report = self.admin().must(
                "GET",
                &format!("/v1/health/targets?upstream={upstream}"),
                &Value::Null,
            );
            report["items"]
                .as_array()
                .unwrap()
                .iter()
                .filter_map(states)
                .collect()
        };
        wait_for(
            &format!("{upstream} has the targets {expected:?}"),
            read,
            |found| *found == expected,
        );
    }

    /// Returns the current problems of this kind, each as `SUBJECT: WHAT`.
    fn problems(&self, kind: &str) -> Vec<String> {
        let report = self.admin().must("GET", "/v1/problems", &Value::Null);
        let problems = report["problems"].as_array().unwrap().iter();
        let current =
            problems.filter(|found| found["problem"] == kind && found["ended_ms"].is_null());
        current
            .map(|found| format!("{}: {}", found["subject"], found["what"]))
            .collect()
    }

    /// Waits until `doctor` reports a problem that contains all these texts.
    pub(crate) fn wait_for_problem(&self, kind: &str, texts: &[&str]) {
        let fits = |problem: &String| texts.iter().all(|text| problem.contains(text));
        let what = format!("doctor reports {kind} with {texts:?}");
        wait_for(
            &what,
            || self.problems(kind),
            |found| found.iter().any(fits),
        );
    }

    pub(crate) fn wait_for_no_problem(&self, kind: &str) {
        wait_for(
            &format!("doctor reports no {kind}"),
            || self.problems(kind),
            Vec::is_empty,
        );
    }
}
