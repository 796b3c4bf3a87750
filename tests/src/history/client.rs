//! A client that sends one request after another to random nodes, and records the outcomes.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use serde_json::{Value as Json, json};

use super::{Action, ClientFault, Condition, Operation, Outcome, Value, Values, response};
use crate::{Member, rng::Rng};

/// Number of routes that are written and read. It is small, so that operations overlap.
const ROUTES: u64 = 5;
/// How much longer than the timeout of a write a client waits for the response.
const GRACE: Duration = Duration::from_secs(2);
/// Timeout of a read.
const READ_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a client avoids a node that did not respond, if there are others.
const AVOIDED: Duration = Duration::from_secs(10);

pub(super) struct Client {
    pub(super) number: u32,
    pub(super) members: Vec<Member>,
    pub(super) prefix: String,
    pub(super) rng: Rng,
    pub(super) began: Instant,
    /// The last unique number used by any client.
    pub(super) numbers: Arc<AtomicU64>,
    /// The last known value of each route, and the revision that set it.
    pub(super) known: BTreeMap<String, (Value, Option<u64>)>,
    /// The newest revision that this client has seen.
    pub(super) newest: u64,
    pub(super) fault: ClientFault,
    /// The nodes that this client avoids, by index, each with the end of that time.
    pub(super) avoided: BTreeMap<usize, Instant>,
}

/// An operation as a request to the admin API.
struct Request {
    method: &'static str,
    target: String,
    headers: Vec<(&'static str, String)>,
    body: Json,
    timeout: Duration,
}

/// Returns a route that responds with this number.
fn spec(name: &str, number: u64) -> Json {
    json!({
        "match": [{"path": {"exact": format!("/{name}")}}],
        "respond": {"status": 200, "body": number.to_string()},
    })
}

impl Client {
    fn now_us(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    fn route(&mut self) -> String {
        format!("{}{}", self.prefix, self.rng.below(ROUTES))
    }

    fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn choose(&mut self) -> Action {
        let route = self.route();
        match self.rng.below(100) {
            0..40 => Action::Read(route),
            40..45 => Action::ReadAll,
            45..85 => {
                let value = if self.rng.percent(25) {
                    None
                } else {
                    Some(self.number())
                };
                let known = self.known.get(&route).map(|(value, _)| *value);

                // A conditional delete of a missing route would be indistinguishable from an
                // unconditional one.
                let known =
                    known.filter(|known| self.rng.percent(40) && (*known, value) != (None, None));
                let only_if = known.map_or(Condition::Always, Condition::Is);
                Action::Write {
                    values: Values::from([(route, value)]),
                    only_if,
                }
            }
            _ => {
                let values = [
                    (route, Some(self.number())),
                    (self.route(), Some(self.number())),
                ]
                .into();
                let based = self.newest > 0 && self.rng.percent(50);
                let only_if = if based {
                    Condition::Base(self.newest)
                } else {
                    Condition::Always
                };
                Action::Write { values, only_if }
            }
        }
    }

    fn request(&mut self, action: &Action) -> Request {
        let get = |target: String| {
            let headers = Vec::new();
            let body = Json::Null;
            Request {
                method: "GET",
                target,
                headers,
                body,
                timeout: READ_TIMEOUT,
            }
        };
        let consistency = if self.fault == ClientFault::StaleRead {
            "local"
        } else {
            "linearizable"
        };
        let (values, only_if) = match action {
            Action::Read(route) => {
                return get(format!("/v1/routes/{route}?consistency={consistency}"));
            }
            Action::ReadAll => {
                return get(format!("/v1/routes?limit=10000&consistency={consistency}"));
            }
            Action::Write { values, only_if } => (values, *only_if),
        };
        let mut each = values.iter();
        let (method, path, body) = match (each.next(), each.next(), only_if) {
            (Some((route, None)), None, _) => ("DELETE", format!("/v1/routes/{route}"), Json::Null),
            (Some((route, Some(number))), None, Condition::Always | Condition::Is(_)) => {
                ("PUT", format!("/v1/routes/{route}"), spec(route, *number))
            }
            _ => {
                let routes = values
                    .iter()
                    .filter_map(|(name, value)| Some((name, spec(name, (*value)?))));
                let routes: BTreeMap<_, _> = routes.collect();
                let document = json!({"version": 1, "routes": routes}).to_string();
                ("POST", "/v1/apply".into(), json!({"document": document}))
            }
        };
        let timeout = self.rng.ms(300..4_000);
        Request {
            method,
            target: format!("{path}?timeout={}ms", timeout.as_millis()),
            headers: self.headers(values, only_if),
            body,
            timeout: timeout + GRACE,
        }
    }

    fn headers(&self, values: &Values, only_if: Condition) -> Vec<(&'static str, String)> {
        let known = values.keys().next().and_then(|route| self.known.get(route));
        match (only_if, known) {
            (Condition::Always, _) => Vec::new(),
            (Condition::Base(revision), _) => vec![("if-match", format!("\"{revision}\""))],
            (Condition::Is(_), Some((_, Some(changed)))) => {
                vec![("if-match", format!("\"{changed}\""))]
            }
            (Condition::Is(_), _) => vec![("if-none-match", "*".into())],
        }
    }

    /// Performs one operation. Returns `None` if the chosen node is not running.
    pub(super) fn perform(&mut self) -> Option<Operation> {
        let action = self.choose();
        let mut request = self.request(&action);
        let keyed = request.method != "GET" && self.rng.percent(50);
        if keyed {
            let key = format!("{}{}-{}", self.prefix, self.number, self.number());
            request.headers.push(("idempotency-key", key));
        }

        let mut member = self.member();
        let called_us = self.now_us();
        let mut outcome = self.send(member, &action, &request)?;
        // A client with an idempotency key may retry on another node if the outcome is unknown.
        if keyed && matches!(outcome, Outcome::Unknown(_)) {
            member = self.member();
            outcome = match self.send(member, &action, &request) {
                // These outcomes say nothing about the first attempt.
                None
                | Some(Outcome::Rejected(_) | Outcome::ConditionFailed | Outcome::NotFound) => {
                    outcome
                }
                Some(again) => again,
            };
        }

        if self.fault == ClientFault::LostAcknowledgement
            && matches!(outcome, Outcome::Unknown(_) | Outcome::Rejected(_))
        {
            outcome = Outcome::Committed(self.newest + 1);
        }
        self.learn(&action, &outcome);

        let returned_us = self.now_us();
        let node = self.members[member].name.clone();
        Some(Operation {
            client: self.number,
            node,
            called_us,
            returned_us,
            action,
            outcome,
        })
    }

    /// Returns the index of a node that is likely to respond.
    fn member(&mut self) -> usize {
        let now = Instant::now();
        self.avoided.retain(|_, until| *until > now);
        let all = 0..self.members.len();
        let left: Vec<usize> = all
            .clone()
            .filter(|place| !self.avoided.contains_key(place))
            .collect();
        *self
            .rng
            .choose(&if left.is_empty() { all.collect() } else { left })
    }

    /// Sends a request, and returns its outcome, or `None` if the node is not running.
    fn send(&mut self, place: usize, action: &Action, request: &Request) -> Option<Outcome> {
        let headers: Vec<(&str, &str)> = request
            .headers
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .collect();
        let admin = self.members[place].admin.within(request.timeout);
        let answer = admin.ask_with(request.method, &request.target, &headers, &request.body);
        if answer.is_err() {
            self.avoided.insert(place, Instant::now() + AVOIDED);
        }
        match answer {
            Ok(answer) => Some(response::outcome(action, &answer, &self.prefix)),
            Err(error) => match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => None,
                _ => Some(match action {
                    Action::Write { .. } => Outcome::Unknown(error.to_string()),
                    Action::Read(_) | Action::ReadAll => Outcome::Rejected(error.to_string()),
                }),
            },
        }
    }

    /// Remembers values and revisions for the preconditions of later writes.
    fn learn(&mut self, action: &Action, outcome: &Outcome) {
        match (action, outcome) {
            (Action::Write { values, .. }, Outcome::Committed(revision)) => {
                for (route, value) in values {
                    self.known
                        .insert(route.clone(), (*value, value.map(|_| *revision)));
                }
                self.newest = self.newest.max(*revision);
            }
            (Action::Write { values, .. }, Outcome::NotFound) => {
                self.known
                    .extend(values.keys().map(|route| (route.clone(), (None, None))));
            }
            // A read of one route returns the revision that last changed it.
            (Action::Read(route), Outcome::Returned(values, changed)) => {
                let value = values.get(route).copied().flatten();
                self.known
                    .insert(route.clone(), (value, value.and(*changed)));
            }
            (Action::ReadAll, Outcome::Returned(_, Some(revision))) => {
                self.newest = self.newest.max(*revision)
            }
            _ => {}
        }
    }
}
