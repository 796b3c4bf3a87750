//! Records writes and their outcomes, and checks that none is lost.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
};

use serde_json::json;

use crate::{Admin, until, until_true};

/// Routes that were written, by the outcome of the request.
#[derive(Default)]
pub struct Written {
    /// Acknowledged writes, each with its revision.
    pub acknowledged: BTreeMap<String, u64>,
    /// Writes that changed nothing, according to the response.
    pub unchanged: Vec<String>,
    /// Writes of unknown outcome: the route may exist or not.
    pub unknown: Vec<String>,
}

impl Written {
    /// Creates a route with this name through this node, with this timeout. Returns true if the
    /// write was acknowledged.
    pub fn write(&mut self, admin: &Admin, name: String, timeout: &str) -> bool {
        let answer = admin.put_route(&name, timeout);
        let body = answer.json();
        match (answer.status, body["code"].as_str()) {
            (200, _) => {
                self.acknowledged
                    .insert(name, body["revision"].as_u64().expect("a revision"));
            }
            (503, Some("no_quorum" | "busy" | "disk")) => self.unchanged.push(name),
            (504, Some("unknown_outcome")) => self.unknown.push(name),
            (status, _) => panic!("{status} {body}"),
        }
        answer.status == 200
    }

    /// Asserts that all acknowledged routes exist, and none of the rejected ones. Reads through
    /// this node. Returns the number of routes that exist.
    pub fn check(&self, admin: &Admin) -> usize {
        let (_, routes) = admin.routes();
        let lost: Vec<_> = self
            .acknowledged
            .keys()
            .filter(|name| !routes.contains_key(*name))
            .collect();
        assert!(lost.is_empty(), "acknowledged routes are missing: {lost:?}");

        let unexpected: Vec<_> = self
            .unchanged
            .iter()
            .filter(|name| routes.contains_key(*name))
            .collect();
        assert!(
            unexpected.is_empty(),
            "rejected routes exist: {unexpected:?}"
        );

        self.acknowledged.len()
            + self
                .unknown
                .iter()
                .filter(|name| routes.contains_key(*name))
                .count()
    }
}

/// A route that is changed repeatedly.
struct ChangedRoute {
    name: String,
    /// The revision of each change, as reported in the response.
    revisions: Vec<u64>,
}

impl ChangedRoute {
    /// Changes the route once more. Retries with the same idempotency key until the change is
    /// acknowledged.
    fn change(&mut self, admin: &Admin) {
        let number = self.revisions.len() + 1;
        let spec = json!({
            "match": [{"path": {"exact": format!("/{}", self.name)}}],
            "respond": {"status": 200, "body": number.to_string()},
        });
        let target = format!("/v1/routes/{}?timeout=1s", self.name);
        let key = format!("{}-{number}", self.name);
        let answer = until("a change is acknowledged", || {
            let answer = admin.ask_with("PUT", &target, &[("idempotency-key", &key)], &spec);
            answer.ok().filter(|answer| answer.status == 200)
        });
        self.revisions
            .push(answer.json()["revision"].as_u64().expect("a revision"));
    }
}

/// Clients that write continuously, two at each node. One creates new routes and never retries; the
/// other changes one route, and retries each change until it is acknowledged.
pub struct Writers {
    before: u64,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
    creating: Vec<JoinHandle<Written>>,
    changing: Vec<JoinHandle<ChangedRoute>>,
}

impl Writers {
    /// Starts two clients at each of these nodes. Nothing else may write meanwhile.
    pub fn start(nodes: &[Admin]) -> Self {
        let (before, _) = nodes[0].routes();
        let mut writers = Self {
            before,
            stop: Arc::default(),
            acknowledged: Arc::default(),
            creating: Vec::new(),
            changing: Vec::new(),
        };
        for (at, admin) in nodes.iter().enumerate() {
            writers.creating.push(writers.repeat(
                admin,
                Written::default(),
                move |written, admin| {
                    let made = written.acknowledged.len()
                        + written.unchanged.len()
                        + written.unknown.len();
                    written.write(admin, format!("made-{at}-{made}"), "10s")
                },
            ));
            let changed = ChangedRoute {
                name: format!("changed-{at}"),
                revisions: Vec::new(),
            };
            writers
                .changing
                .push(writers.repeat(admin, changed, |changed, admin| {
                    changed.change(admin);
                    true
                }));
        }
        writers
    }

    /// Starts a thread that writes until the clients are stopped, and counts acknowledged writes.
    fn repeat<T: Send + 'static>(
        &self,
        admin: &Admin,
        mut state: T,
        write: impl Fn(&mut T, &Admin) -> bool + Send + 'static,
    ) -> JoinHandle<T> {
        let admin = admin.clone();
        let stop = self.stop.clone();
        let acknowledged = self.acknowledged.clone();
        thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                let is_acknowledged = write(&mut state, &admin);
                acknowledged.fetch_add(usize::from(is_acknowledged), Ordering::Relaxed);
            }
            state
        })
    }

    /// Waits until `more` more writes are acknowledged.
    pub fn wait_for_writes(&self, more: usize) {
        let enough = self.acknowledged.load(Ordering::Relaxed) + more;
        until_true("writes are acknowledged", || {
            self.acknowledged.load(Ordering::Relaxed) >= enough
        });
    }

    /// Stops the clients, and asserts through this node that acknowledged writes exist, that
    /// rejected writes don't, and that each change was committed once. The last check counts
    /// revisions, because each write creates exactly one.
    pub fn stop_and_check(self, admin: &Admin) {
        self.stop.store(true, Ordering::Relaxed);
        let ended = "a writer does not panic";
        let created: Vec<Written> = self
            .creating
            .into_iter()
            .map(|it| it.join().expect(ended))
            .collect();
        let changed: Vec<ChangedRoute> = self
            .changing
            .into_iter()
            .map(|it| it.join().expect(ended))
            .collect();
        let made: usize = created.iter().map(|written| written.check(admin)).sum();
        let (revision, routes) = admin.routes();
        let mut revisions: Vec<u64> = created
            .iter()
            .flat_map(|it| it.acknowledged.values().copied())
            .collect();
        for ChangedRoute {
            name,
            revisions: reported,
        } in &changed
        {
            let last = &routes[name]["respond"]["body"];
            assert_eq!(
                *last,
                json!(reported.len().to_string()),
                "an older change of {name} was committed last"
            );
            revisions.extend(reported);
        }

        let reported = revisions.len();
        revisions.sort_unstable();
        revisions.dedup();
        assert_eq!(
            revisions.len(),
            reported,
            "two responses report the same revision"
        );

        let changes: usize = changed.iter().map(|it| it.revisions.len()).sum();
        assert_eq!(
            revision - self.before,
            (made + changes) as u64,
            "{made} routes created, {changes} changes"
        );
    }
}
