//! Random sets of objects. `PROPTEST_CASES=10000` runs the full number.

use std::collections::BTreeMap;

use kubernetes::Objects;
use proptest::{
    collection::vec,
    prelude::*,
    sample::{Index, select},
};
use serde_json::{Value, json};

use crate::cluster::{
    NOW, Phalanx, authority, class, extension, gateway, grant, http, https, key, object, orders,
    passthrough, secret, service, set_header, tls_policy,
};

fn hostname() -> impl Strategy<Value = &'static str> {
    select(vec![
        "a.example",
        "b.example",
        "*.example",
        "*.shop.example",
    ])
}

fn rule() -> impl Strategy<Value = Value> {
    let matches = vec![
        json!({"path": {"value": "/a"}}),
        json!({"path": {"type": "Exact", "value": "/a"}, "method": "GET"}),
        json!({"headers": [{"name": "X-A", "type": "RegularExpression", "value": "a+"}]}),
        json!({"method": {"service": "shop.Orders"}}),
    ];
    let filters = vec![
        set_header("x-a", "{a}"),
        extension("staff"),
        extension("later"),
        json!({"type": "CORS", "cors": {"allowOrigins": ["https://a.example"], "maxAge": 5}}),
        json!({"type": "URLRewrite", "urlRewrite": {"path": {"replacePrefixMatch": "/b"}}}),
        json!({"type": "RequestRedirect", "requestRedirect": {"scheme": "https"}}),
        json!({"type": "RequestMirror", "requestMirror": {"backendRef": orders(), "percent": 10}}),
    ];
    let backends = vec![
        orders(),
        json!({"name": "orders", "namespace": "other", "port": 8080, "weight": 1_000_000}),
        json!({"name": "orders", "port": 8080, "weight": 0, "filters": [set_header("x-b", "b")]}),
        json!({"group": "phalanx.internal", "kind": "Upstream", "name": "legacy"}),
    ];
    let retry = select(vec![
        Value::Null,
        json!({"attempts": 3, "codes": [503], "backoff": "10ms"}),
    ]);
    (
        vec(select(matches), 0..3),
        vec(select(filters), 0..3),
        vec(select(backends), 0..3),
        retry,
    )
        .prop_map(|(matches, filters, backends, retry)| {
            json!({
                "matches": matches,
                "filters": filters,
                "backendRefs": backends,
                "retry": retry,
            })
        })
}

fn any_object() -> impl Strategy<Value = Value> {
    let names = || select(vec!["main", "second"]);
    let listener =
        (0..3_usize, prop_oneof![Just(""), hostname()]).prop_map(
            |(protocol, host)| match protocol {
                0 => http(host),
                1 => https(host, "site"),
                _ => passthrough(host),
            },
        );
    let gateways = (names(), vec(listener, 1..4))
        .prop_map(|(name, listeners)| gateway(&format!("shop/{name}"), json!(listeners)));
    let kinds = select(vec!["HTTPRoute", "HTTPRoute", "GRPCRoute", "TLSRoute"]);
    let routes = (
        kinds,
        0..4_u8,
        names(),
        vec(hostname(), 0..3),
        vec(rule(), 0..3),
    )
        .prop_map(|(kind, number, parent, hostnames, rules)| {
            let spec =
                json!({"parentRefs": [{"name": parent}], "hostnames": hostnames, "rules": rules});
            object(kind, &format!("shop/r{number}"), spec)
        });
    let others = select(vec![
        service("shop/orders"),
        service("other/orders"),
        grant("other/shop"),
        secret("shop/site"),
        tls_policy("shop/a"),
        authority("shop/ca"),
    ]);
    prop_oneof![gateways, routes, others]
}

/// Adds the JSON pointers to a value and to all values in it.
fn add_pointers(value: &Value, pointer: String, all: &mut Vec<String>) {
    for (field, inner) in value.as_object().into_iter().flatten() {
        add_pointers(inner, format!("{pointer}/{field}"), all);
    }
    for (at, inner) in value.as_array().into_iter().flatten().enumerate() {
        add_pointers(inner, format!("{pointer}/{at}"), all);
    }
    all.push(pointer);
}

/// A third of the objects has nonsense in one field.
fn maybe_broken() -> impl Strategy<Value = Value> {
    let nonsense = vec![
        Value::Null,
        json!(-1),
        json!(""),
        json!("{ä (*"),
        json!("a".repeat(300)),
        json!([]),
        json!({}),
    ];
    (any_object(), 0..3_u8, any::<Index>(), select(nonsense)).prop_map(
        |(mut object, third, index, nonsense)| {
            if third == 0 {
                let mut pointers = Vec::new();
                let field = if object["data"].is_null() {
                    "spec"
                } else {
                    "data"
                };
                add_pointers(&object[field], format!("/{field}"), &mut pointers);
                *object
                    .pointer_mut(&pointers[index.index(pointers.len())])
                    .unwrap() = nonsense;
            }
            object
        },
    )
}

proptest! {
    #[test]
    #[ignore = "sweeps many cases: run `cargo xtask test`"]
    fn the_result_passes_the_checks_and_does_not_depend_on_the_history(
        history in vec(maybe_broken(), 1..20),
        deleted in any::<Index>(),
    ) {
        let phalanx = Phalanx::new();
        let mut translator = phalanx.translator();
        let mut objects = Objects::default();
        let mut last = BTreeMap::new();
        for object in std::iter::once(class()).chain(history.iter().cloned()) {
            objects.put(key(&object), &object);
            translator.translate(&objects, &phalanx);
            last.insert(key(&object), object);
        }
        let deleted = key(&history[deleted.index(history.len())]);
        objects.remove(&deleted);
        last.remove(&deleted);
        let translation = translator.translate(&objects, &phalanx);
        prop_assert_eq!(phalanx.check_all(&translation), Ok(()));

        let mut reversed = Objects::default();
        for (key, object) in last.into_iter().rev() {
            reversed.put(key, &object);
        }
        prop_assert_eq!(
            &phalanx.translator().translate(&reversed, &phalanx),
            &translation
        );
        for status in translation.statuses.values() {
            let written = status.merge(&Value::Null, true, NOW).unwrap_or_default();
            prop_assert_eq!(status.merge(&written, true, NOW), None);
        }
    }
}
