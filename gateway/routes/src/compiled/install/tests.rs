//! Tests of successive compiled configs: which parts are reused, and which configs are rejected.

use std::ops::Range;

use model::{
    Kind, Revision,
    config::{Secrets, StoredObject},
    files::{Chunk, Digest, FileList, Holder},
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

/// Gives the config a version with one file, but not its chunks, which it returns.
fn add_damaged_version(config: &mut Config, path: &str, text: &str) -> (Digest, Vec<Chunk>) {
    let (digest, chunks) = FileList::chunks_of([(path, text.as_bytes())]).unwrap();
    config.contents.assume_version(&Holder(None), digest);
    (digest, chunks)
}

#[test]
fn the_same_config_gets_the_repaired_versions_of_a_site() {
    let mut config = Config::default();
    let mut damaged = Vec::new();
    for path in ["assets/1.js", "assets/2.js"] {
        let (digest, chunks) = add_damaged_version(&mut config, path, "");
        damaged.push(chunks);
        let spec = serde_json::json!({"digest": digest, "assets": "/assets"});
        let ops = [testkit::put(Kind::Site, "s", &spec)];
        let after = config.with_ops(&ops);
        let mut contents = after.contents.clone();
        contents.follow(&ops, [&config, &after], &Range::default(), Timestamp::now());
        config = after;
        config.contents = contents;
    }
    let mut compiled = CompiledConfig::empty().install_closing(&config).unwrap();
    assert!(compiled.is_closed(Kind::Site, &name("s")));

    for expected in [1, 2] {
        let chunks = damaged.pop().unwrap();
        config.contents.add_in_memory(&Holder(None), chunks);
        compiled = compiled.install(&config).unwrap();
        let site = compiled.site(&name("s")).unwrap();
        assert_eq!(site.files().count(), expected);
    }
}

#[test]
fn the_same_config_reopens_a_policy_whose_schema_is_repaired() {
    let mut config = Config::default();
    let openapi = r#"{"openapi":"3.1.0","info":{"title":"a","version":"1"},
        "paths":{"/a":{"get":{"responses":{"200":{"description":"a"}}}}}}"#;
    let (digest, chunks) = add_damaged_version(&mut config, "openapi.json", openapi);
    let schema = format!(r#"{{"digest":"{digest}"}}"#);
    put(&mut config, Kind::Schema, "s", &schema);
    let policy = r#"{"type":"validate","schema":"s"}"#;
    put(&mut config, Kind::Policy, "p", policy);
    let closed = CompiledConfig::empty().install_closing(&config).unwrap();
    assert!(closed.is_closed(Kind::Policy, &name("p")));

    config.contents.add_in_memory(&Holder(None), chunks);
    assert!(closed.install(&config).unwrap().closed_objects().is_empty());
}

const DENYING: &str = r#"{"type":"ip","deny":[{"list":"drop"}]}"#;

#[test]
fn all_policies_share_the_list_that_a_check_has_read_until_it_is_replaced() {
    let with_list = |mut config: Config, networks: &str| {
        let list = testkit::address_list(&mut config, "drop", serde_json::json!({}), networks);
        config.with_ops(&[list])
    };
    let mut config = with_list(Config::default(), "192.0.2.0/24");
    let rules = r#"{"type":"authorize","deny":[{"addresses":[{"list":"drop"}]}]}"#;
    put(&mut config, Kind::Policy, "a", DENYING);
    put(&mut config, Kind::Policy, "b", rules);
    let list = Arc::downgrade(&config.shared_address_list(&name("drop")).unwrap());

    let mut compiled = CompiledConfig::empty().install(&config).unwrap();
    assert_eq!(list.strong_count(), 2);

    let edited = r#"{"type":"ip","deny":["::1",{"list":"drop"}]}"#;
    put(&mut config, Kind::Policy, "a", edited);
    compiled = compiled.install(&config).unwrap();
    assert_eq!(list.strong_count(), 2);

    compiled = compiled
        .install(&with_list(config, "198.51.100.0/24"))
        .unwrap();
    assert_eq!(list.strong_count(), 0);
    assert!(compiled.closed_objects().is_empty());
}

#[test]
fn a_damaged_list_closes_only_its_policies_until_it_is_repaired() {
    let mut config = Config::default();
    let (digest, chunks) = add_damaged_version(&mut config, "networks.txt", "192.0.2.0/24\n");
    let list = format!(r#"{{"digest":"{digest}"}}"#);
    put(&mut config, Kind::AddressList, "drop", &list);
    put(&mut config, Kind::Policy, "a", DENYING);
    put(
        &mut config,
        Kind::Policy,
        "b",
        r#"{"type":"ip","deny":["::1"]}"#,
    );
    let closed = CompiledConfig::empty().install_closing(&config).unwrap();
    let objects = Vec::from_iter(closed.closed_objects().into_keys());
    assert_eq!(objects, [(Kind::Policy, name("a"))]);

    config.contents.add_in_memory(&Holder(None), chunks);
    assert!(closed.install(&config).unwrap().closed_objects().is_empty());
}

#[test]
fn the_version_of_protections_ignores_callers() {
    let mut config = Config::default();
    let mut compiled = CompiledConfig::empty();
    for (kind, doc, is_new) in [
        (Kind::Route, r#"{"respond":{"status":200}}"#, true),
        (Kind::Consumer, "{}", false),
        (Kind::Policy, r#"{"type":"api-key"}"#, true),
        (
            Kind::Upstream,
            r#"{"targets":[{"address":"10.0.0.1:1"}]}"#,
            true,
        ),
        (Kind::Requirement, r#"{"policies":["a"]}"#, true),
    ] {
        put(&mut config, kind, "a", doc);
        let next = compiled.install(&config).unwrap();
        let has_changed = next.protections_version != compiled.protections_version;
        assert_eq!(has_changed, is_new, "{kind:?}");
        compiled = next;
    }
}

#[test]
fn a_new_stage_reorders_a_policy_that_is_required_for_the_prefix_of_another_team() {
    let limit = |by: &str| {
        format!(r#"{{"type":"rate-limit","by":"{by}","limit":{{"requests":9,"per":"1s"}}}}"#)
    };
    let mut config = Config::default();
    for (kind, object, doc) in [
        (Kind::Team, "shop", r#"{"owns":["a.example"]}"#),
        (Kind::Team, "pay", r#"{"owns":["a.example/pay"]}"#),
        (Kind::Policy, "keys", r#"{"type":"api-key"}"#),
        (
            Kind::Requirement,
            "payments",
            r#"{"for":["a.example/pay"],"policies":["limit"]}"#,
        ),
        // This route gets `/PAY`, which needs the limit.
        (
            Kind::Route,
            "shop.all",
            r#"{"hosts":["a.example"],"policies":["keys"],"respond":{"status":200}}"#,
        ),
    ] {
        put(&mut config, kind, object, doc);
    }

    let mut compiled = CompiledConfig::empty();
    for (by, expected) in [
        ("address", ["limit", "keys"]),
        ("consumer", ["keys", "limit"]),
    ] {
        put(&mut config, Kind::Policy, "limit", &limit(by));
        compiled = compiled.install(&config).unwrap();
        let policies = compiled.routes[&name("shop.all")].policies.iter();
        assert_eq!(Vec::from_iter(policies.map(Name::as_str)), expected);
    }
}
