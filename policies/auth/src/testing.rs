//! Requests and configs for the tests of this crate.

use std::{sync::Arc, time::Duration};

use gateway_proxy::CompiledConfig;
use http::{HeaderName, Method};
use model::{Config, Kind, Name, Op, config::Secrets, key};
use policy::{Catalog, CompiledPolicy, Exchange, Reason, Refusal, Verdict, authenticator::Fit};
use testkit::{World, config, with_exchange};

/// Calls a function with the exchange for a request, in an empty config.
///
/// `head` has the line `METHOD TARGET`, and then a line `name: value` for each header.
pub(crate) fn with_request<T>(head: &str, call: impl FnOnce(&mut Exchange<'_>) -> T) -> T {
    with_request_in(&CompiledConfig::new(Catalog::default()), head, call)
}

/// Like [`with_request`], in this config.
pub(crate) fn with_request_in<T>(
    compiled: &CompiledConfig,
    head: &str,
    call: impl FnOnce(&mut Exchange<'_>) -> T,
) -> T {
    let mut lines = head.lines();
    let (method, target) = lines.next().unwrap().split_once(' ').unwrap();
    let mut target = target.splitn(2, '?').map(str::to_owned);
    // Leaked, because exchanges borrow the method and the path.
    let method: &'static Method = Box::leak(Box::new(method.parse::<Method>().unwrap()));
    let path: &'static str = target.next().unwrap().leak();

    with_exchange(&World::default(), compiled, |exchange| {
        exchange.method = method;
        exchange.path = path;
        exchange.query = target.next().map(Into::into);
        for line in lines {
            let (name, value) = line.split_once(": ").unwrap();
            let name: HeaderName = name.parse().unwrap();
            exchange
                .headers
                .try_append(name, base::header_value::from_text(value).unwrap())
                .unwrap();
        }
        call(exchange)
    })
}

/// Runs a policy until it passes or refuses the request. `before_wait` runs before each wait. Waits
/// take simulated time.
pub(crate) fn decide(
    policy: &CompiledPolicy,
    exchange: &mut Exchange<'_>,
    mut before_wait: impl FnMut(),
) -> Result<(), Reason> {
    let mut decision = policy.inner().request(exchange);
    loop {
        let wait = match decision {
            Ok(Verdict::Pass) => return Ok(()),
            Ok(Verdict::Deny(reason, _)) | Err(Refusal { reason, .. }) => return Err(reason),
            Ok(Verdict::Wait(wait)) => wait,
            Ok(_) => panic!("the policy answers the request, or asks for its body"),
        };
        before_wait();

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        let limited = async { tokio::time::timeout(Duration::from_secs(60), wait).await };
        let resume = runtime.block_on(limited).unwrap();
        decision = resume(exchange);
    }
}

/// Returns how well the credential of a request fits a policy.
pub(crate) fn fit(policy: &CompiledPolicy, exchange: &Exchange<'_>) -> Fit {
    policy.inner().authenticator().unwrap().fit(exchange)
}

/// Returns the config with this object.
pub(crate) fn with_object(
    config: &Config,
    kind: Kind,
    name: &str,
    doc: &serde_json::Value,
) -> Config {
    config.with_ops(&[Op::Put {
        kind,
        name: Name::new(name).unwrap(),
        doc: model::document::canonical(doc),
    }])
}

/// Returns a JSON object with the members of `changes` in place of its own. Null removes a member.
pub(crate) fn changed(
    mut object: serde_json::Value,
    changes: &serde_json::Value,
) -> serde_json::Value {
    let members = object.as_object_mut().unwrap();
    members.extend(changes.as_object().unwrap().clone());
    members.retain(|_, value| !value.is_null());
    object
}

/// Returns an API key. Different seeds give different keys.
pub(crate) fn credential(seed: u8) -> String {
    key::generate(&[seed; 40]).unwrap()
}

/// Returns a config with the API keys of the seeds 1 to 5. At the time of a test request, the
/// fourth has just expired, and the fifth has one second left.
pub(crate) fn config_with_keys() -> Config {
    let secrets = Secrets::single([7; 32]);
    let hmac = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, &secrets.pepper);
    let doc = |seed: u8, consumer: &str, more: &str| {
        let tag = aws_lc_rs::hmac::sign(&hmac, credential(seed).as_bytes());
        let digest: String = tag
            .as_ref()
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        format!(
            r#"{{"consumer":"{consumer}","digest":"{digest}","hint":"abcd","issued_at_s":1{more}}}"#
        )
    };
    let mut config = config(&[
        (Kind::Consumer, "acme", r#"{"groups":["gold"]}"#),
        (
            Kind::Consumer,
            "off",
            r#"{"groups":["gold"],"disabled":true}"#,
        ),
        (Kind::Consumer, "plain", "{}"),
        (Kind::Key, "k1", &doc(1, "acme", "")),
        (Kind::Key, "k2", &doc(2, "off", "")),
        (Kind::Key, "k3", &doc(3, "plain", "")),
        (Kind::Key, "k4", &doc(4, "acme", r#","expires_at_s":1000"#)),
        (Kind::Key, "k5", &doc(5, "acme", r#","expires_at_s":1001"#)),
    ]);
    config.cluster_secrets = Some(Arc::new(secrets));
    config
}
