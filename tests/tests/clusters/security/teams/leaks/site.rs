//! A node on which the team `pay`, the team `hush` and the platform have the same objects and
//! traffic. All of them use the policy and the upstream `shared`.

use std::io::{BufRead, Write};

use phalanx_tests::{Cluster, Origin, http};
use serde_json::{Value, json};

use super::{
    MARKER,
    version::{UPLOAD_STEPS, Version},
};
use crate::security::{
    roles::connect,
    teams::{HOST, document, fixed_route, get, route},
};

/// A request to the admin API, without its method.
pub(super) struct Request {
    pub(super) target: String,
    pub(super) body: Value,
    /// The status that the team must get, if only one is right.
    pub(super) status: Option<u16>,
    is_stale: bool,
}

impl Request {
    pub(super) fn new(target: &str) -> Self {
        Self::with_body(target, Value::Null)
    }

    pub(super) fn with_body(target: &str, body: Value) -> Self {
        Self {
            target: target.to_owned(),
            body,
            status: None,
            is_stale: false,
        }
    }

    /// Adds `If-Match` with the revision that has created the teams.
    pub(super) fn stale(mut self) -> Self {
        self.is_stale = true;
        self
    }

    pub(super) fn expecting(mut self, status: u16) -> Self {
        self.status = Some(status);
        self
    }
}

/// A team or the platform. It has the objects `cards` and `spare` of each kind, and nothing refers
/// to `spare`.
pub(super) struct Owner {
    pub(super) token: String,
    /// The first segment of the paths of its routes.
    segment: &'static str,
    /// Its objects by kind and name, including secrets and those with files.
    pub(super) objects: Value,
    /// The revision of its last change in the history.
    pub(super) revision: u64,
    pub(super) key: String,
    pub(super) key_id: String,
    /// The id of a request that its route has refused.
    pub(super) request_id: String,
    /// The id of a request that its firewall has refused.
    pub(super) attack_id: String,
}

impl Owner {
    /// Creates the token and the objects of a team, or of the platform for `None`.
    fn create(cluster: &Cluster, team: Option<&'static str>, upstream: &Value) -> Self {
        let segment = team.unwrap_or("hush-platform");
        let prefix = team.map_or_else(|| "hush-".to_owned(), |team| format!("{team}."));
        let request = json!({"role": "operator", "label": format!("{segment}-ci"), "team": team});
        let token = text(&cluster.admin(0).must("POST", "/v1/tokens", &request)["token"]);
        let write = |method: &str, path: &str, body: Value| {
            let target = format!("/v1/{path}?wait=all&message={segment}-message");
            let (status, response) =
                exchange(cluster, &token, method, &Request::with_body(&target, body));
            assert!(status < 300, "{target}: {response}");
            serde_json::from_str::<Value>(&response).unwrap()
        };

        let mut objects = sections(&prefix, segment, upstream);
        write(
            "POST",
            "apply",
            json!({"document": document(objects.clone())}),
        );
        let secret = json!({"value": format!("{segment}-secret")});
        let proto = format!(
            "syntax = \"proto3\"; message A {{}} service S {{ rpc M(A) returns (A); }} // {segment}"
        );
        let schema = json!({"files": {"a.proto": proto}});
        let upload = |version: Version| {
            for (method, step) in UPLOAD_STEPS {
                let request = version.request(method, step, &format!("{prefix}cards"));
                let (status, response) = exchange(cluster, &token, method, &request);
                assert_eq!(status, 204, "{}: {response}", request.target);
            }
            json!({"digest": version.digest})
        };
        let site = upload(Version::new(segment));
        let list = upload(Version::with_file("networks.txt", "192.0.2.0/24\n"));
        for (kind, spec) in [
            ("secrets", secret),
            ("schemas", schema),
            ("sites", site),
            ("address_lists", list),
        ] {
            for name in [format!("{prefix}cards"), format!("{prefix}spare")] {
                write("PUT", &format!("{kind}/{name}"), spec.clone());
                objects[kind][name] = spec.clone();
            }
        }
        let key = write(
            "POST",
            "keys",
            json!({"consumer": format!("{prefix}cards")}),
        );
        let idle = fixed_route(&format!("/{segment}/idle"), 200);
        let last_change = write("PUT", &format!("routes/{prefix}idle"), idle);

        let refused = get(cluster, &format!("/{segment}/cards"), None).json();
        let attack = format!("/{segment}/cards?{segment}-field=1%27%20or%201=1--");
        let attacked = get(cluster, &attack, key["key"].as_str());
        assert_eq!(attacked.status, 403);
        Self {
            attack_id: text(&attacked.json()["request_id"]),
            token,
            segment,
            objects,
            revision: last_change["revision"].as_u64().unwrap(),
            key: text(&key["key"]),
            key_id: text(&key["id"]),
            request_id: text(&refused["request_id"]),
        }
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

fn quota() -> Value {
    json!({"type": "quota", "by": "consumer", "limit": {"requests": 100_000, "per": "month"}})
}

/// Returns the sections of an owner's document.
fn sections(prefix: &str, segment: &str, upstream: &Value) -> Value {
    let cards = format!("{prefix}cards");
    let spare = format!("{prefix}spare");
    let monthly = format!("{prefix}monthly");
    let pages = format!("{prefix}pages");
    let hourly = format!("{prefix}hourly");
    let shield = format!("{prefix}shield");
    let dead = format!("{prefix}dead");
    let protected = json!({
        "labels": {"tier": format!("{segment}-tier")},
        "policies": [cards, monthly, hourly, shield, "shared"],
        "upstream": cards,
        "canary": {"upstream": "shared", "every": "1h"},
    });
    let cached = json!({
        "policies": [pages],
        "upstream": "shared",
        "canary": {"upstream": cards, "every": "1h"},
    });
    json!({
        "upstreams": {
            &cards: upstream,
            &spare: upstream,
            &dead: {"targets": [{"address": "127.0.0.1:1"}]},
        },
        "groups": {&cards: {}, &spare: {}},
        "consumers": {&cards: {"groups": [cards]}, &spare: {}},
        "policies": {
            &cards: {"type": "api-key", "allow": "all"},
            &spare: {"type": "api-key", "allow": "all"},
            &monthly: quota(),
            &hourly: {
                "type": "rate-limit",
                "by": "consumer",
                "limit": {"requests": 100_000, "per": "1h"},
            },
            &shield: {"type": "waf", "shadow": false},
            &pages: {"type": "cache", "ttl": {"200": "1h"}},
        },
        "routes": {
            &cards: route(&format!("/{segment}/cards"), protected),
            &spare: route(&format!("/{segment}/spare"), cached),
            &dead: route(&format!("/{segment}/dead"), json!({"upstream": dead})),
        },
    })
}

/// Calls the admin port, and returns the status and the body.
fn exchange(cluster: &Cluster, token: &str, method: &str, request: &Request) -> (u16, String) {
    let bearer = format!("Bearer {token}");
    let mut headers = vec![("authorization", bearer.as_str())];
    if request.is_stale {
        headers.push(("if-match", "\"1\""));
    }
    let body = match &request.body {
        Value::Null => String::new(),
        body => body.to_string(),
    };

    let ca = text(&cluster.formed["ca_certificate"]);
    let mut stream = connect(&ca, cluster.nodes[0].admin_tls).unwrap();
    let answer = http::exchange(
        &mut stream,
        method,
        &request.target,
        &headers,
        body.as_bytes(),
    )
    .unwrap_or_else(|error| panic!("{method} {}: {error}", request.target));
    (
        answer.status,
        String::from_utf8_lossy(&answer.body).into_owned(),
    )
}

pub(super) struct Site {
    cluster: Cluster,
    pub(super) pay: Owner,
    pub(super) hush: Owner,
    pub(super) platform: Owner,
}

impl Site {
    pub(super) fn start() -> Self {
        let cluster = Cluster::form(1);
        let admin = cluster.admin(0);
        let upstream = json!({"targets": [{"address": Origin::start().address.to_string()}]});
        let team = |owns: &[&str]| {
            let uses = json!({"policies": ["shared"], "upstreams": ["shared"]});
            json!({"owns": owns, "targets": ["127.0.0.0/8"], "uses": uses})
        };
        // The other owners have requests both around and inside the host prefix of `pay`.
        let first = document(json!({
            "teams": {
                "pay": team(&["api.example/pay"]),
                "hush": team(&[HOST, "hush.example", "api.example/pay/nested"]),
            },
            "upstreams": {"shared": upstream},
            "policies": {"shared": quota()},
            "routes": {"hush-inner": fixed_route("/pay/inner", 200)},
        }));
        admin.must("POST", "/v1/apply", &json!({"document": first}));
        admin.must("PUT", "/v1/routes/hush.all", &fixed_route("/", 200));

        let site = Self {
            pay: Owner::create(&cluster, Some("pay"), &upstream),
            hush: Owner::create(&cluster, Some("hush"), &upstream),
            platform: Owner::create(&cluster, None, &upstream),
            cluster,
        };
        site.send_traffic();
        site.set_switches();
        site
    }

    /// Blocks an address, and closes an idle route of each owner. The platform closes `pay.idle`.
    fn set_switches(&self) {
        let admin = self.cluster.admin(0);
        let block = json!({"networks": ["192.0.2.1"], "for": "ever"});
        admin.must("POST", "/v1/blocks/add?message=hush-block", &block);
        for (route, team) in [
            ("hush.idle", "&team=hush"),
            ("hush-idle", ""),
            ("pay.idle", ""),
        ] {
            let target = format!("/v1/maintenance/start?message=hush-message{team}");
            let request = json!({"route": route, "page": "hush-page"});
            admin.must("POST", &target, &request);
        }
    }

    /// Sends requests to the routes of all owners, also with each other's keys.
    fn send_traffic(&self) {
        let owners = [&self.hush, &self.platform, &self.pay];
        for Owner { segment, .. } in owners {
            for sender in owners {
                let answer = get(
                    &self.cluster,
                    &format!("/{segment}/cards"),
                    Some(&sender.key),
                );
                let expected = if sender.segment == *segment { 200 } else { 401 };
                assert_eq!(answer.status, expected, "{} at {segment}", sender.segment);
            }
            get(&self.cluster, &format!("/{segment}/spare"), None);
            // After three failures in a row, the target is a problem.
            for _ in 0..3 {
                get(&self.cluster, &format!("/{segment}/dead"), None);
            }
        }
        for path in [
            "/pay/inner/hush-path",
            "/pay/nested/hush-path",
            "/hush-path",
        ] {
            assert_eq!(get(&self.cluster, path, None).status, 200, "{path}");
        }
        // These requests have no route. Only the first is meant for `pay`.
        assert_eq!(get(&self.cluster, "/pay/wrong", None).status, 404);
        get(&self.cluster, "/pay/..%2fhush-path", None);
        get(&self.cluster, "/pay/inner%2Fhush-path", None);
        get(&self.cluster, "/pay/inner;hush-path", None);
        let other_host_prefix = [("host", "hush.example")];
        http::get(
            self.cluster.nodes[0].proxy,
            "/pay/hush-path",
            &other_host_prefix,
        )
        .unwrap();
        http::get(self.cluster.nodes[0].proxy, "/pay/hush-path", &[]).unwrap();
    }

    /// Calls the admin port, and returns the status and the body.
    pub(super) fn send(&self, token: &str, method: &str, request: &Request) -> (u16, String) {
        if request.target.starts_with("/v1/tap") {
            return (200, self.tap(token, &request.target));
        }
        exchange(&self.cluster, token, method, request)
    }

    /// Returns the lines of a tap for the traffic of all owners.
    fn tap(&self, token: &str, target: &str) -> String {
        const LAST_PATH: &str = "/pay/cards/last";

        let ca = text(&self.cluster.formed["ca_certificate"]);
        let mut stream = connect(&ca, self.cluster.nodes[0].admin_tls).unwrap();
        let head =
            format!("GET {target} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {token}\r\n\r\n");
        stream.get_mut().write_all(head.as_bytes()).unwrap();
        let mut lines = String::new();
        stream.read_line(&mut lines).unwrap();
        assert!(lines.contains("200"), "{target}: {lines}");

        self.send_traffic();
        get(&self.cluster, LAST_PATH, None);
        while !lines.contains(LAST_PATH) {
            assert_ne!(stream.read_line(&mut lines).unwrap(), 0, "{lines}");
        }
        lines
    }

    /// Returns a response of the local socket, which sees all owners.
    pub(super) fn read(&self, target: &str) -> Value {
        self.cluster.admin(0).must("GET", target, &Value::Null)
    }

    /// Returns the body that an admin gets who acts as the team `pay`.
    pub(super) fn read_as_pay(&self, target: &str) -> String {
        let separator = if target.contains('?') { '&' } else { '?' };
        let target = format!("{target}{separator}team=pay");
        let answer = self.cluster.admin(0).ask("GET", &target, &Value::Null);
        String::from_utf8_lossy(&answer.expect("the node responds").body).into_owned()
    }

    /// Returns the objects that `pay` must not change.
    pub(super) fn foreign_state(&self) -> Vec<Value> {
        let mut state = vec![self.read("/v1/config"), self.read("/v1/config?team=hush")];
        for (target, field) in [
            ("/v1/keys", "items"),
            ("/v1/secrets", "items"),
            ("/v1/schemas", "items"),
            ("/v1/switches", "blocks"),
            ("/v1/switches", "maintenances"),
        ] {
            let list = self.read(target);
            let items = list[field].as_array().unwrap().iter();
            state.extend(
                items
                    .filter(|item| item.to_string().contains(MARKER))
                    .cloned(),
            );
        }
        state
    }
}
