use super::*;
use crate::{Owner, document::Document};

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn put(kind: Kind, object: &str, spec: &Value) -> Op {
    Op::Put {
        kind,
        name: name(object),
        doc: canonical(spec),
    }
}

/// Returns a config in which `acme` is blocked.
fn with_block() -> Config {
    let acme = json!({"aliases": ["id-1", "id-2"], "groups": ["gold", "beta"], "disabled": true});
    Config::default().with_ops(&[
        put(Kind::Group, "gold", &json!({})),
        put(Kind::Group, "beta", &json!({})),
        put(Kind::Consumer, "acme", &acme),
    ])
}

/// The effect of `apply --prune`.
struct Applied {
    config: Config,
    op_count: usize,
    kept: Vec<Name>,
}

impl Applied {
    /// Applies a document with these groups and consumers, in YAML.
    fn new(config: &Config, groups: &str, consumers: &str) -> Self {
        let text = format!("version: 1\ngroups: {{{groups}}}\nconsumers: {{{consumers}}}");
        let document = Document::read(&text).unwrap();
        let mut ops = document.change(config).ops;
        ops.extend(document.prune(config, Owner::Platform, &[]));

        let ended = find_ended(config, &ops);
        let kept = keep(config, &mut ops);
        assert_eq!(ended.as_ref(), kept.first());
        assert_eq!(find_ended(config, &ops), None);
        Self {
            config: config.with_ops(&ops),
            op_count: ops.len(),
            kept,
        }
    }

    fn consumers(&self) -> Value {
        Document::export(&self.config, Owner::Platform)["consumers"].take()
    }

    fn is_blocked(&self, consumer: &str) -> bool {
        is_blocked(&self.config, &name(consumer))
    }
}

const GROUPS: &str = "gold: {}, beta: {}";

#[test]
fn a_document_enables_a_consumer_that_a_document_has_disabled() {
    let disabled = Applied::new(&Config::default(), "", "acme: {disabled: true}");
    assert_eq!(disabled.consumers(), json!({"acme": {"disabled": true}}));
    assert!(!disabled.is_blocked("acme"));

    let again = Applied::new(&disabled.config, "", "acme: {disabled: true}");
    assert_eq!(again.op_count, 0);
    let enabled = Applied::new(&disabled.config, "", "acme: {}");
    assert_eq!(enabled.consumers(), json!({"acme": {}}));
    let pruned = Applied::new(&disabled.config, "", "");
    assert_eq!(pruned.consumers(), Value::Null);
}

#[test]
fn a_block_is_no_drift_but_is_reported() {
    for consumers in [
        "acme: {aliases: [id-1, id-2], groups: [gold, beta]}",
        "acme: {aliases: [id-1, id-2], groups: [gold, beta], disabled: false}",
        "acme: {groups: [gold, beta]}",
        "",
    ] {
        let applied = Applied::new(&with_block(), GROUPS, consumers);
        assert_eq!(applied.op_count, 0, "{consumers}");
        assert_eq!(applied.kept, [name("acme")], "{consumers}");
    }
}

#[test]
fn a_document_takes_no_block_over() {
    let same = "acme: {aliases: [id-1, id-2], groups: [gold, beta], disabled: true}";
    let applied = Applied::new(&with_block(), GROUPS, same);
    assert_eq!(applied.op_count, 0);
    assert!(applied.kept.is_empty());

    let changed = Applied::new(&with_block(), GROUPS, "acme: {disabled: true}");
    assert!(changed.is_blocked("acme"));
}

#[test]
fn a_changed_consumer_keeps_its_block_and_its_aliases() {
    let applied = Applied::new(&with_block(), GROUPS, "acme: {aliases: [id-3]}");
    let acme = json!({"aliases": ["id-3", "id-1", "id-2"], "disabled": true});
    assert_eq!(applied.consumers(), json!({"acme": acme}));
    assert!(applied.is_blocked("acme"));
}

#[test]
fn a_pruned_consumer_stays_without_the_deleted_groups() {
    let applied = Applied::new(&with_block(), "gold: {}", "");
    let acme = json!({"aliases": ["id-1", "id-2"], "groups": ["gold"], "disabled": true});
    assert_eq!(applied.consumers(), json!({"acme": acme}));
    assert!(applied.is_blocked("acme"));
}

#[test]
fn a_renamed_consumer_passes_on_its_block_and_all_aliases() {
    for consumers in [
        "acme-inc: {aliases: [acme]}",
        "acme-inc: {aliases: [acme], disabled: true}",
    ] {
        let applied = Applied::new(&with_block(), "", consumers);
        let heir = json!({"aliases": ["acme", "id-1", "id-2"], "disabled": true});
        assert_eq!(applied.consumers(), json!({"acme-inc": heir}));
        assert!(applied.is_blocked("acme-inc"));
        assert_eq!(Applied::new(&applied.config, "", consumers).op_count, 0);
    }
}

#[test]
fn a_consumer_that_takes_an_alias_is_blocked_too() {
    for consumers in [
        "id-1: {}, b: {aliases: [id-2]}, c: {}",
        "id-1: {}, b: {aliases: [id-2]}, c: {}, acme: {}",
    ] {
        let applied = Applied::new(&with_block(), "", consumers);
        let expected = json!({
            "acme": {"disabled": true},
            "id-1": {"disabled": true},
            "b": {"aliases": ["id-2"], "disabled": true},
            "c": {},
        });
        assert_eq!(applied.consumers(), expected);
        assert!(applied.is_blocked("id-1") && applied.is_blocked("b"));
    }
}

#[test]
fn a_block_does_not_pass_to_another_owner() {
    let platform = json!({"aliases": ["pay.b"], "disabled": true});
    let config = Config::default().with_ops(&[
        put(Kind::Team, "pay", &json!({})),
        put(Kind::Consumer, "pay.a", &json!({"disabled": true})),
        put(Kind::Consumer, "acme", &platform),
    ]);
    for op in [
        put(Kind::Consumer, "pay.b", &json!({})),
        put(Kind::Consumer, "other", &json!({"aliases": ["pay.a"]})),
        put(Kind::Group, "acme", &json!({})),
    ] {
        assert_eq!(find_ended(&config, &[op]), None);
    }

    let own = put(Kind::Consumer, "pay.a", &json!({}));
    assert_eq!(find_ended(&config, &[own]), Some(name("pay.a")));
}

#[test]
fn the_end_of_a_block_is_no_drift() {
    let unblock = put(Kind::Consumer, "acme", &json!({"disabled": false}));
    let config = with_block().with_ops(&[unblock]);
    let applied = Applied::new(&config, GROUPS, "acme: {}");
    assert_eq!(applied.op_count, 0);
    assert!(applied.kept.is_empty());
}
