//! Shadow mode, which the chain applies to every policy type that can refuse.

use std::sync::Arc;

use http::HeaderName;
use model::{Code, Kind, Name};
use policy::{
    BuildContext, BuildResult, Declaration, Exchange, Policy, PolicyType, Reason, Refusal, Stage,
    Verdict, caller::Caller, host::Compiler,
};
use serde_json::{Map, Value, json};

use crate::support::{Origin, header, settings, start, unused_address};

const OPEN_API: &str =
    "openapi: 3.1.0\npaths: {/a: {get: {responses: {'200': {description: ok}}}}}";
const PROTO: &str = r#"syntax = "proto3"; message M {} service S { rpc Get(M) returns (M); }"#;
/// The types whose refusals need a stream or parallel requests. Their own tests cover shadow mode.
const TESTED_ELSEWHERE: [&str; 2] = ["concurrency", "ext-proc"];

/// Returns a policy of each type that refuses the second [`request`] at the latest.
fn refusing_policies() -> Vec<Value> {
    let issuer = format!("http://{}", unused_address());
    let client = json!({"id": "a", "secret": "s"});
    let headers = json!({"x-user": "{claims.sub}"});
    vec![
        json!({"type": "any-of", "policies": ["member"]}),
        json!({"type": "api-key"}),
        json!({"type": "authorize", "deny": [{"when": "body.a == 1"}]}),
        json!({"type": "basic"}),
        json!({"type": "body-limit", "max": "1B"}),
        json!({"type": "client-certificate"}),
        json!({"type": "cors", "origins": ["https://a.example"], "foreign": "refuse"}),
        json!({"type": "fault", "abort": {"status": 503}}),
        json!({"type": "forward-auth", "upstream": "denying", "take": ["x-user"]}),
        json!({"type": "introspect", "issuer": issuer, "client": client, "headers": headers}),
        json!({"type": "ip", "deny": ["127.0.0.0/8"]}),
        json!({"type": "jwt", "issuer": issuer, "audience": ["a"], "headers": headers}),
        json!({"type": "login", "issuer": issuer, "client": client, "headers": headers}),
        json!({"type": "quota", "by": "all", "limit": {"requests": 1, "per": "month"}}),
        json!({"type": "rate-limit", "by": "all", "limit": {"requests": 1, "per": "1d"}}),
        json!({"type": "signature", "format": "github", "secrets": ["s"]}),
        json!({"type": "soap", "request": {"xml": {"root": "A"}}}),
        json!({"type": "transcode", "schema": "proto"}),
        json!({"type": "transform", "request": {"edit": {"remove": ["a"]}}}),
        json!({"type": "validate", "schema": "api"}),
        json!({"type": "waf"}),
    ]
}

/// A request from another origin, with invalid JSON, a forged identity and no credential.
fn request(kind: &str) -> String {
    format!(
        "POST / HTTP/1.1\r\nhost: {kind}.example\r\nconnection: close\r\n\
         origin: https://other.example\r\n\
         x-user: forged\r\ncontent-type: application/json\r\ncontent-length: 2\r\n\r\n{{{{"
    )
}

fn kind(policy: &Value) -> &str {
    policy["type"].as_str().unwrap()
}

#[tokio::test]
async fn a_refused_request_passes_and_is_counted_only_in_shadow_mode() {
    let denying =
        Origin::with_response(|_| "HTTP/1.1 403 No\r\ncontent-length: 0\r\n\r\n".to_owned()).await;
    let target = Origin::with_body("hello").await;
    let upstream = |origin: &Origin| json!({"targets": [{"address": origin.address.to_string()}]});
    let files = |name: &str, text: &str| {
        json!(model::PolicyFiles::pack(&[(name.to_owned(), text.to_owned())].into()).unwrap())
    };
    let policies = refusing_policies();
    for is_shadow in [false, true] {
        let mut objects = vec![
            (Kind::Upstream, "u", upstream(&target)),
            (Kind::Upstream, "denying", upstream(&denying)),
            (Kind::Secret, "s", json!({"value": "secret"})),
            (Kind::Schema, "api", files("api.yaml", OPEN_API)),
            (Kind::Schema, "proto", files("a.proto", PROTO)),
            (Kind::Policy, "member", json!({"type": "api-key"})),
        ];
        for policy in &policies {
            let name = kind(policy);
            let mut policy = policy.clone();
            policy["shadow"] = is_shadow.into();
            let route =
                json!({"hosts": [format!("{name}.example")], "policies": [name], "upstream": "u"});
            objects.extend([(Kind::Policy, name, policy), (Kind::Route, name, route)]);
        }

        let gateway = start(settings(), &objects);
        for policy in &policies {
            let name = kind(policy);
            gateway.send(request(name)).await;
            let before = target.count();
            let response = gateway.send(request(name)).await;
            assert_eq!(target.count() > before, is_shadow, "{name}: {response}");

            let is_counted = |outcome: &str| {
                let line = format!(
                    r#"phalanx_policy_requests_total{{policy="{name}",outcome="{outcome}"}}"#
                );
                gateway.metric(&line).is_some_and(|count| count > 0.0)
            };
            assert_eq!(is_counted("would_refuse"), is_shadow, "{name}");

            // The target's response is no SOAP envelope, which is an error in every mode.
            assert_eq!(
                is_counted("refused"),
                !is_shadow || name == "soap",
                "{name}"
            );

            if is_shadow && policy.to_string().contains("x-user") {
                assert_eq!(header(&target.last().head, "x-user"), None, "{name}");
            }
        }
    }
}

#[test]
fn only_the_types_that_refuse_have_the_field() {
    let catalog = policies_standard::standard();
    let config = model::Config::default();
    let refusing = refusing_policies();
    let schema = model::schema::document(&catalog.schemas());
    for snippet in schema["$defs"]["Policy"]["defaultSnippets"]
        .as_array()
        .unwrap()
    {
        let name = kind(&snippet["body"]);
        let mut policy = snippet["body"].clone();
        policy["shadow"] = true.into();
        let policy = serde_json::from_value(policy).unwrap();
        let built = Compiler::check(&catalog, &config).build(&Name::new("p").unwrap(), &policy);
        let has_field = built
            .err()
            .unwrap_or_default()
            .iter()
            .all(|error| error.path != "policies.p.shadow");
        let is_tested =
            TESTED_ELSEWHERE.contains(&name) || refusing.iter().any(|one| kind(one) == name);
        assert_eq!(has_field, is_tested, "{name}");
    }
}

/// A user's type that describes the caller to the target, and refuses afterwards.
#[derive(Debug)]
struct Hasty(Name);

impl PolicyType for Hasty {
    const NAME: &'static str = "hasty";
    const STAGE: Stage = Stage::Authenticate;
    type Spec = Map<String, Value>;

    fn build(_: Self::Spec, context: BuildContext<'_>) -> BuildResult {
        Ok(Arc::new(Self(context.name.clone())))
    }
}

impl Policy for Hasty {
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        exchange.set_caller(
            Caller {
                consumer: Name::new("acme").ok(),
                ..Caller::default()
            },
            &self.0,
        );
        exchange.headers.insert("x-user", "acme".parse().unwrap());
        Err(Refusal::new(Code::Denied, Reason::RuleDenied, "No."))
    }

    fn declare(&self) -> Declaration {
        let identity_headers = vec![HeaderName::from_static("x-user")];
        Declaration {
            identity_headers,
            requires_credential: true,
            ..Declaration::default()
        }
    }
}

#[test]
fn a_refused_request_passes_without_a_caller_also_for_the_type_of_a_user() {
    static KIT: testkit::Kit = testkit::Kit::new(|catalog| catalog.with::<Hasty>());
    let policy = KIT.policy(r#"{"type": "hasty", "shadow": true}"#).unwrap();
    let compiled = KIT
        .compiled_config()
        .install(&testkit::config(&[]))
        .unwrap();
    let is_anonymous =
        |exchange: &Exchange<'_>| assert!(exchange.caller.is_none() && exchange.headers.is_empty());
    testkit::run_in(&compiled, &policy, |_| (), is_anonymous).unwrap();
    assert_eq!(policy.stats().sums(), [0, 0, 1]);
    assert!(!policy.declaration().requires_caller());
    let errors = KIT
        .policy(r#"{"type": "hasty", "shadow": "yes"}"#)
        .unwrap_err();
    assert_eq!(errors[0].path, "policies.p.shadow");
}
