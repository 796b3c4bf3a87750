//! A config that passes the check can be installed, and can serve requests.
//!
//! These tests take all fields from the JSON schema of the config, and set each to its extremes.
//! The check may refuse a value. Otherwise a gateway installs the config and gets requests. No
//! thread may panic. The tests are a program of their own, because a panic hook applies to a whole
//! process.
//!
//! A value just outside a limit of the schema must be refused.
//!
//! A field is only tested in an object that is valid otherwise. If a new field or policy needs
//! other fields for that, add an object to `examples.yaml`.
//!
//! The tests fail for a field that they can't reach. They change one field at a time, and know only
//! the objects of documents.

#![allow(clippy::unwrap_used, reason = "a test that can not go on has failed")]

mod fields;
mod maxima;
mod pairs;
mod rig;
mod values;

use std::cmp::Reverse;

use model::Violation;
use serde_json::Value;

use self::{
    fields::{Field, Shape},
    rig::Rig,
};

/// Returns an object that passes the check and has the field, and the value of the field there.
fn find_example(rig: &mut Rig, field: &Field) -> Option<(Value, Value)> {
    let mut examples = rig.examples(field);
    examples.sort_by_key(|example| Reverse(field.follow(example).count()));
    examples.into_iter().find_map(|example| {
        let present = field.follow(&example).nth(field.path.len()).cloned();
        let mut values = present.into_iter().chain(field.ordinary.iter().cloned());
        let value = values.find(|value| {
            field.shape.fits(value) && rig.check(field, &field.set(&example, value)).is_ok()
        })?;
        Some((example, value))
    })
}

async fn try_extremes(is_selected: fn(Shape) -> bool) {
    let mut rig = Rig::start().await;
    let fields = fields::all(&model::schema::document(
        &policies_standard::standard().schemas(),
    ));
    let fields: Vec<Field> = fields
        .into_iter()
        .filter(|field| is_selected(field.shape))
        .collect();
    assert!(
        fields.len() > 50,
        "the schema has only {} such fields",
        fields.len()
    );

    for field in &fields {
        let Some((example, ordinary)) = find_example(&mut rig, field) else {
            rig.failures.push(format!(
                "{field}: no valid object has it: add one to examples.yaml"
            ));
            continue;
        };
        for (value, bound) in values::outside(field, &ordinary) {
            let violations = rig.check(field, &field.set(&example, &value)).err();
            let is_expected = |one: &Violation| one.message.contains(&bound);
            if !violations.iter().flatten().any(is_expected) {
                rig.failures.push(format!(
                    "{field}: a value just outside {bound:?} gives {violations:?}"
                ));
            }
        }
        for series in values::extremes(field, &ordinary) {
            let objects = series.iter().map(|value| field.set(&example, value));
            let mut accepted: Vec<_> = objects
                .filter_map(|object| rig.check(field, &object).ok())
                .collect();
            let largest = accepted.pop();
            for case in accepted.into_iter().take(1).chain(largest) {
                rig.serve(case).await;
            }
        }
    }
    let failures = rig.finish().await;
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
#[ignore = "sweeps many cases: run `cargo xtask test`"]
async fn extreme_numbers_durations_and_sizes_are_refused_or_work() {
    try_extremes(|shape| matches!(shape, Shape::Number | Shape::Duration | Shape::Size)).await;
}

#[tokio::test]
#[ignore = "sweeps many cases: run `cargo xtask test`"]
async fn extreme_texts_are_refused_or_work() {
    try_extremes(|shape| shape == Shape::Text).await;
}

#[tokio::test]
#[ignore = "sweeps many cases: run `cargo xtask test`"]
async fn extreme_lists_and_maps_are_refused_or_work() {
    try_extremes(|shape| matches!(shape, Shape::List | Shape::Map | Shape::Any)).await;
}
