//! Each number of items that the schema allows, and that the docs therefore name, can be reached.
//!
//! The test fills each list and map with different items of a realistic size. It tries the patterns
//! below until the check accepts one. A field with a new kind of item needs a new pattern.

use std::cmp::Reverse;

use model::{Kind, Op, Violation};
use serde_json::{Map, Value};

use crate::{
    fields::{self, Field, Shape},
    rig::Rig,
};

/// Items of lists, as JSON with the placeholders of [`fill_in`].
const ITEMS: &[&str] = &[
    r#""x-customer-attribute-$N""#,
    r#""service-$N.eu-west.corp.example""#,
    r#""customer_attribute_$N""#,
    r#""2001:db8:85a3:$N::/64""#,
    r#""dns:service-$N.eu-west.corp.example""#,
    r#""CN=service-$N,OU=Payments,O=Example Corporation,L=Berlin,C=DE""#,
    r#""$DIGEST""#,
    r#""https://shop-$N.eu-west.corp.example""#,
    r#""application/vnd.example.v$N+json""#,
    r#""a1/payments-production-$N""#,
    r#""$LETTERS""#,
    "$N",
    "$STATUS",
    r#"{"header": "x-customer-attribute-$N"}"#,
    r#"{"path": {"prefix": "/api/v1/customers/resource-$N"}, "methods": ["GET", "POST"]}"#,
    r#"{"addresses": ["2001:db8:85a3:$N::/64"], "methods": ["GET", "POST"]}"#,
    r#"{"rules": [1], "target": "ARGS:customer_attribute_$N"}"#,
    r#"{"address": "orders-$N.orders.production.svc.cluster.local:8080", "weight": 100,
        "zone": "eu-central-1a"}"#,
];

/// The name of the objects to which items refer.
const OBJECT_NAME: &str = r#""partner-eu-west-$N""#;
const UPSTREAM: &str = r#"{"targets": [{"address": "127.0.0.1:$N"}]}"#;
/// Items that refer to objects, each with the kind and the spec of these objects.
const REFERRING_ITEMS: &[(&str, Kind, &str)] = &[
    (OBJECT_NAME, Kind::Group, "{}"),
    (OBJECT_NAME, Kind::Consumer, "{}"),
    (OBJECT_NAME, Kind::Secret, r#"{"value": "$DIGEST"}"#),
    (OBJECT_NAME, Kind::Upstream, UPSTREAM),
    (
        r#"{"upstream": "partner-eu-west-$N"}"#,
        Kind::Upstream,
        UPSTREAM,
    ),
    (
        OBJECT_NAME,
        Kind::Policy,
        r#"{"type": "transform", "request": {"edit": {"remove": ["member_$N"]}}}"#,
    ),
    (
        OBJECT_NAME,
        Kind::Policy,
        r#"{"type": "ip", "deny": ["2001:db8:$N::/48"]}"#,
    ),
    (
        OBJECT_NAME,
        Kind::Policy,
        r#"{"type": "api-key", "allow": "all", "in": {"header": "x-key-$N"}}"#,
    ),
];

/// Entries of maps.
const ENTRIES: &[&str] = &[
    r#"{"x-customer-attribute-$N": "eu-west-production-$N"}"#,
    r#"{"x-customer-attribute-$N": {"exact": "eu-west-production-$N"}}"#,
    r#"{"customer_attribute_$N": {"upstream": "a1"}}"#,
    r#"{"per-$N-minutes": {"requests": 1000, "per": "$Nm"}}"#,
    r#"{"$STATUS": {"html": "$PAGE"}}"#,
];

/// The fields for which fewer different items exist than the schema allows.
const EXEMPT: [&str; 2] = [
    // A step can wait for all others, but not for itself.
    "route.compose.steps.*.after",
    // There are only three periods. The schema is that of `rate-limit`.
    "quota.limits",
];

/// A pattern for the items of a field, with the objects that these items need.
struct Filling {
    pattern: &'static str,
    objects: Vec<Op>,
}

/// Returns the item with this number, which begins at 1.
fn fill_in(pattern: &str, number: usize) -> Value {
    let letter = |weight: usize| char::from(b'A' + u8::try_from(number / weight % 26).unwrap());
    let letters: String = [676, 26, 1]
        .into_iter()
        .filter(|weight| *weight <= number.max(26))
        .map(letter)
        .collect();
    let text = pattern
        .replace("$N", &number.to_string())
        .replace("$LETTERS", &letters)
        .replace("$STATUS", &(500 + number).to_string())
        .replace("$DIGEST", &format!("{number:064x}"))
        .replace("$PAGE", &"<p>We will be back soon.</p>".repeat(100));
    serde_json::from_str(&text).unwrap()
}

fn fillings(shape: Shape, length: usize) -> Vec<Filling> {
    let plain = |&pattern: &&'static str| Filling {
        pattern,
        objects: Vec::new(),
    };
    if shape == Shape::Map {
        return ENTRIES.iter().map(plain).collect();
    }

    let mut fillings: Vec<Filling> = ITEMS.iter().map(plain).collect();
    for &(pattern, kind, spec) in REFERRING_ITEMS {
        let put = |number| {
            let name = fill_in(OBJECT_NAME, number);
            testkit::put(kind, name.as_str().unwrap(), &fill_in(spec, number))
        };
        let objects = (1..=length).map(put).collect();
        fillings.push(Filling { pattern, objects });
    }
    fillings
}

/// Returns a list or map of this length. A list begins with the items of `start`.
fn collection(shape: Shape, start: &[Value], pattern: &str, length: usize) -> Value {
    let items = (1..=length).map(|number| fill_in(pattern, number));
    if shape == Shape::Map {
        let entries = items.flat_map(|entry| entry.as_object().unwrap().clone());
        return Value::Object(entries.collect::<Map<_, _>>());
    }
    start.iter().cloned().chain(items).take(length).collect()
}

/// Tries to give a field this many items. Fails with the violations of the best attempt.
fn reach(rig: &mut Rig, field: &Field, length: usize) -> Result<(), Vec<Violation>> {
    let fillings = fillings(field.shape, length);
    let mut examples = rig.examples(field);
    examples.sort_by_key(|example| Reverse(field.follow(example).count()));

    let mut refusals = Vec::new();
    for example in &examples {
        // Some lists need an item of the example, such as the scope `openid`.
        let present = field.follow(example).nth(field.path.len());
        let own_items = present.and_then(Value::as_array).map(Vec::as_slice);
        let no_items: &[Value] = &[];
        for start in std::iter::once(no_items).chain(own_items) {
            for Filling { pattern, objects } in &fillings {
                let value = collection(field.shape, start, pattern, length);
                match rig.check_beside(objects, field, &field.set(example, &value)) {
                    Ok(_) => return Ok(()),
                    Err(violations) => refusals.push(violations),
                }
            }
        }
    }
    Err(refusals.into_iter().min_by_key(Vec::len).unwrap())
}

#[tokio::test]
#[ignore = "sweeps many cases: run `cargo xtask test`"]
async fn each_list_and_map_can_have_its_maximum_of_realistic_items() {
    let mut rig = Rig::start().await;
    let schema = model::schema::document(&policies_standard::standard().schemas());
    let mut count = 0;
    for field in fields::all(&schema) {
        let maximum = match field.shape {
            Shape::List => field.schema["maxItems"].as_u64(),
            Shape::Map => field.schema["maxProperties"].as_u64(),
            _ => None,
        };
        let Some(maximum) = maximum else { continue };
        if EXEMPT.contains(&field.to_string().as_str()) {
            continue;
        }

        count += 1;
        if let Err(violations) = reach(&mut rig, &field, usize::try_from(maximum).unwrap()) {
            let first = violations.first();
            let failure = format!("{field}: no pattern gives {maximum} items: {first:?}");
            rig.failures.push(failure);
        }
    }
    assert!(count > 100, "the schema has only {count} such fields");

    let failures = rig.finish().await;
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
