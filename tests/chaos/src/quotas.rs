//! Clients of routes with quotas, and a target that counts their requests (promise 13).

mod target;

use std::{
    collections::BTreeMap,
    io::BufReader,
    net::{IpAddr, TcpStream},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use phalanx_tests::{
    Admin, Member,
    bill::{Bill, Split},
    http,
    invariant::{BillReport, LimitedRequest, Usage, UsageReport, UsageRow},
    until,
};
use serde_json::{Map, Value, json};

use self::target::CountingTarget;

// Each policy has a route whose name and path are the name of the policy.
/// A quota for each consumer.
const CONSUMER_QUOTA: &str = "consumer-quota";
/// A quota for each value of `x-tenant`.
pub const TENANT_QUOTA: &str = "tenant-quota";
/// A rate limit of 10 per hour for each value of `x-tenant`.
pub const TENANT_RATE_LIMIT: &str = "tenant-rate";

/// A second route with [`CONSUMER_QUOTA`] and the target.
const REPORTS: &str = "reports";
/// A route with [`CONSUMER_QUOTA`] and a fixed 200.
const GREETING: &str = "greeting";
/// A route with [`CONSUMER_QUOTA`] and a fixed 503, whose body is this name.
const MAINTENANCE: &str = "maintenance";

/// A consumer that sends a request to each node in every second round, and reaches its limit.
const CAPPED: &str = "capped";
const CAPPED_LIMIT: u64 = 15;
/// A consumer that sends a request to each node in each round.
const STEADY: &str = "steady";
/// A consumer that sends a request to each node in every second round, and changes its plan.
const SWITCHING: &str = "switching";
/// The groups that [`SWITCHING`] has, one after another.
const PLANS: [&[&str]; 3] = [&["free"], &["paid"], &["paid", "extra"]];
/// A consumer that sends a few requests, and then pauses for 20 s.
const PAUSING: &str = "pausing";
/// The number of consumers that begin one after another. Each is active for 2 s.
const NEWCOMERS: usize = 20;
/// Pause between two rounds of a client.
const PAUSE: Duration = Duration::from_millis(100);
/// The number of connections that send many keys.
const CONNECTIONS: usize = 4;

/// The routes with limits, their target, and the API keys of their consumers.
pub struct QuotaRoutes {
    target: CountingTarget,
    api_keys: BTreeMap<String, String>,
}

impl QuotaRoutes {
    /// Starts the target at this IP address, and waits until all nodes have the routes and keys.
    pub fn create(admin: &Admin, host: IpAddr) -> Self {
        let apply = |document: Value| {
            let body = json!({"document": document.to_string()});
            admin.must("POST", "/v1/apply?wait=all", &body);
        };

        let mut names = Vec::from([STEADY, PAUSING, CAPPED, SWITCHING].map(str::to_owned));
        names.extend((0..NEWCOMERS).map(newcomer));
        let consumers: Map<String, Value> =
            names.iter().map(|name| (name.clone(), json!({}))).collect();
        apply(json!({"version": 1, "consumers": consumers}));

        let mut api_keys = BTreeMap::new();
        for name in &names {
            let issued = admin.must("POST", "/v1/keys", &json!({"consumer": name}));
            api_keys.insert(
                name.clone(),
                issued["key"].as_str().expect("a key").to_owned(),
            );
        }

        // The routes come last, so a node that has them also has the keys.
        let target = CountingTarget::start(host);
        let monthly = json!({"requests": 1_000_000_000, "per": "month"});
        let hourly = json!({"requests": 10, "per": "1h"});
        let capped = json!({"limit": {"requests": CAPPED_LIMIT, "per": "month"}});
        let by_tenant = json!({"header": "x-tenant"});
        let path = |policy: &str| json!([{"path": {"exact": format!("/{policy}")}}]);
        let counted = |name: &str| {
            json!({
                "match": path(name),
                "policies": ["quota-keys", CONSUMER_QUOTA],
                "request": {"headers": {"set": {"x-groups": "{caller.groups.join(' ')}"}}},
                "upstream": "counting",
            })
        };
        apply(json!({
            "version": 1,
            "upstreams": {"counting": {"targets": [{"address": target.address.to_string()}]}},
            "policies": {
                "quota-keys": {"type": "api-key", "allow": {"consumers": names}},
                CONSUMER_QUOTA: {"type": "quota", "by": "consumer", "limit": monthly},
                TENANT_QUOTA: {"type": "quota", "by": by_tenant, "limit": monthly},
                TENANT_RATE_LIMIT: {"type": "rate-limit", "by": by_tenant, "limit": hourly},
            },
            "groups": {
                CAPPED: {"policies": {CONSUMER_QUOTA: capped}},
                "free": {},
                "paid": {},
                "extra": {},
            },
            "consumers": {CAPPED: {"groups": [CAPPED]}, SWITCHING: {"groups": PLANS[0]}},
            "routes": {
                GREETING: {
                    "match": path(GREETING),
                    "policies": ["quota-keys", CONSUMER_QUOTA],
                    "respond": {"status": 200},
                },
                MAINTENANCE: {
                    "match": path(MAINTENANCE),
                    "policies": ["quota-keys", CONSUMER_QUOTA],
                    "respond": {"status": 503, "body": MAINTENANCE},
                },
                CONSUMER_QUOTA: counted(CONSUMER_QUOTA),
                REPORTS: counted(REPORTS),
                TENANT_QUOTA: {
                    "match": path(TENANT_QUOTA),
                    "policies": [TENANT_QUOTA],
                    "upstream": "counting",
                },
                TENANT_RATE_LIMIT: {
                    "match": path(TENANT_RATE_LIMIT),
                    "policies": [TENANT_RATE_LIMIT],
                    "respond": {"status": 200},
                },
            },
        }));
        Self { target, api_keys }
    }
}

fn newcomer(number: usize) -> String {
    format!("newcomer-{number}")
}

struct Shared {
    routes: QuotaRoutes,
    began: Instant,
    next_id: AtomicU64,
    /// The failed requests with their statuses, by id.
    failed: Mutex<BTreeMap<u64, (LimitedRequest, Option<u16>)>>,
    /// The requests that [`GREETING`] has served, which the target does not see.
    greeted: Mutex<Vec<LimitedRequest>>,
    stop: AtomicBool,
}

/// The running clients of the [`QuotaRoutes`].
pub struct QuotaClients {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    plan_changes: usize,
}

impl QuotaClients {
    /// Starts without clients. Times are relative to `began`.
    pub fn new(routes: QuotaRoutes, began: Instant) -> Self {
        let shared = Shared {
            routes,
            began,
            next_id: AtomicU64::new(0),
            failed: Mutex::default(),
            greeted: Mutex::default(),
            stop: AtomicBool::new(false),
        };
        Self {
            shared: Arc::new(shared),
            threads: Vec::new(),
            plan_changes: 0,
        }
    }

    /// Starts a client of this node, which sends about 25 requests per second.
    pub fn add(&mut self, member: Member) {
        let shared = self.shared.clone();
        self.threads
            .push(thread::spawn(move || Client::new(&shared, &member).run()));
    }

    /// Sends one request of each kind to this node.
    pub fn send_round(&self, member: &Member) {
        Client::new(&self.shared, member).send_round(0);
    }

    /// Moves a consumer to its next plan through one of these nodes, and returns the revision.
    pub fn change_plan(&mut self, members: &[Member]) -> u64 {
        self.plan_changes += 1;
        let spec = json!({"groups": PLANS[self.plan_changes % PLANS.len()]});
        let target = format!("/v1/consumers/{SWITCHING}?timeout=2s");
        let key = format!("plan {}", self.plan_changes);
        let headers = [("idempotency-key", key.as_str())];
        until("the plan is changed", || {
            members.iter().find_map(|member| {
                let answer = member
                    .admin
                    .ask_with("PUT", &target, &headers, &spec)
                    .ok()?;
                let revision = answer.json()["revision"].as_u64();
                revision.filter(|_| answer.status == 200)
            })
        })
    }

    /// Sends one request for each of `count` new tenants to this node, and asserts that all
    /// succeed. `policy` is [`TENANT_QUOTA`] or [`TENANT_RATE_LIMIT`].
    pub fn send_new_keys(&self, member: &Member, policy: &'static str, count: usize) {
        let shared = &*self.shared;
        thread::scope(|scope| {
            for first in 0..CONNECTIONS {
                scope.spawn(move || {
                    let mut client = Client::new(shared, member);
                    for _ in (first..count).step_by(CONNECTIONS) {
                        assert_eq!(client.send_as_new_tenant(policy), Some(200));
                    }
                });
            }
        });
    }

    /// Stops the clients, and returns the served and the failed requests.
    pub fn stop(mut self) -> Usage {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().expect("a client does not panic");
        }
        self.usage()
    }

    /// Returns the served and the failed requests so far. No request may be open.
    pub fn usage(&self) -> Usage {
        let failed = lock(&self.shared.failed).clone();
        let mut served = self.shared.routes.target.served(self.shared.began);
        served.retain(|id, _| !failed.contains_key(id));
        let greeted = lock(&self.shared.greeted).clone();
        Usage {
            served: served.into_values().chain(greeted).collect(),
            limits: BTreeMap::from([(format!("consumer {CAPPED}"), CAPPED_LIMIT)]),
            failed: failed.into_values().collect(),
            ..Usage::default()
        }
    }
}

/// A client of one node, with a persistent connection.
struct Client<'a> {
    shared: &'a Shared,
    member: &'a Member,
    connection: Option<BufReader<TcpStream>>,
}

impl<'a> Client<'a> {
    fn new(shared: &'a Shared, member: &'a Member) -> Self {
        Self {
            shared,
            member,
            connection: None,
        }
    }

    fn run(mut self) {
        let mut round = 0_usize;
        while !self.shared.stop.load(Ordering::Relaxed) {
            self.send_round(round);
            round += 1;
            thread::park_timeout(PAUSE);
        }
    }

    fn send_round(&mut self, round: usize) {
        self.send_as_consumer(STEADY, CONSUMER_QUOTA);
        if round.is_multiple_of(2) {
            self.send_as_consumer(CAPPED, CONSUMER_QUOTA);
            self.send_as_consumer(SWITCHING, CONSUMER_QUOTA);
        }
        if round % 200 < 3 {
            self.send_as_consumer(PAUSING, CONSUMER_QUOTA);
        }
        if round.is_multiple_of(10) {
            self.send_as_consumer(&newcomer((round / 20) % NEWCOMERS), CONSUMER_QUOTA);
            self.send_as_consumer(STEADY, GREETING);
            self.send_as_consumer(STEADY, MAINTENANCE);
            self.send_as_consumer(SWITCHING, REPORTS);
            self.send_as_new_tenant(TENANT_QUOTA);
        }
    }

    fn send_as_consumer(&mut self, name: &str, route: &str) {
        let shared = self.shared;
        let header = ("x-api-key", shared.routes.api_keys[name].as_str());
        self.send(route, CONSUMER_QUOTA, format!("consumer {name}"), header);
    }

    fn send_as_new_tenant(&mut self, policy: &'static str) -> Option<u16> {
        let tenant = format!("t{}", self.shared.next_id.fetch_add(1, Ordering::Relaxed));
        self.send(
            policy,
            policy,
            format!("x-tenant {tenant}"),
            ("x-tenant", tenant.as_str()),
        )
    }

    /// Sends a request, records it unless the target knows its outcome, and returns its status.
    fn send(
        &mut self,
        route: &str,
        policy: &'static str,
        by: String,
        header: (&str, &str),
    ) -> Option<u16> {
        // Without a connection, nothing is sent, so nothing may be counted.
        let mut stream = match self.connection.take() {
            Some(stream) => stream,
            None => http::connect(self.member.proxy).ok()?,
        };

        let id = self.shared.next_id.fetch_add(1, Ordering::Relaxed);
        let id_text = id.to_string();
        let headers = [
            header,
            ("x-test-id", id_text.as_str()),
            ("x-test-node", self.member.name.as_str()),
        ];
        let request = LimitedRequest {
            policy,
            by,
            route: route.to_owned(),
            groups: Vec::new(),
            node: self.member.name.clone(),
            at_us: to_us(self.shared.began.elapsed()),
        };
        let answer = http::exchange(&mut stream, "GET", &format!("/{route}"), &headers, b"").ok();
        if let Some(answer) = &answer
            && answer.header("connection") != Some("close")
        {
            self.connection = Some(stream);
        }

        let is_maintenance = answer
            .as_ref()
            .is_some_and(|answer| answer.body == MAINTENANCE.as_bytes());
        let status = answer.map(|answer| answer.status);
        match status {
            Some(200) if route == GREETING => lock(&self.shared.greeted).push(request),
            Some(200) => {}
            Some(503) if is_maintenance => {}
            _ => {
                lock(&self.shared.failed).insert(id, (request, status));
            }
        }
        status
    }
}

/// Reads the usage of both quotas from each of these nodes, as `gwctl usage` does.
pub fn read_usage(members: &[Member]) -> Vec<UsageReport> {
    let mut reports = Vec::new();
    for member in members {
        for policy in [CONSUMER_QUOTA, TENANT_QUOTA] {
            let target = format!("/v1/usage?policy={policy}&limit=100000");
            let body = match member.admin.ask("GET", &target, &Value::Null) {
                Ok(answer) => answer.json(),
                Err(error) => Value::String(error.to_string()),
            };
            let keys = body["keys"].as_u64();
            let keys = keys.and_then(|keys| usize::try_from(keys).ok());
            let items = body["items"].as_array().into_iter().flatten();
            reports.push(UsageReport {
                node: member.name.clone(),
                policy,
                keys: keys.ok_or_else(|| body.to_string()),
                rows: items.map(to_row).collect(),
            });
        }
    }
    reports
}

/// Reads the bill from each of these nodes, once for each `--by`.
pub fn read_bills(members: &[Member]) -> Vec<BillReport> {
    let mut reports = Vec::new();
    for member in members {
        for split in Split::ALL {
            reports.push(BillReport {
                node: member.name.clone(),
                split,
                bill: Bill::read(&member.admin, split),
            });
        }
    }
    reports
}

fn to_row(item: &Value) -> UsageRow {
    let number = |field: &str| item[field].as_u64().unwrap_or_default();
    // A month may end during the run.
    let previous = number("previous");
    UsageRow {
        by: item["by"].as_str().unwrap_or_default().to_owned(),
        used: previous + number("used"),
        replicated: previous + number("replicated"),
    }
}

fn to_us(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
