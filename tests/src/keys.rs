//! Issues API keys, sends requests with them to every node, and revokes them, again and again.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use crate::{
    Admin, Member,
    history::{Action, Condition, Operation, Outcome, Values},
    http::{self, Answer},
    invariant::{KeyCheck, RevokedKey},
    member::installed,
    rng::Rng,
    until, until_true,
};

/// The path prefix of the route that needs a key.
const PATH: &str = "/keyed";
/// The client number of these operations in a recording.
const CLIENT: u32 = 1_000;
/// The timeout of a change for the node, and for its response.
const TIMEOUT: (&str, Duration) = ("2s", Duration::from_secs(4));
/// The timeout of a request with a key. A paused node does not respond.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// How long requests with a revoked key are repeated if a node still accepts it.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of attempts to revoke a key.
const TRIES: usize = 10;
/// Pause between two keys.
const REST: Duration = Duration::from_millis(200);

/// The recorded changes and revocations.
#[derive(Debug, Clone, Default)]
pub struct KeyRecording {
    /// The changes, as writes without routes. Each creates a revision.
    pub operations: Vec<Operation>,
    /// The keys that were revoked.
    pub revoked: Vec<RevokedKey>,
}

/// A change that was acknowledged.
struct AcknowledgedChange {
    /// The revision of the change, if known.
    revision: Option<u64>,
    answer: Answer,
}

struct Shared {
    began: Instant,
    members: Mutex<Vec<Member>>,
    stop: AtomicBool,
}

/// A thread that issues and revokes API keys.
pub struct Keys {
    shared: Arc<Shared>,
    thread: JoinHandle<(KeyRecording, Vec<String>)>,
}

impl Keys {
    /// Creates a consumer, and a route that needs an API key.
    pub fn create_route(admin: &Admin) {
        let document = json!({
            "version": 1,
            "policies": {"keys": {"type": "api-key", "allow": {"consumers": ["ann"]}}},
            "consumers": {"ann": {}},
            "routes": {
                "keyed": {
                    "match": [{"path": {"prefix": PATH}}],
                    "policies": ["keys"],
                    "respond": {"status": 200},
                },
            },
        });
        admin.must(
            "POST",
            "/v1/apply?wait=all",
            &json!({"document": document.to_string()}),
        );
    }

    /// Starts to issue keys at these nodes. [`Keys::create_route`] must have been called. Times are
    /// relative to `began`.
    pub fn start(members: &[Member], began: Instant, seed: u64) -> Self {
        let members = Mutex::new(members.to_vec());
        let stop = AtomicBool::new(false);
        let shared = Arc::new(Shared {
            began,
            members,
            stop,
        });
        let worker = shared.clone();
        let mut rng = Rng::new(seed, CLIENT.into());
        let thread = thread::spawn(move || {
            let mut recording = KeyRecording::default();
            let mut keys = Vec::new();
            while !worker.stop.load(Ordering::Relaxed) {
                if let Some((revoked, key)) =
                    worker.issue_and_revoke(&mut rng, &mut recording.operations)
                {
                    recording.revoked.push(revoked);
                    keys.push(key);
                }
                thread::park_timeout(REST);
            }
            (recording, keys)
        });
        Self { shared, thread }
    }

    /// Includes another node.
    pub fn add(&self, member: Member) {
        self.shared.members().push(member);
    }

    /// Stops issuing keys. Waits until each of the `last` nodes, which must be healthy, has the
    /// newest revocation, and sends it a request with every revoked key.
    pub fn stop(self, last: &[Member]) -> KeyRecording {
        self.shared.stop.store(true, Ordering::Relaxed);
        let (mut recording, keys) = self.thread.join().expect("the thread does not panic");
        let newest = recording
            .revoked
            .iter()
            .filter_map(|revoked| revoked.revision)
            .max();
        for member in last {
            until_true("a healthy node has the newest revocation", || {
                installed(&member.admin.status()) >= newest
            });
        }
        for (revoked, key) in recording.revoked.iter_mut().zip(&keys) {
            let check = |member| {
                until("a node responds at the end", || {
                    self.shared.check_key(member, key)
                })
            };
            revoked.last = last.iter().map(check).collect();
        }
        recording
    }
}

impl Shared {
    fn members(&self) -> MutexGuard<'_, Vec<Member>> {
        self.members.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Issues a key, uses it, revokes it, and uses it again. Returns the observations and the key,
    /// or `None` if the key was not issued or its revocation was not acknowledged.
    fn issue_and_revoke(
        &self,
        rng: &mut Rng,
        operations: &mut Vec<Operation>,
    ) -> Option<(RevokedKey, String)> {
        let members = self.members().clone();
        let issued = self.change(
            rng,
            "POST",
            "/v1/keys",
            &json!({"consumer": "ann"}),
            1,
            operations,
        )?;
        let body = issued.answer.json();
        let id = body["id"].as_str()?;
        let key = body["key"].as_str()?.to_owned();
        let mut checks: Vec<KeyCheck> = members
            .iter()
            .filter_map(|member| self.check_key(member, &key))
            .collect();
        let target = format!("/v1/keys/{id}");
        let AcknowledgedChange { revision, .. } =
            self.change(rng, "DELETE", &target, &Value::Null, TRIES, operations)?;
        let revoked_at = Instant::now();
        let revoked_us = self.now_us();

        // In parallel, so that a paused node does not delay the others.
        let after: Vec<Vec<KeyCheck>> = thread::scope(|scope| {
            let key = &key;
            let start =
                |member| scope.spawn(move || self.check_until_rejected(member, key, revoked_at));
            let threads: Vec<_> = members.iter().map(start).collect();
            threads
                .into_iter()
                .map(|thread| thread.join().expect("the thread does not panic"))
                .collect()
        });
        checks.extend(after.into_iter().flatten());
        Some((
            RevokedKey {
                id: id.to_owned(),
                revision,
                revoked_us,
                checks,
                last: Vec::new(),
            },
            key,
        ))
    }

    /// Makes a change through random nodes, with up to `tries` attempts, and records it. Returns
    /// `None` if no response acknowledges the change.
    fn change(
        &self,
        rng: &mut Rng,
        method: &str,
        target: &str,
        body: &Value,
        tries: usize,
        operations: &mut Vec<Operation>,
    ) -> Option<AcknowledgedChange> {
        let called_us = self.now_us();
        let key = format!("{method} {target} {called_us}");
        let target = format!("{target}?timeout={}", TIMEOUT.0);
        let mut node = String::new();
        let mut first = None;
        let mut acknowledged = None;
        for _ in 0..tries {
            let member = rng.choose(&self.members()).clone();
            let admin = member.admin.within(TIMEOUT.1);
            let answer = admin.ask_with(method, &target, &[("idempotency-key", &key)], body);
            node = member.name;
            match answer.map(|answer| (outcome_of(&answer), answer)) {
                Ok((Outcome::Committed(revision), answer)) => {
                    acknowledged = Some(AcknowledgedChange {
                        revision: Some(revision),
                        answer,
                    })
                }
                // The key does not exist: an earlier attempt has revoked it.
                Ok((Outcome::NotFound, answer)) => {
                    acknowledged = Some(AcknowledgedChange {
                        revision: None,
                        answer,
                    })
                }
                Ok((other, _)) => first = first.or(Some(other)),
                Err(error) => first = first.or(Some(Outcome::Unknown(error.to_string()))),
            }

            if acknowledged.is_some() {
                break;
            }
        }

        let outcome = match (&acknowledged, first) {
            (
                Some(AcknowledgedChange {
                    revision: Some(revision),
                    ..
                }),
                _,
            ) => Outcome::Committed(*revision),
            // A rejection is about one attempt only.
            (None, Some(Outcome::Rejected(why))) if tries == 1 => Outcome::Rejected(why),
            _ => Outcome::Unknown("no response has the revision of the change".to_owned()),
        };
        let action = Action::Write {
            values: Values::new(),
            only_if: Condition::Always,
        };
        operations.push(Operation {
            client: CLIENT,
            node,
            called_us,
            returned_us: self.now_us(),
            action,
            outcome,
        });
        acknowledged
    }

    /// Sends requests with a revoked key until the node rejects it or does not respond.
    fn check_until_rejected(
        &self,
        member: &Member,
        key: &str,
        revoked_at: Instant,
    ) -> Vec<KeyCheck> {
        let mut checks = Vec::new();
        while revoked_at.elapsed() < REJECTION_TIMEOUT {
            let Some(now) = self.check_key(member, key) else {
                break;
            };
            let is_rejected = now.is_rejected();
            checks.push(now);
            if is_rejected {
                break;
            }
        }
        checks
    }

    /// Sends a request with a key, and returns `None` if the node does not respond.
    fn check_key(&self, member: &Member, key: &str) -> Option<KeyCheck> {
        let began_us = self.now_us();
        let answer =
            http::get_within(REQUEST_TIMEOUT, member.proxy, PATH, &[("x-api-key", key)]).ok()?;
        let node = member.name.clone();
        let ended_us = self.now_us();
        Some(KeyCheck {
            node,
            began_us,
            ended_us,
            status: answer.status,
        })
    }
}

/// Returns the outcome of a change.
fn outcome_of(answer: &Answer) -> Outcome {
    let body = answer.json();
    let text = || {
        format!(
            "{} {}",
            answer.status,
            String::from_utf8_lossy(&answer.body)
        )
    };
    match (
        answer.status,
        body["revision"].as_u64(),
        body["code"].as_str(),
    ) {
        (200..300, Some(revision), _) => Outcome::Committed(revision),
        (404, _, Some("not_found")) => Outcome::NotFound,
        (503, _, Some("no_quorum" | "busy" | "disk" | "draining" | "not_formed" | "removed")) => {
            Outcome::Rejected(text())
        }
        _ => Outcome::Unknown(text()),
    }
}
