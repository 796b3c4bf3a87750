//! Tests of successive compiled configs: which parts are reused, and which configs are rejected.

use model::{
    Kind, Revision,
    config::{Secrets, StoredObject},
};

use super::*;

fn put(config: &mut Config, kind: Kind, name: &str, doc: &str) {
    config.revision = config.revision.next();
    let stored = StoredObject::new(kind, Revision(1), config.revision, doc.as_bytes().into());
    config.insert(kind, Name::new(name).unwrap(), stored);
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

#[test]
fn unchanged_objects_are_reused() {
    let mut config = Config::default();
    put(
        &mut config,
        Kind::Upstream,
        "u",
        r#"{"targets":[{"address":"10.0.0.1:1"}]}"#,
    );
    put(
        &mut config,
        Kind::Policy,
        "p",
        r#"{"type":"ip","deny":["10.0.0.0/8"]}"#,
    );
    put(
        &mut config,
        Kind::Route,
        "r",
        r#"{"upstream":"u","policies":["p"]}"#,
    );
    put(
        &mut config,
        Kind::Route,
        "s",
        r#"{"upstream":"u","hosts":["s"]}"#,
    );

    let old = CompiledConfig::empty().install(&config).unwrap();
    put(
        &mut config,
        Kind::Upstream,
        "u",
        r#"{"targets":[{"address":"10.0.0.2:1"}]}"#,
    );
    put(
        &mut config,
        Kind::Policy,
        "p",
        r#"{"type":"ip","deny":["11.0.0.0/8"]}"#,
    );
    put(
        &mut config,
        Kind::Route,
        "s",
        r#"{"upstream":"u","hosts":["t"]}"#,
    );

    let new = old.install(&config).unwrap();
    assert_eq!(new.revision(), config.revision);
    assert!(Arc::ptr_eq(
        &old.routes[&name("r")],
        &new.routes[&name("r")]
    ));
    assert!(!Arc::ptr_eq(
        &old.routes[&name("s")],
        &new.routes[&name("s")]
    ));
    assert_eq!(
        &*new.upstream(&name("u")).unwrap().endpoints.all()[0].label,
        "10.0.0.2:1"
    );

    let policy = |compiled: &CompiledConfig| {
        format!(
            "{:?}",
            compiled
                .policies(&compiled.routes[&name("r")])
                .collect::<Vec<_>>()
        )
    };
    assert_ne!(policy(&old), policy(&new));
}

#[test]
fn an_invalid_config_does_not_change_the_compiled_config() {
    let mut config = Config::default();
    put(
        &mut config,
        Kind::Upstream,
        "u",
        r#"{"targets":[{"address":"10.0.0.1:1"}]}"#,
    );
    put(&mut config, Kind::Route, "r", r#"{"upstream":"u"}"#);

    let compiled = CompiledConfig::empty().install(&config).unwrap();
    let mut dangling = config.clone();
    dangling.remove(Kind::Upstream, &name("u"));
    assert_eq!(
        compiled.install(&dangling).unwrap_err().violations[0].path,
        "routes.r"
    );

    let mut newer = config.clone();
    put(
        &mut newer,
        Kind::Route,
        "n",
        r#"{"upstream":{"by":"magic"}}"#,
    );

    let error = compiled.install(&newer).unwrap_err();
    assert!(
        error
            .to_string()
            .starts_with("can't compile revision 3: routes.n: was written by another version"),
        "{error}"
    );

    let mut unknown = config.clone();
    put(&mut unknown, Kind::Policy, "p", r#"{"type":"nope"}"#);
    assert_eq!(
        compiled.install(&unknown).unwrap_err().violations[0].path,
        "policies.p.type"
    );
    assert_eq!(compiled.routes.len(), 1);
}

#[test]
fn a_policy_with_a_new_type_moves_to_its_new_position() {
    let mut config = Config::default();
    put(&mut config, Kind::Policy, "a", r#"{"type":"api-key"}"#);
    put(
        &mut config,
        Kind::Policy,
        "b",
        r#"{"type":"ip","deny":["::/0"]}"#,
    );
    put(
        &mut config,
        Kind::Route,
        "r",
        r#"{"policies":["a","b"],"respond":{"status":200}}"#,
    );

    let compiled = CompiledConfig::empty().install(&config).unwrap();
    let order = |compiled: &CompiledConfig| {
        compiled.routes[&name("r")]
            .policies
            .iter()
            .map(Name::to_string)
            .collect::<Vec<_>>()
    };
    assert_eq!(order(&compiled), ["b", "a"]);

    put(
        &mut config,
        Kind::Policy,
        "a",
        r#"{"type":"ip","deny":["::/0"]}"#,
    );
    put(&mut config, Kind::Policy, "b", r#"{"type":"api-key"}"#);
    assert_eq!(order(&compiled.install(&config).unwrap()), ["a", "b"]);
}

#[test]
fn only_the_rate_secret_comes_from_the_rate_pepper() {
    let install = |compiled: &CompiledConfig, secrets: Secrets| {
        let mut config = compiled.config.clone();
        config.cluster_secrets = Some(Arc::new(secrets));
        compiled.install(&config).unwrap()
    };
    let first = install(&CompiledConfig::empty(), Secrets::single([1; 32]));
    let pinned = Secrets {
        rate_pepper: [1; 32],
        ..Secrets::single([2; 32])
    };
    let kept = install(&first, pinned);
    let restarted = install(&first, Secrets::single([2; 32]));

    assert_eq!(kept.rate_secret, first.rate_secret);
    assert_ne!(restarted.rate_secret, first.rate_secret);
    assert_eq!(
        kept.compile_context.secret,
        restarted.compile_context.secret
    );

    let digests = |compiled: &CompiledConfig| -> Vec<Vec<u8>> {
        let digest = |pepper: &hmac::Key| hmac::sign(pepper, b"key").as_ref().to_vec();
        compiled.peppers.iter().map(digest).collect()
    };
    assert_eq!(digests(&kept), digests(&restarted));
}
