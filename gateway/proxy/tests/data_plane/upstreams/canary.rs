//! Canaries and weighted splits: which version gets a request.

use std::{collections::BTreeSet, sync::Arc};

use model::{
    Config, Kind, Name,
    api::ExplainRequest,
    cluster::Role,
    rollout::{CanaryProgress, Reason},
};
use serde_json::{Value, json};

use crate::support::{
    Client, Origin, ReceivedResponse, TestGateway, header, settings, start, wait_until,
    with_timeout,
};

/// Starts a gateway whose routes `a` and `b` move from `old` to `new`. Only `b` has a cache.
fn start_canaries(old: &Origin, new: &Origin) -> TestGateway {
    let upstream = |origin: &Origin| {
        let targets = json!([{"address": origin.address.to_string()}]);
        json!({
            "targets": targets,
            "retry": {"attempts": 1, "on": ["5xx"]},
            "health": {"passive": {"failures": 0}},
        })
    };
    let route = |host: &str, policies: Value| {
        let canary = json!({"upstream": "new", "by": {"header": "x-user"}});
        json!({"hosts": [host], "policies": policies, "upstream": "old", "canary": canary})
    };
    start(
        settings(),
        &[
            (Kind::Upstream, "old", upstream(old)),
            (Kind::Upstream, "new", upstream(new)),
            (Kind::Policy, "pages", json!({"type": "cache"})),
            (Kind::Route, "a", route("a", json!([]))),
            (Kind::Route, "b", route("b", json!(["pages"]))),
        ],
    )
}

/// Starts a target whose responses have this body and this `Cache-Control`.
async fn cacheable(body: &'static str, directives: &'static str) -> Origin {
    let head = format!(
        "HTTP/1.1 200 OK\r\nCache-Control: {directives}\r\nContent-Length: {}",
        body.len()
    );
    Origin::with_response(move |_| format!("{head}\r\n\r\n{body}")).await
}

/// Sets the progress of both canaries, without a new revision.
async fn set_progress(gateway: &TestGateway, step: usize, failure: Option<Reason>) {
    let mut config = Config::clone(&gateway.config.borrow());
    for name in ["a", "b"].map(|name| Name::new(name).unwrap()) {
        let start = CanaryProgress::start(
            config
                .routes
                .get(&name)
                .unwrap()
                .spec
                .canary
                .as_ref()
                .unwrap(),
        );
        config.canaries.insert(
            name,
            CanaryProgress {
                step,
                failure,
                ..start
            },
        );
    }

    let mut installed = gateway.inner.installed();
    installed.mark_unchanged();
    gateway.config.send_replace(Arc::new(config));
    with_timeout(installed.changed()).await.unwrap();
}

async fn ask(client: &mut Client, host: &str, user: usize) -> ReceivedResponse {
    client
        .write(format!(
            "GET / HTTP/1.1\r\nHost: {host}\r\nX-User: {user}\r\n\r\n"
        ))
        .await;
    client.response().await
}

/// Tries 400 users, and returns the users who get the new version from this host.
async fn users_of_canary(gateway: &TestGateway, host: &str) -> BTreeSet<usize> {
    let mut client = gateway.client().await;
    let mut users = BTreeSet::new();
    for user in 0..400 {
        if ask(&mut client, host, user).await.body == "new" {
            users.insert(user);
        }
    }
    users
}

#[tokio::test]
async fn clients_move_in_steps_and_none_returns() {
    let old = Origin::with_body("old").await;
    let new = Origin::with_body("new").await;
    let gateway = start_canaries(&old, &new);
    let mut before = BTreeSet::new();
    for (step, percent) in [5, 25, 50, 100].into_iter().enumerate() {
        set_progress(&gateway, step, None).await;
        let users = users_of_canary(&gateway, "a").await;
        assert!(
            users.len().abs_diff(4 * percent) <= 40,
            "{} users at {percent} %",
            users.len()
        );
        assert!(users.is_superset(&before));
        before = users;
    }
    assert_eq!(before.len(), 400);
    set_progress(&gateway, 3, Some(Reason::Person)).await;
    assert!(users_of_canary(&gateway, "a").await.is_empty());
}

#[tokio::test]
async fn routes_choose_alike_and_a_cache_keeps_the_versions_apart() {
    let old = cacheable("old", "max-age=3600").await;
    let new = cacheable("new", "max-age=3600").await;
    let gateway = start_canaries(&old, &new);
    set_progress(&gateway, 2, None).await;
    let cached = users_of_canary(&gateway, "b").await;
    assert_eq!((old.count(), new.count()), (1, 1));
    assert_eq!(cached, users_of_canary(&gateway, "a").await);
    set_progress(&gateway, 2, Some(Reason::Person)).await;
    assert!(users_of_canary(&gateway, "b").await.is_empty());
}

#[tokio::test]
async fn a_background_refresh_asks_the_same_version() {
    let stale = "max-age=1, stale-while-revalidate=3600\r\nAge: 2";
    let old = cacheable("old", stale).await;
    let new = cacheable("new", stale).await;
    let gateway = start_canaries(&old, &new);
    set_progress(&gateway, 3, None).await;
    let mut client = gateway.client().await;
    for _ in 0..2 {
        assert_eq!(ask(&mut client, "b", 1).await.body, "new");
    }
    wait_until(|| old.count() + new.count() == 2).await;
    assert_eq!(old.count(), 0);
}

#[tokio::test]
async fn retries_stay_in_their_upstream() {
    let old = Origin::with_body("old").await;
    let new =
        Origin::with_response(|_| "HTTP/1.1 503 X\r\nContent-Length: 0\r\n\r\n".to_owned()).await;
    let gateway = start_canaries(&old, &new);
    set_progress(&gateway, 3, None).await;
    assert_eq!(ask(&mut gateway.client().await, "a", 1).await.status, 503);
    assert_eq!((old.count(), new.count()), (0, 2));
}

#[tokio::test]
async fn explain_names_the_version_that_a_request_gets() {
    let old = Origin::with_body("old").await;
    let new = Origin::with_body("new").await;
    let gateway = start_canaries(&old, &new);
    set_progress(&gateway, 2, None).await;

    let mut client = gateway.client().await;
    for user in 0..20 {
        let request =
            json!({"method": "GET", "url": "http://a/", "headers": [["x-user", user.to_string()]]});
        let request: ExplainRequest = serde_json::from_value(request).unwrap();
        let explained = gateway
            .inner
            .explain(request, None, Role::Operator, model::Visibility::ALL)
            .await;
        let action = explained.unwrap().unwrap().action.unwrap();
        let version = ask(&mut client, "a", user).await.body;
        assert!(
            action.starts_with(&format!("forward to {version} (")) && action.contains("50 %"),
            "{action}"
        );
    }
}

fn sticky_upstream(origin: &Origin, cookie: &str) -> Value {
    json!({"targets": [{"address": origin.address.to_string()}], "sticky": {"cookie": cookie}})
}

/// Returns the cookie of a new session with this version.
async fn start_session(client: &mut Client, version: &str) -> String {
    for user in 0..100 {
        let response = ask(client, "a", user).await;
        if response.body == version {
            let line = header(&response.head, "set-cookie").unwrap();
            return line.split(';').next().unwrap().to_owned();
        }
    }
    panic!("no new client gets {version}");
}

/// Returns the versions that 30 requests with this cookie get, each with another key.
async fn versions(client: &mut Client, cookie: &str) -> Vec<String> {
    let mut versions = BTreeSet::new();
    for user in 0..30 {
        client
            .write(format!(
                "GET / HTTP/1.1\r\nHost: a\r\nX-User: {user}\r\nCookie: {cookie}\r\n\r\n"
            ))
            .await;
        versions.insert(client.response().await.body);
    }
    Vec::from_iter(versions)
}

#[tokio::test]
async fn a_sticky_session_keeps_its_upstream_in_a_split_until_the_weight_is_zero() {
    let old = Origin::with_body("old").await;
    let new = Origin::with_body("new").await;
    let split = |weight: u16| {
        let upstreams =
            json!([{"upstream": "old", "weight": 80}, {"upstream": "new", "weight": weight}]);
        (Kind::Route, "a", json!({"upstreams": upstreams}))
    };
    for second_cookie in ["node", "other"] {
        let objects = [
            (Kind::Upstream, "old", sticky_upstream(&old, "node")),
            (Kind::Upstream, "new", sticky_upstream(&new, second_cookie)),
            split(20),
        ];
        let gateway = start(settings(), &objects);
        let mut client = gateway.client().await;
        let on_old = start_session(&mut client, "old").await;
        let on_new = start_session(&mut client, "new").await;
        assert_eq!(versions(&mut client, &on_old).await, ["old"]);
        assert_eq!(versions(&mut client, &on_new).await, ["new"]);
        assert_eq!(
            versions(&mut client, &format!("{on_new}; {on_old}"))
                .await
                .len(),
            1
        );

        gateway.put(&[split(0)]).await;
        assert_eq!(versions(&mut client, &on_new).await, ["old"]);
    }
}

#[tokio::test]
async fn a_sticky_session_leaves_an_upstream_without_a_healthy_target() {
    let old = Origin::with_body("old").await;
    let new = Origin::with_body("new").await;
    let objects = [
        (Kind::Upstream, "old", sticky_upstream(&old, "node")),
        (Kind::Upstream, "new", sticky_upstream(&new, "node")),
        (
            Kind::Route,
            "a",
            json!({"upstreams": [{"upstream": "old"}, {"upstream": "new"}]}),
        ),
    ];
    let gateway = start(settings(), &objects);
    let mut client = gateway.client().await;
    let on_new = start_session(&mut client, "new").await;

    let mut failing = sticky_upstream(&new, "node");
    failing["health"] = json!({"active": {"http": {"statuses": [204]}, "interval": "100ms"}});
    gateway.put(&[(Kind::Upstream, "new", failing)]).await;
    with_timeout(async {
        while !versions(&mut client, &on_new)
            .await
            .contains(&"old".to_owned())
        {}
    })
    .await;
}

#[tokio::test]
async fn a_sticky_session_keeps_its_version_until_the_canary_gets_all_clients_or_none() {
    let old = Origin::with_body("old").await;
    let new = Origin::with_body("new").await;
    let gateway = start_canaries(&old, &new);
    gateway
        .put(&[(Kind::Upstream, "old", sticky_upstream(&old, "node"))])
        .await;
    gateway
        .put(&[(Kind::Upstream, "new", sticky_upstream(&new, "node"))])
        .await;
    set_progress(&gateway, 2, None).await;

    let mut client = gateway.client().await;
    let on_old = start_session(&mut client, "old").await;
    let on_new = start_session(&mut client, "new").await;
    assert_eq!(versions(&mut client, &on_old).await, ["old"]);
    assert_eq!(versions(&mut client, &on_new).await, ["new"]);

    set_progress(&gateway, 3, None).await;
    assert_eq!(versions(&mut client, &on_old).await, ["new"]);
    set_progress(&gateway, 2, Some(Reason::Person)).await;
    assert_eq!(versions(&mut client, &on_new).await, ["old"]);
}
