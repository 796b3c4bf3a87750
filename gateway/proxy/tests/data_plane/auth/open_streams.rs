//! A change of the config ends the open streams that it refuses, and no others.

use base64::{Engine, engine::general_purpose::STANDARD};
use model::{Config, Kind, config::Secrets};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, BufReader},
    net::TcpListener,
};

use super::token_issuer::{PEPPER, credential, endless_target, key};
use crate::support::{
    Client, Origin, holding::EVENT_STREAM, settings, start_config, with, with_timeout,
};

type Object = (Kind, &'static str, Value);

fn policy(name: &'static str, spec: Value) -> Object {
    (Kind::Policy, name, spec)
}

fn route(policies: &[&str]) -> Object {
    let spec = json!({"upstream": "u", "policies": policies});
    (Kind::Route, "r", spec)
}

/// Returns another route, which takes the request of the stream.
fn events_route(mut spec: Value) -> Object {
    spec["match"] = json!([{"path": {"prefix": "/events"}}]);
    (Kind::Route, "events", spec)
}

fn respond(status: u16) -> Value {
    json!({"respond": {"status": status}})
}

fn consumer(groups: &[&str]) -> Object {
    (Kind::Consumer, "acme", json!({"groups": groups}))
}

fn users(lines: &str) -> Object {
    (Kind::Secret, "users", json!({"value": lines}))
}

fn deny(rule: &Value) -> Object {
    policy("rules", json!({"type": "authorize", "deny": [rule]}))
}

fn deny_addresses(range: &str) -> Object {
    policy("ip", json!({"type": "ip", "deny": [range]}))
}

/// Returns the address list `drop` with this network, and adds its file to `config`.
fn drop_list(config: &mut Config, network: &str) -> Object {
    let lines = format!("{network}\n");
    let files = [("networks.txt", lines.as_str())];
    let spec = testkit::site(config, "drop", json!({}), &files);
    (Kind::AddressList, "drop", spec)
}

fn any_of(members: &[&str]) -> Object {
    policy("any", json!({"type": "any-of", "policies": members}))
}

/// Opens a stream on a route with these policies, and returns whether it outlives the change. Its
/// request has an API key of `acme`, and the password of `ann`.
async fn outlives(policies: &[&str], change: Object) -> bool {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let auth = Origin::with_body("").await;
    let [upstream, auth_upstream] = [listener.local_addr().unwrap(), auth.address]
        .map(|address| json!({"targets": [{"address": address.to_string()}]}));
    let red_team = json!({"when": "request.headers['x-team'] == 'red'"});
    // A change can name this other version of the list.
    let mut files = Config::default();
    drop_list(&mut files, "127.0.0.0/8");
    let objects = [
        drop_list(&mut files, "192.0.2.0/24"),
        policy("listed", json!({"type": "ip", "deny": [{"list": "drop"}]})),
        (Kind::Upstream, "u", upstream),
        (Kind::Upstream, "auth", auth_upstream),
        (Kind::Group, "gold", json!({})),
        (Kind::Group, "silver", json!({})),
        consumer(&["gold"]),
        (Kind::Key, "k1", key(1, "acme")),
        users("ann:a\nbob:b"),
        policy(
            "keys",
            json!({"type": "api-key", "allow": {"groups": ["gold"]}}),
        ),
        policy("all-keys", json!({"type": "api-key"})),
        policy(
            "basic",
            json!({"type": "basic", "users": {"secret": "users"}}),
        ),
        policy(
            "service",
            json!({"type": "forward-auth", "upstream": "auth"}),
        ),
        policy("red", json!({"type": "authorize", "allow": [red_team]})),
        policy(
            "shadow",
            json!({"type": "ip", "deny": ["127.0.0.0/8"], "shadow": true}),
        ),
        policy("closed", json!({"type": "ip", "deny": ["127.0.0.0/8"]})),
        any_of(&["keys", "basic"]),
        deny(&json!({"groups": ["silver"]})),
        deny_addresses("192.0.2.0/24"),
        route(policies),
    ];
    let mut config = with(&files, &objects);
    config.cluster_secrets = Some(Secrets::single(PEPPER).into());
    let gateway = start_config(settings(), config);

    let mut client = gateway.client().await;
    let request = format!(
        "GET /events?a=1 HTTP/1.1\r\nHost: a\r\nX-Team: red\r\nX-Api-Key: {}\r\n\
         Authorization: Basic {}\r\n\r\n",
        credential(1),
        STANDARD.encode("ann:a")
    );
    client.write(request).await;
    let (stream, _) = with_timeout(listener.accept()).await.unwrap();
    let mut target = Client(BufReader::new(stream));
    target.head().await;
    target.write(EVENT_STREAM).await;
    client.head().await;
    client.exact("5\r\nevent\r\n").await;

    let streaming = json!({"hosts": ["b"], "upstream": "second"});
    let second = endless_target(EVENT_STREAM).await;
    let second = json!({"targets": [{"address": second.to_string()}]});
    let objects = [
        change,
        (Kind::Upstream, "second", second),
        (Kind::Route, "second", streaming),
    ];
    gateway.put(&objects).await;
    // The only worker judges its open streams before it watches another one.
    let mut other = gateway.client().await;
    other.write("GET / HTTP/1.1\r\nHost: b\r\n\r\n").await;
    other.head().await;

    // The gateway may have closed the connection.
    let _ = target.0.get_ref().try_write(b"4\r\nmore\r\n");
    with_timeout(client.0.read_u8()).await.is_ok()
}

#[tokio::test]
async fn a_stream_ends_when_a_policy_of_access_refuses_its_first_request() {
    let blue_team = json!({"when": "request.headers['x-team'] == 'blue'"});
    let only_blue = policy("red", json!({"type": "authorize", "allow": [blue_team]}));
    let retyped = policy(
        "all-keys",
        json!({"type": "forward-auth", "upstream": "auth"}),
    );
    let cases: [(&[&str], Object); _] = [
        (&["keys"], consumer(&[])),
        (&["all-keys"], retyped),
        (&["any"], consumer(&[])),
        (&["any"], any_of(&["basic"])),
        (&["keys", "rules"], consumer(&["gold", "silver"])),
        (&["keys", "rules"], deny(&json!({"consumers": ["acme"]}))),
        (&["rules"], deny(&json!({"when": "request.query.a == '1'"}))),
        (&["red"], only_blue),
        (&["ip"], deny_addresses("127.0.0.0/8")),
        (
            &["listed"],
            drop_list(&mut Config::default(), "127.0.0.0/8"),
        ),
        (&["basic"], users("bob:b")),
        (&["basic"], users("ann:new\nbob:b")),
        (&[], route(&["keys"])),
        (&[], route(&["closed"])),
        (&[], route(&["service"])),
        // The headers were not kept.
        (&[], route(&["red"])),
    ];
    for (policies, change) in cases {
        let case = format!("{policies:?}: {change:?}");
        assert!(!outlives(policies, change).await, "{case}");
    }
}

#[tokio::test]
async fn a_stream_is_judged_by_the_route_that_its_request_gets_now() {
    let guarded = |policy: &str| events_route(json!({"upstream": "u", "policies": [policy]}));
    let refusing = |name: &'static str, condition: Value| {
        let spec = json!({"match": [condition], "respond": {"status": 403}});
        (Kind::Route, name, spec)
    };
    let team = |condition: Value| json!({"headers": {"x-team": condition}});
    let cases: [(&[&str], Object, bool); _] = [
        (&[], guarded("keys"), false),
        (&[], guarded("ip"), true),
        (&["service"], guarded("service"), true),
        (&[], (Kind::Route, "r", respond(403)), false),
        (&[], events_route(respond(404)), false),
        (&[], (Kind::Route, "r", respond(404)), true),
        (&[], events_route(respond(503)), true),
        (&[], refusing("new", json!({"methods": ["GET"]})), false),
        (&[], refusing("new", json!({"methods": ["PUT"]})), true),
        // The request has no route.
        (&[], refusing("r", json!({"path": {"prefix": "/x"}})), true),
        // The headers were not kept.
        (&[], refusing("new", team(json!({"present": false}))), true),
        (&[], refusing("new", team(json!({"exact": "red"}))), true),
    ];
    for (policies, change, stays_open) in cases {
        let case = format!("{policies:?}: {change:?}");
        assert_eq!(outlives(policies, change).await, stays_open, "{case}");
    }
}

#[tokio::test]
async fn a_stream_outlives_the_changes_that_leave_it_its_access() {
    let slower = json!({"type": "forward-auth", "upstream": "auth", "timeout": "9s"});
    let cases: [(&[&str], Object); _] = [
        (&["keys"], consumer(&["silver", "gold"])),
        (&["keys"], (Kind::Key, "k2", key(2, "acme"))),
        (&["keys"], route(&["all-keys"])),
        (&["keys"], route(&[])),
        (&["any"], any_of(&["keys"])),
        (&["keys", "red"], consumer(&["gold", "silver"])),
        (&["keys", "service"], consumer(&["gold", "silver"])),
        (&["keys", "rules"], deny(&json!({"methods": ["DELETE"]}))),
        (&["rules"], deny(&json!({"when": "request.query.a == '2'"}))),
        (&["rules"], deny(&json!({"when": "body.model == 'large'"}))),
        (&["ip"], deny_addresses("198.51.100.0/24")),
        (&["basic"], users("ann:a")),
        (&["service"], policy("service", slower.clone())),
        (&["keys", "service"], policy("service", slower)),
        (&[], route(&["ip"])),
        (&[], route(&["shadow"])),
    ];
    for (policies, change) in cases {
        let case = format!("{policies:?}: {change:?}");
        assert!(outlives(policies, change).await, "{case}");
    }
}
