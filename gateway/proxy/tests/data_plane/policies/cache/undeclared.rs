//! Policy types of users, whose changes count as personal unless their declaration is complete.

use std::sync::Arc;

use gateway_proxy::{Gateway, Registry};
use http::{HeaderName, Method};
use model::Config;
use policy::{
    BuildContext, BuildResult, Declaration, Dependence, Exchange, Policy, PolicyType, Refusal,
    Stage, Upload, Verdict, caller::Caller,
};
use tokio::sync::watch;

use super::*;
use crate::support::with;

const ALICE: &str = "X-Who: alice\r\n";
const BOB: &str = "X-Who: bob\r\n";

/// Makes the change that the path names, for the person in `X-Who`.
#[derive(Debug)]
struct Changer<const KIND: usize>;

impl<const KIND: usize> PolicyType for Changer<KIND> {
    const NAME: &'static str = ["early", "late", "early-dependent", "late-complete"][KIND];
    const STAGE: Stage = [Stage::Edge, Stage::Transform][KIND % 2];
    const IS_FOR_STEPS: bool = true;
    type Spec = serde_json::Map<String, Value>;

    fn build(_: Self::Spec, _: BuildContext<'_>) -> BuildResult {
        Ok(Arc::new(Self))
    }
}

impl<const KIND: usize> Policy for Changer<KIND> {
    fn declare(&self) -> Declaration {
        match KIND {
            0 | 1 => Declaration::default(),
            2 => Declaration {
                dependence: Dependence::Request,
                ..Declaration::complete()
            },
            _ => Declaration::complete(),
        }
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let who = exchange
            .headers
            .get("x-who")
            .map_or("nobody", |who| who.to_str().unwrap())
            .to_owned();
        let value = base::header_value::from_text(&who).unwrap();
        match exchange.path {
            "/set" => {
                exchange.headers.insert("x-user", value);
            }
            "/confirm" => {
                exchange.headers.insert("x-who", value);
            }
            "/remove" => {
                exchange.headers.remove("x-who");
            }
            "/host" => {
                exchange.headers.insert("host", value);
            }
            "/query" => exchange.query = Some(who.into()),
            "/path" => exchange.new_path = Some(format!("/{who}")),
            "/method" => exchange.new_method = Some(Method::DELETE),
            "/body" => *exchange.body = Some(Upload::from_bytes(who.into())),
            "/caller" => exchange.caller = Some(Caller::default()),
            "/response" => exchange
                .hooks
                .add_header(HeaderName::from_static("x-for"), value),
            _ => {}
        }
        Ok(Verdict::Pass)
    }
}

/// Starts a gateway with this route. `pages` is a cache, and `own` is a policy of this type.
fn start_with_type(origin: &Origin, own: Value, route: Value) -> TestGateway {
    start_with_cache(origin, json!({"type": "cache"}), own, route)
}

fn start_with_cache(origin: &Origin, cache: Value, own: Value, route: Value) -> TestGateway {
    let objects = [
        (
            Kind::Upstream,
            "u",
            json!({"targets": [{"address": origin.address.to_string()}]}),
        ),
        (Kind::Policy, "pages", cache),
        (Kind::Policy, "own", own),
        (Kind::Route, "r", route),
    ];
    let catalog = policies_standard::standard()
        .with::<Changer<0>>()
        .with::<Changer<1>>();
    let catalog = catalog.with::<Changer<2>>().with::<Changer<3>>();
    let (config, receiver) = watch::channel(Arc::new(with(&Config::default(), &objects)));
    let registry = Registry::new();
    let inner = Gateway::start(settings(), catalog, receiver, &registry).unwrap();
    TestGateway {
        inner,
        registry,
        config,
    }
}

fn forwarding() -> Value {
    json!({"upstream": "u", "policies": ["pages", "own"]})
}

/// Requests a path as Alice and as Bob. Returns whether Bob gets Alice's page, and whether caches
/// in front may store it.
async fn is_shared(gateway: &TestGateway, path: &str) -> (bool, bool) {
    let alice = get(&mut gateway.client().await, path, ALICE).await;
    let bob = get(&mut gateway.client().await, path, BOB).await;
    assert_eq!((alice.status, bob.status), (200, 200), "{path}");
    (
        alice.body == bob.body,
        !header(&alice.head, "cache-control")
            .unwrap_or_default()
            .contains("private"),
    )
}

#[tokio::test]
async fn no_cache_shares_a_page_after_an_undeclared_change_at_any_stage() {
    let origin = counting("Cache-Control: max-age=60\r\n").await;
    let types = ["early", "late", "early-dependent"].map(|kind| json!({"type": kind}));
    for own in types
        .into_iter()
        .chain([json!({"type": "early", "shadow": true})])
    {
        let gateway = start_with_type(&origin, own.clone(), forwarding());
        for path in "/set /confirm /remove /host /query /path /method /body /caller".split(' ') {
            assert_eq!(
                is_shared(&gateway, path).await,
                (false, false),
                "{own} {path}"
            );
        }
    }
}

#[tokio::test]
async fn a_page_is_shared_if_a_policy_changes_nothing_or_declares_its_changes() {
    let origin = counting("Cache-Control: max-age=60\r\n").await;
    for (kind, path, expected) in [
        ("early", "/nothing", (true, true)),
        // The cache can't know what a later policy will do.
        ("late", "/nothing", (false, true)),
        ("late-complete", "/set", (true, true)),
        // The header is added to each copy of the stored page.
        ("early", "/response", (true, false)),
    ] {
        let gateway = start_with_type(&origin, json!({"type": kind}), forwarding());
        assert_eq!(is_shared(&gateway, path).await, expected, "{kind} {path}");
    }
}

#[tokio::test]
async fn public_holds_only_for_the_url_that_the_target_has_got_and_without_vary() {
    for (headers, path, is_public) in [
        ("Cache-Control: public, max-age=60\r\n", "/set", true),
        (
            "Cache-Control: public, max-age=60\r\nX-Accel-Expires: 60\r\n",
            "/set",
            true,
        ),
        (
            "Cache-Control: public, max-age=60\r\nVary: X-User\r\n",
            "/set",
            false,
        ),
        ("Cache-Control: public, max-age=60\r\n", "/host", false),
        ("Cache-Control: public, max-age=60\r\n", "/query", false),
        ("Cache-Control: public, max-age=60\r\n", "/path", false),
        ("Cache-Control: public, max-age=60\r\n", "/method", false),
    ] {
        let origin = counting(headers).await;
        let gateway = start_with_type(&origin, json!({"type": "early"}), forwarding());
        assert_eq!(
            is_shared(&gateway, path).await,
            (is_public, is_public),
            "{headers} {path}"
        );
    }
}

#[tokio::test]
async fn public_does_not_hold_after_an_undeclared_change_if_the_route_reads_the_caller() {
    let origin = counting("Cache-Control: public, max-age=60\r\n").await;
    let mut route = forwarding();
    route["request"] = json!({"headers": {"set": {"x-for": "{caller.subject}"}}});
    let gateway = start_with_type(&origin, json!({"type": "early"}), route);
    assert_eq!(is_shared(&gateway, "/caller").await, (false, false));
}

#[tokio::test]
async fn a_cache_by_a_header_that_a_policy_has_removed_shares_no_page() {
    let origin = counting("Cache-Control: max-age=60\r\n").await;
    let cache = json!({"type": "cache", "by": {"header": "x-who"}, "public": true});
    let gateway = start_with_cache(&origin, cache, json!({"type": "early"}), forwarding());
    assert_eq!(is_shared(&gateway, "/remove").await, (false, false));
}

#[tokio::test]
async fn no_cache_shares_a_composed_page_after_an_undeclared_change_in_a_step() {
    let origin = counting("Content-Type: application/json\r\nCache-Control: max-age=60\r\n").await;
    let step = json!({"upstream": "u", "path": "/set", "policies": ["pages", "own"]});
    let route = json!({"policies": ["pages"], "compose": {"steps": {"a": step}}});
    for kind in ["early", "late"] {
        let gateway = start_with_type(&origin, json!({"type": kind}), route.clone());
        assert_eq!(is_shared(&gateway, "/").await, (false, false), "{kind}");
    }
}
