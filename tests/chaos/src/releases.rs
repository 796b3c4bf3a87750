//! A client that releases a small site again and again, and the check that no acknowledged file is
//! lost (promise 14).
//!
//! The client releases every second. At the end, each node must serve the last acknowledged release
//! or one with an unknown outcome, and all acknowledged assets. The rolling upgrade has no site,
//! and the faults that damage files skip chunks.

mod upload;

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use phalanx_tests::{
    Admin, Member,
    history::{Action, Condition, Operation, Outcome, Values},
    http,
    invariant::Violation,
    rng::Rng,
    try_until_true,
};
use serde_json::{Value, json};

use self::upload::{Files, upload};

/// The number of the promise in docs/inside/reliability.md.
const PROMISE: u8 = 14;
/// The name of the site, and of its route.
const SITE: &str = "app";
/// The client number of the releases in a history.
const CLIENT: u32 = 1_001;
/// The timeout of a response. A paused node does not respond.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Pause between two releases.
const REST: Duration = Duration::from_secs(1);
/// Pause before another node gets a failed upload.
const BACKOFF: Duration = Duration::from_millis(250);
/// A site serves the assets of at most this many earlier releases.
const RELEASES_MAX: u32 = 500;

const PAGE: &str = "index.html";
/// All releases share the chunk of this file, so only the first one uploads it.
const SHARED: &str = "robots.txt";

fn asset_path(release: u32) -> String {
    format!("assets/app-{release}.js")
}

fn files_of(release: u32) -> Files {
    Files::from([
        (PAGE.to_owned(), format!("page {release}")),
        (SHARED.to_owned(), "user-agent: *".to_owned()),
        (asset_path(release), format!("script {release}")),
    ])
}

fn site_spec(digest: &str) -> Value {
    json!({"digest": digest, "assets": "/assets"})
}

struct Shared {
    began: Instant,
    members: Mutex<Vec<Member>>,
    stop: AtomicBool,
}

/// A thread that releases the site through random nodes.
pub struct Releases {
    shared: Arc<Shared>,
    thread: JoinHandle<Released>,
}

/// The releases of a run. The default has none, so it expects no files.
#[derive(Debug, Default)]
pub struct Released {
    /// The changes of the site, as writes without routes. Each can create a revision.
    pub operations: Vec<Operation>,
    /// The numbers of the acknowledged releases.
    acknowledged: BTreeSet<u32>,
    /// The numbers of the releases with an unknown outcome.
    unknown: BTreeSet<u32>,
}

impl Releases {
    /// Creates the site with release 0, and its route.
    pub fn create_site(admin: &Admin) {
        let digest = upload(admin, SITE, &files_of(0)).expect("the first upload succeeds");
        admin.must("PUT", &format!("/v1/sites/{SITE}"), &site_spec(&digest));

        let route = json!({
            "match": [{"path": {"prefix": format!("/{SITE}")}}],
            "request": {"path": {"prefix": "/"}},
            "site": SITE,
        });
        admin.must("PUT", &format!("/v1/routes/{SITE}?wait=all"), &route);
    }

    /// Starts to release through these nodes. [`Releases::create_site`] must have been called.
    /// Times are relative to `began`.
    pub fn start(members: Vec<Member>, began: Instant, seed: u64) -> Self {
        let shared = Arc::new(Shared {
            began,
            members: Mutex::new(members),
            stop: AtomicBool::new(false),
        });
        let worker = shared.clone();
        let thread = thread::spawn(move || worker.run(Rng::new(seed, CLIENT.into())));
        Self { shared, thread }
    }

    /// Includes another node.
    pub fn add(&self, member: Member) {
        self.shared.members().push(member);
    }

    /// Stops releasing.
    pub fn stop(self) -> Released {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.thread.thread().unpark();
        self.thread.join().expect("the thread does not panic")
    }
}

impl Shared {
    fn members(&self) -> MutexGuard<'_, Vec<Member>> {
        self.members.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    fn run(&self, mut rng: Rng) -> Released {
        let mut released = Released::default();
        released.acknowledged.insert(0);

        let mut release = 1;
        while release < RELEASES_MAX && !self.stop.load(Ordering::Relaxed) {
            let members = self.members().clone();
            let member = rng.choose(&members);
            // An upload is refused without a quorum, and while a disk is full. The next attempt
            // resumes it.
            let Ok(digest) = upload(&member.admin.within(TIMEOUT), SITE, &files_of(release)) else {
                thread::park_timeout(BACKOFF);
                continue;
            };

            let operation = self.put_site(member, &digest);
            if operation.has_unknown_outcome() {
                released.unknown.insert(release);
            } else {
                released.acknowledged.insert(release);
            }
            released.operations.push(operation);
            release += 1;
            thread::park_timeout(REST);
        }
        released
    }

    /// Changes the site to an uploaded version. Each failure counts as an unknown outcome.
    fn put_site(&self, member: &Member, digest: &str) -> Operation {
        let called_us = self.now_us();
        let target = format!("/v1/sites/{SITE}?timeout=2s");
        let admin = member.admin.within(TIMEOUT);
        let outcome = match admin.ask("PUT", &target, &site_spec(digest)) {
            Ok(answer) => match (answer.status, answer.json()["revision"].as_u64()) {
                (200..300, Some(revision)) => Outcome::Committed(revision),
                (status, _) => Outcome::Unknown(format!("{status} {}", answer.json())),
            },
            Err(error) => Outcome::Unknown(error.to_string()),
        };

        Operation {
            client: CLIENT,
            node: member.name.clone(),
            called_us,
            returned_us: self.now_us(),
            action: Action::Write {
                values: Values::new(),
                only_if: Condition::Always,
            },
            outcome,
        }
    }
}

impl Released {
    /// Waits until these nodes serve all acknowledged files. Returns what they still lack after a
    /// timeout.
    pub fn check(&self, members: &[Member]) -> Vec<Violation> {
        let mut violations = Vec::new();
        try_until_true(|| {
            violations.clear();
            for member in members {
                let mut connection = None;
                let losses = self.find_losses(|path| {
                    let target = format!("/{SITE}/{path}");
                    let answer = http::get_on(&mut connection, member.proxy, &target);
                    let answer = answer.map_err(|error| error.to_string())?;
                    match answer.status {
                        200 => Ok(String::from_utf8_lossy(&answer.body).into_owned()),
                        status => Err(format!("status {status}")),
                    }
                });
                violations.extend(losses.into_iter().map(|loss| Violation {
                    invariant: PROMISE,
                    what: format!("{}: {loss}", member.name),
                }));
            }
            violations.is_empty()
        });
        violations
    }

    /// Returns the files that a node lacks. `get` requests a file from that node.
    fn find_losses(&self, mut get: impl FnMut(&str) -> Result<String, String>) -> Vec<String> {
        let Some(&last) = self.acknowledged.last() else {
            return Vec::new();
        };

        // A release with an unknown outcome can be committed late, even after a newer one.
        let page = get(PAGE);
        let is_served = |release: &u32| page.as_ref() == Ok(&files_of(*release)[PAGE]);
        let current = self.unknown.iter().copied().find(is_served).unwrap_or(last);

        let mut expected = files_of(current);
        for &release in &self.acknowledged {
            expected.extend(files_of(release).remove_entry(&asset_path(release)));
        }

        let mut losses = Vec::new();
        for (path, contents) in expected {
            let served = get(&path);
            if served.as_ref() != Ok(&contents) {
                losses.push(format!("/{path} is {served:?}, and not {contents:?}"));
            }
        }
        losses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the losses of a node that has got these releases, in this order.
    fn count_losses(releases: &[u32], damage: impl FnOnce(&mut Files)) -> usize {
        let released = Released {
            operations: Vec::new(),
            acknowledged: BTreeSet::from([0, 2]),
            unknown: BTreeSet::from([1, 3]),
        };
        let mut files: Files = releases.iter().copied().flat_map(files_of).collect();
        damage(&mut files);

        let get = |path: &str| files.get(path).cloned().ok_or_else(String::new);
        released.find_losses(get).len()
    }

    #[test]
    fn a_release_with_an_unknown_outcome_may_be_served_or_missing() {
        for releases in [&[0, 2][..], &[0, 1, 2, 3], &[0, 2, 1]] {
            assert_eq!(count_losses(releases, |_| {}), 0, "{releases:?}");
        }
    }

    #[test]
    fn a_lost_release_a_lost_asset_and_other_bytes_are_found() {
        assert_eq!(count_losses(&[0], |_| {}), 2);
        assert_eq!(count_losses(&[0, 3], |_| {}), 1);
        assert_eq!(count_losses(&[2], |_| {}), 1);

        let truncate = |files: &mut Files| files.get_mut(SHARED).unwrap().clear();
        assert_eq!(count_losses(&[0, 2], truncate), 1);
    }
}
