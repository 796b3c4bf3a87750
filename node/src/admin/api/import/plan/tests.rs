//! Tests which rows an import refuses, and which objects it creates.

use serde_json::Value;

use super::*;

const SECRET: [u8; 32] = [1; 32];

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn put(kind: Kind, object: &str, spec: &Value) -> Op {
    Op::Put {
        kind,
        name: name(object),
        doc: document::canonical(spec),
    }
}

fn credential(number: usize) -> String {
    format!("9f0c2b7e0f5d4a57{number:08}")
}

/// Returns a request whose rows begin in line 1. A number stands for a key.
fn request(mut rows: Value) -> ImportRequest {
    for (index, row) in rows.as_array_mut().unwrap().iter_mut().enumerate() {
        row["line"] = json!(index + 1);
        if let Some(number) = row["key"].as_u64() {
            row["key"] = json!(credential(usize::try_from(number).unwrap()));
        }
    }
    serde_json::from_value(json!({"rows": rows})).unwrap()
}

fn seller() -> Config {
    Config::default().with_ops(&[
        put(Kind::Group, "free", &json!({})),
        put(Kind::Group, "paid", &json!({})),
        put(Kind::Team, "pay", &json!({})),
        put(Kind::Group, "pay.gold", &json!({})),
        put(Kind::Consumer, "acme", &json!({"aliases": ["old-acme"]})),
    ])
}

fn plan(config: &Config, request: &ImportRequest) -> Plan {
    let secrets = Secrets::single(SECRET);
    Plan::new(config, &secrets, request, &Visibility::ALL, true)
}

fn import(config: &mut Config, request: &ImportRequest) -> ImportResult {
    let plan = plan(config, request);
    assert_eq!(plan.errors, []);
    *config = config.with_ops(&plan.ops);
    plan.result
}

/// Deletes a consumer's keys.
fn revoke(config: &mut Config, consumer: &str) {
    let keys = config.keys.of_consumer(&name(consumer));
    let ids: Vec<Name> = keys.map(|key| key.name()).collect();
    for id in ids {
        config.remove(Kind::Key, &id);
    }
}

#[test]
fn the_rows_of_a_consumer_are_merged_and_its_id_is_kept() {
    let mut config = seller();
    let rows = json!([
        {"consumer": "C-4711", "key": 1, "groups": ["Paid"], "labels": {"email": "a@b", "x": ""}},
        {"consumer": "C-4711", "key": 2, "ttl": "1d", "key_label": "spare"},
        {"consumer": "C-4711", "key": 2},
        {"consumer": "plain"},
        {"consumer": "(Bar & Grill)"},
    ]);
    let result = import(&mut config, &request(rows));
    assert_eq!((result.new_consumers, result.new_keys), (3, 2));

    let spec = |name: &str| json!(config.consumers.get(name).unwrap().spec);
    let labels = json!({"email": "a@b", "id": "C-4711"});
    assert_eq!(
        spec("c-4711"),
        json!({"groups": ["paid"], "labels": labels})
    );
    assert_eq!(spec("plain"), json!({}));
    assert_eq!(spec("bar-grill")["labels"]["id"], "(Bar & Grill)");

    let spare = keys::find_stored(&config, &Secrets::single(SECRET), &credential(2)).unwrap();
    assert_eq!(spare.label(), "spare");
    assert_eq!(spare.origin(), Some(KeyOrigin::Imported));
    assert!(spare.expires_at().is_some());
}

#[test]
fn each_bad_row_is_named_by_its_line_and_no_error_has_a_key() {
    let mut config = seller();
    import(
        &mut config,
        &request(json!([{"consumer": "acme", "key": 1}])),
    );
    let secret = credential(3);
    let long = "a".repeat(257);
    let cases = [
        (
            json!({"consumer": "A", "groups": ["gold"]}),
            "no group gold",
        ),
        (
            json!({"consumer": "A", "groups": ["pay.gold"]}),
            "there is no",
        ),
        (
            json!({"consumer": "A", "groups": [secret]}),
            "no such group",
        ),
        (json!({"consumer": "b", "key": 1}), "of the consumer acme"),
        (json!({"consumer": "b", "key": 2}), "line 1 gives this key"),
        (json!({"consumer": "b", "key": "short12"}), "8 to 256"),
        (json!({"consumer": "b", "key": "password"}), "could guess"),
        (json!({"consumer": "b", "key": "1.23E+17"}), "a spreadsheet"),
        (
            json!({"consumer": "b", "key": 3, "ttl": secret}),
            "ttl must",
        ),
        (json!({"consumer": "b", "key": 3, "key_label": long}), "256"),
        (json!({"consumer": secret, "key": 3}), "every viewer"),
        (
            json!({"consumer": "b", "key": 3, "labels": {"a": secret}}),
            "every viewer",
        ),
        (json!({"consumer": "b", "labels": {"id": "7"}}), "rename"),
        (json!({"consumer": "c 1"}), "the id in line 1"),
        (
            json!({"consumer": "C-1", "groups": ["paid"]}),
            "groups differ",
        ),
        (
            json!({"consumer": "C-1", "labels": {"a": "2"}}),
            "a differs",
        ),
        (json!({"consumer": "ACME"}), "has another id"),
        (json!({"consumer": "old-acme"}), "is an alias"),
        (json!({"consumer": "Pay.x"}), "--team pay"),
        (json!({"consumer": "k8s.prod.x"}), "the controller"),
        (json!({"consumer": "--"}), "must have a letter"),
    ];

    let good = json!({"consumer": "C-1", "key": 2, "groups": ["free"], "labels": {"a": "1"}});
    let mut rows = vec![good];
    rows.extend(cases.iter().map(|(row, _)| row.clone()));
    let errors = plan(&config, &request(json!(rows))).errors;
    assert_eq!(errors.len(), cases.len(), "{errors:#?}");
    for (index, (error, (_, expected))) in errors.iter().zip(&cases).enumerate() {
        assert_eq!(error.path, format!("line {}", index + 2));
        assert!(error.message.contains(*expected), "{error}");
        assert!(!error.message.contains("9f0c2b7e"), "{error}");
    }
}

#[test]
fn an_existing_consumer_gets_a_forgotten_key_but_keeps_its_groups_and_its_block() {
    let blocked = json!({"disabled": true, "groups": ["paid"]});
    let mut config = seller().with_ops(&[put(Kind::Consumer, "b", &blocked)]);
    let before = config.consumers.clone();
    let rows = json!([{"consumer": "b", "key": 1, "groups": ["free"]}]);
    let result = import(&mut config, &request(rows));
    assert_eq!(config.consumers, before);
    assert_eq!((result.existing_consumers, result.new_keys), (1, 1));
    assert!(result.warnings[0].ends_with("groups and labels: line 1"));
}

#[test]
fn a_second_import_brings_back_no_revoked_key_and_no_consumer_of_one() {
    let mut config = seller();
    // This key was there before the first import that is remembered.
    let earlier = ImportRequest {
        restore: true,
        ..request(json!([{"consumer": "acme", "key": 1}]))
    };
    let secrets = Secrets::single(SECRET);
    let below_level_4 = Plan::new(&config, &secrets, &earlier, &Visibility::ALL, false);
    config = config.with_ops(&below_level_4.ops);
    assert!(config.key_imports.is_empty());

    let mut file = request(json!([
        {"consumer": "acme", "key": 1},
        {"consumer": "B", "key": 2},
        {"consumer": "C", "key": 3},
    ]));
    import(&mut config, &file);
    assert_eq!(plan(&config, &file).ops, []);

    revoke(&mut config, "acme");
    revoke(&mut config, "b");
    config.remove(Kind::Consumer, &name("b"));
    let rotated = Secrets {
        pepper: [2; 32],
        pepper_number: 1,
        old_peppers: vec![SECRET],
        ..Secrets::single(SECRET)
    };
    let second = Plan::new(&config, &rotated, &file, &Visibility::ALL, true);
    assert_eq!(second.ops, []);
    assert_eq!(second.result.revoked_keys, 2);
    assert_eq!(second.result.existing_keys, 1);
    assert!(second.result.warnings[0].ends_with("line 1, 2"));

    file.restore = true;
    let restored = import(&mut config, &file);
    assert_eq!((restored.new_consumers, restored.new_keys), (1, 2));
}

#[test]
fn a_key_that_first_came_with_a_restoring_import_stays_revoked() {
    let mut config = seller();
    let mut file = request(json!([{"consumer": "acme", "key": 1}]));
    file.restore = true;
    import(&mut config, &file);
    revoke(&mut config, "acme");

    file.restore = false;
    let second = import(&mut config, &file);
    assert_eq!((second.new_keys, second.revoked_keys), (0, 1));
}

#[test]
fn concurrent_imports_expect_the_same_record_and_each_record_is_small() {
    let rows = (0..=KeyImport::KEYS_MAX).map(|key| json!({"consumer": "acme", "key": key}));
    let large = plan(&seller(), &request(rows.collect()));
    let small = plan(&seller(), &request(json!([{"consumer": "b", "key": 1}])));
    assert_eq!(large.expect.len(), 2);
    assert_eq!(large.expect[..1], small.expect[..]);

    let config = seller().with_ops(&large.ops);
    let mut records = config.key_imports.values();
    assert!(records.all(|record| record.doc.len() < 48 << 10));
}

#[test]
fn keys_alone_create_no_consumer_and_need_no_new_feature_level() {
    let file = ImportRequest {
        keys_only: true,
        ..request(json!([{"consumer": "acme", "key": 1}, {"consumer": "b", "key": 2}]))
    };
    let secrets = Secrets::single(SECRET);
    let plan = Plan::new(&seller(), &secrets, &file, &Visibility::ALL, false);
    let missing = Violation::new("line 2", "there is no consumer b");
    assert_eq!(plan.errors, [missing]);
    let marks = model::schema::Marks::new(&[]);
    assert_eq!(plan.ops.len(), 1);
    assert!(marks.feature_level(&plan.ops).level < 4);
}

#[test]
fn a_team_imports_only_its_own_names_into_its_own_groups() {
    let file = request(json!([
        {"consumer": "pay.C1", "key": 1, "groups": ["pay.gold"]},
        {"consumer": "acme"},
        {"consumer": "nobody"},
        {"consumer": "pay.c2", "groups": ["paid"]},
    ]));
    let config = seller();
    let team = Visibility::new(Some(name("pay")));
    let plan = Plan::new(&config, &Secrets::single(SECRET), &file, &team, true);
    assert_eq!(plan.errors[0].message, plan.errors[1].message);
    assert_eq!(plan.errors[2].message, "there is no group paid");

    assert_eq!(
        model::check::ownership(&config, &plan.ops, team.owner()),
        []
    );
    assert_eq!(config.team_of_change(&plan.ops), Some(name("pay")));
}

#[test]
fn the_violation_of_a_consumer_gets_its_line() {
    let file = request(json!([{"consumer": "a"}, {"consumer": "a.b"}]));
    let located = plan(&seller(), &file).lines.locate(vec![
        Violation::new("consumers.a.b.labels.x", "is long"),
        Violation::new("consumers.a", "does not fit"),
        Violation::new("keys", "are too many"),
    ]);
    let texts: Vec<String> = located.iter().map(ToString::to_string).collect();
    assert_eq!(
        texts,
        [
            "keys: are too many",
            "line 1: does not fit",
            "line 2: labels.x: is long"
        ]
    );
}

#[test]
fn an_unknown_consumer_and_a_key_of_another_one_have_their_own_codes() {
    let mut config = seller();
    import(&mut config, &request(json!([{"consumer": "b", "key": 1}])));
    for (row, code) in [
        (json!({"consumer": "c", "key": 2}), Some("not_found")),
        (json!({"consumer": "acme", "key": 1}), Some("conflict")),
        (json!({"consumer": "acme", "key": 2, "ttl": "0s"}), None),
    ] {
        let file = ImportRequest {
            keys_only: true,
            ..request(json!([row]))
        };
        let plan = plan(&config, &file);
        assert_eq!((plan.errors.len(), plan.error_code), (1, code));
    }
}

#[test]
fn an_additional_key_of_an_existing_consumer_gets_a_warning() {
    let mut config = seller();
    let first = request(json!([{"consumer": "acme", "key": 1}]));
    assert!(import(&mut config, &first).warnings.is_empty());
    assert!(import(&mut config, &first).warnings.is_empty());

    let rows = json!([{"consumer": "acme", "key": 2}, {"consumer": "b", "key": 3}]);
    let warnings = import(&mut config, &request(rows)).warnings;
    assert!(warnings[0].starts_with("1 existing consumer gets an additional key: acme."));
    assert!(warnings[0].ends_with("`gwctl key list --consumer acme`"));
}
