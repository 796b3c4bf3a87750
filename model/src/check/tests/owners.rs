//! The rules that keep the platform, teams and controllers apart.

mod bounds;
mod requests;

use super::*;
use crate::{
    Owner, Visibility,
    document::Document,
    suggest,
    team::{HostPrefixes, TEAMS_MAX},
};

const PAY: Owner<'_> = Owner::Team("pay");

fn pay() -> Value {
    json!({
        "owns": ["api.example/pay", "*.pay.example"],
        "targets": ["10.2.0.0/16", "*.pay.corp"],
        "namespaces": ["prod/pay"],
        "uses": {"policies": ["p"], "upstreams": ["u"], "groups": ["g"]},
    })
}

fn upstream(address: &str) -> Value {
    json!({"targets": [{"address": address}]})
}

fn key(consumer: &str) -> Value {
    json!({"consumer": consumer, "digest": "0".repeat(64), "hint": "", "issued_at_s": 1})
}

fn route(host: &str, path: &Value) -> Value {
    json!({"hosts": [host], "match": [{"path": path}], "respond": {"status": 200}})
}

fn delete(kind: Kind, name: &str) -> Op {
    Op::Delete {
        kind,
        name: Name::new(name).unwrap(),
    }
}

fn with_owners() -> Config {
    let mut cards = route("api.example", &json!({"prefix": "/pay/cards"}));
    cards["policies"] = json!(["p"]);
    valid_config().with_ops(&[
        put(Kind::Team, "pay", &pay()),
        put(Kind::Team, "web", &json!({"owns": ["api.example"]})),
        put(Kind::Team, "idle", &json!({})),
        put(Kind::Registry, "prod", &json!({"type": "kubernetes"})),
        put(Kind::Upstream, "old.u", &upstream("10.0.0.1:80")),
        put(Kind::Upstream, "pay.u", &upstream("10.2.0.1:80")),
        put(Kind::Upstream, "web.u", &upstream("10.3.0.1:80")),
        put(Kind::Upstream, "k8s.prod.u", &upstream("10.0.0.1:80")),
        put(Kind::Route, "pay.cards", &cards),
        put(Kind::Consumer, "pay.c", &json!({})),
        put(Kind::Consumer, "web.c", &json!({})),
        put(Kind::Key, "of-pay", &key("pay.c")),
        put(Kind::Key, "of-web", &key("web.c")),
    ])
}

/// Returns the paths of the violations of one object, separated by spaces.
fn refused(kind: Kind, name: &str, spec: &Value) -> String {
    let config = with_owners();
    let violations = check(&config, &change(&config, vec![put(kind, name, spec)]));
    let paths: Vec<String> = violations
        .into_iter()
        .map(|violation| violation.path)
        .collect();
    paths.join(" ")
}

fn may_change(author: Owner<'_>, ops: &[Op]) -> bool {
    ownership(&with_owners(), ops, author).is_empty()
}

#[test]
fn only_the_platform_makes_huge_changes() {
    let puts = |count: usize, bytes: usize| -> Vec<Op> {
        let numbered = |number| Op::Put {
            kind: Kind::Consumer,
            name: Name::new(format!("pay.c{number}").as_str()).unwrap(),
            doc: vec![b' '; bytes].into(),
        };
        (0..count).map(numbered).collect()
    };
    let objects_max = crate::check::ownership::TEAM_OBJECTS_MAX;

    assert!(may_change(PAY, &puts(objects_max, 2)));
    assert!(may_change(PAY, &puts(32, 64 << 10)));
    for ops in [puts(objects_max + 1, 2), puts(33, 64 << 10)] {
        assert!(!may_change(PAY, &ops));
        assert!(may_change(Owner::Platform, &ops));
    }
}

#[test]
fn each_author_may_only_change_its_own_names() {
    let controller = Owner::Controller("prod");
    for (name, author, is_allowed) in [
        ("orders", Owner::Platform, true),
        ("k8s-orders", Owner::Platform, true),
        ("pay.a", Owner::Platform, true),
        ("k8s.orders", Owner::Platform, false),
        ("k8s.prod.a", Owner::Platform, false),
        ("k8s.prod.a", controller, true),
        ("k8s.prod2.a", controller, false),
        ("orders", controller, false),
        ("pay.a", controller, false),
        ("pay.a.b", PAY, true),
        ("pay", PAY, false),
        ("payments.a", PAY, false),
        ("web.a", PAY, false),
        ("k8s.pay.a", PAY, false),
        ("old.a", Owner::Team("old"), false),
    ] {
        for op in [
            put(Kind::Route, name, &json!({})),
            delete(Kind::Secret, name),
        ] {
            assert_eq!(may_change(author, &[op]), is_allowed, "{name} by {author}");
        }
    }
}

#[test]
fn a_change_has_one_owner() {
    for names in [["pay.u", "web.u"], ["u", "pay.u"], ["pay.u", "u"]] {
        let ops = names.map(|name| delete(Kind::Upstream, name));
        assert!(!may_change(Owner::Platform, &ops), "{names:?}");
    }
}

#[test]
fn a_key_has_the_owner_of_its_consumer() {
    assert!(may_change(
        PAY,
        &[
            put(Kind::Key, "new", &key("pay.c")),
            delete(Kind::Key, "of-pay")
        ]
    ));
    assert!(!may_change(
        PAY,
        &[put(Kind::Key, "pay.new", &key("web.c"))]
    ));
    assert!(!may_change(PAY, &[put(Kind::Key, "of-web", &key("pay.c"))]));
    assert!(!may_change(PAY, &[delete(Kind::Key, "of-web")]));

    let expired = ["of-pay", "of-web"].map(|id| delete(Kind::Key, id));
    assert!(may_change(Owner::Platform, &expired));
}

#[test]
fn no_object_gets_another_owner() {
    let new_team = |name| put(Kind::Team, name, &json!({}));
    let first_object = put(Kind::Consumer, "new.c", &json!({}));
    assert!(may_change(
        Owner::Platform,
        &[new_team("new"), delete(Kind::Team, "idle")]
    ));
    assert!(!may_change(Owner::Platform, &[new_team("old")]));
    assert!(!may_change(
        Owner::Platform,
        &[new_team("new"), first_object]
    ));
    assert!(!may_change(Owner::Platform, &[delete(Kind::Team, "pay")]));
}

#[test]
fn an_object_names_only_objects_of_its_owner_and_those_in_uses() {
    for (route, upstream, is_allowed) in [
        ("pay.b", "pay.u", true),
        ("pay.b", "u", true),
        ("pay.b", "old.u", false),
        ("pay.b", "web.u", false),
        ("pay.b", "k8s.prod.u", false),
        ("b", "pay.u", false),
        ("b", "k8s.prod.u", false),
        ("k8s.prod.b", "k8s.prod.u", true),
        ("k8s.east.b", "k8s.prod.u", false),
        ("k8s.prod.b", "u", false),
        ("k8s.prod.b", "pay.u", false),
    ] {
        let paths = refused(Kind::Route, route, &json!({"upstream": upstream}));
        assert_eq!(
            paths.is_empty(),
            is_allowed,
            "{route} with {upstream}: {paths}"
        );
    }
}

#[test]
fn a_team_has_only_some_kinds_and_fields() {
    for (kind, spec, path) in [
        (
            Kind::Consumer,
            json!({"groups": ["g"]}),
            "consumers.pay.x.groups[0]",
        ),
        (
            Kind::Consumer,
            json!({"aliases": ["a"]}),
            "consumers.pay.x.aliases",
        ),
        (
            Kind::Group,
            json!({"policies": {"p": {}}}),
            "groups.pay.x.policies.p",
        ),
        (
            Kind::Group,
            json!({"aliases": ["a"]}),
            "groups.pay.x.aliases",
        ),
        (Kind::Policy, json!({"type": "jwt"}), "policies.pay.x.type"),
        (
            Kind::Policy,
            json!({"type": "t", "secret": "s"}),
            "policies.pay.x.secret",
        ),
        (
            Kind::Requirement,
            json!({"policies": ["p"]}),
            "requirements.pay.x",
        ),
        (
            Kind::TcpRoute,
            json!({"upstream": "pay.u"}),
            "tcp_routes.pay.x",
        ),
    ] {
        assert_eq!(refused(kind, "pay.x", &spec), path);
    }
}

#[test]
fn a_team_sets_timeouts_only_for_its_own_upstreams() {
    for (upstream, paths) in [("pay.u", ""), ("u", "routes.pay.x.timeout")] {
        let route = json!({"upstream": upstream, "timeout": {"attempt": "1ms"}});
        assert_eq!(refused(Kind::Route, "pay.x", &route), paths);
    }
}

#[test]
fn the_targets_of_a_team_lie_within_its_bounds() {
    for (target, is_allowed) in [
        (json!({"address": "10.2.9.9:80"}), true),
        (json!({"address": "Cards.Pay.Corp.:80"}), true),
        (json!({"address": "_http._tcp.pay.corp"}), true),
        (json!({"registered": ["10.2.0.0/16"]}), true),
        (json!({"registry": "prod", "service": "pay/cards"}), true),
        (json!({"address": "10.3.0.1:80"}), false),
        (json!({"address": "[::ffff:10.3.0.1]:80"}), false),
        (json!({"address": "2130706433:80"}), false),
        (json!({"address": "evilpay.corp:80"}), false),
        (json!({"address": "_http._tcp.web.corp"}), false),
        (json!({"registered": ["10.2.0.0/15"]}), false),
        (json!({"registry": "prod", "service": "web/shop"}), false),
        (json!({"registry": "prod", "service": "pay"}), false),
    ] {
        let paths = refused(Kind::Upstream, "pay.x", &json!({"targets": [target]}));
        assert_eq!(paths.is_empty(), is_allowed, "{target}: {paths}");
    }
}

#[test]
fn a_match_must_be_able_to_get_a_request_of_the_team() {
    for (name, host, path, is_allowed) in [
        ("pay.x", "api.example", json!({"prefix": "/"}), true),
        ("pay.x", "*.example", json!({"exact": "/pay"}), true),
        ("pay.x", "a.b.pay.example", json!({"prefix": "/a"}), true),
        (
            "web.x",
            "api.example",
            json!({"template": "/{x}/cards"}),
            true,
        ),
        ("web.x", "api.example", json!({"prefix": "/payments"}), true),
        (
            "pay.x",
            "api.example",
            json!({"prefix": "/payments"}),
            false,
        ),
        ("pay.x", "api.example", json!({"prefix": "/PAY"}), false),
        ("pay.x", "api.example", json!({"exact": "/"}), false),
        ("pay.x", "pay.example", json!({"prefix": "/"}), false),
        (
            "web.x",
            "api.example",
            json!({"prefix": "/pay/cards"}),
            false,
        ),
        ("idle.x", "api.example", json!({"prefix": "/"}), false),
        // Equal routes of two owners allow a handover.
        ("x", "api.example", json!({"prefix": "/pay/cards"}), true),
        (
            "pay.x",
            "api.example",
            json!({"prefix": "/pay/cards"}),
            false,
        ),
    ] {
        let paths = refused(Kind::Route, name, &route(host, &path));
        assert_eq!(
            paths.is_empty(),
            is_allowed,
            "{name} {host} {path}: {paths}"
        );
    }
}

#[test]
fn a_change_of_a_team_must_keep_all_objects_within_their_bounds() {
    for (field, path) in [
        ("owns", "routes.pay.cards.hosts[0]"),
        ("targets", "upstreams.pay.u.targets[0].address"),
        ("uses", "routes.pay.cards.policies[0]"),
    ] {
        let mut narrower = pay();
        narrower.as_object_mut().unwrap().remove(field);
        assert_eq!(refused(Kind::Team, "pay", &narrower), path);
    }

    let taker = json!({"owns": ["api.example/pay/cards"]});
    assert_eq!(
        refused(Kind::Team, "new", &taker),
        "routes.pay.cards.match[0].path"
    );
}

#[test]
fn an_invalid_team_is_refused() {
    for name in ["k8s", "a.b", &"a".repeat(64)] {
        assert_eq!(
            refused(Kind::Team, name, &json!({})),
            format!("teams.{name}")
        );
    }
    for (spec, field) in [
        (json!({"owns": ["/a"]}), "owns[0]"),
        (json!({"owns": ["api.example/pay/"]}), "owns[0]"),
        (json!({"targets": ["10.2.0"]}), "targets[0]"),
        (json!({"targets": ["a.corp:80"]}), "targets[0]"),
        (json!({"namespaces": ["pay"]}), "namespaces[0]"),
        (json!({"namespaces": ["prod/pay"]}), "namespaces[0]"),
        (
            json!({"uses": {"upstreams": ["pay.u"]}}),
            "uses.upstreams[0]",
        ),
    ] {
        for name in ["a", "z"] {
            assert_eq!(
                refused(Kind::Team, name, &spec),
                format!("teams.{name}.{field}")
            );
        }
    }
}

#[test]
fn the_number_of_teams_is_limited() {
    let teams = (0..=TEAMS_MAX).map(|number| put(Kind::Team, &format!("t{number}"), &json!({})));
    assert_eq!(violation_paths(teams.collect()), ["teams"]);
}

#[test]
fn a_request_belongs_to_the_most_specific_host_and_then_path() {
    let wide = put(
        Kind::Team,
        "wide",
        &json!({"owns": ["*.example/pay/cards"]}),
    );
    let host_prefixes = HostPrefixes::new(&with_owners().with_ops(&[wide]).teams);
    for (host, path, team) in [
        ("api.example", "/pay", Some("pay")),
        ("api.example", "/pay/cards/7", Some("pay")),
        ("api.example", "/payments", Some("web")),
        ("api.example", "/paü", Some("web")),
        ("api.example", "*", Some("web")),
        ("a.b.pay.example", "/pay/cards", Some("pay")),
        ("pay.example", "/pay/cards", Some("wide")),
        ("pay.example", "/pay", None),
        ("api.example", "/.well-known/acme-challenge/a", None),
        (
            "a.pay.example",
            "/.well-known/acme-challenge/a",
            Some("pay"),
        ),
        (".pay.example", "/", None),
    ] {
        assert_eq!(
            host_prefixes.team_of(host, path).map(Name::as_str),
            team,
            "{host} {path}"
        );
    }
}

#[test]
fn export_and_prune_concern_one_owner() {
    let config = with_owners();
    for (owner, upstreams) in [(Owner::Platform, &["old.u", "u"][..]), (PAY, &["pay.u"])] {
        let exported = Document::export(&config, owner);
        assert!(
            exported["upstreams"]
                .as_object()
                .unwrap()
                .keys()
                .eq(upstreams)
        );
        let document = Document::read(&exported.to_string()).unwrap();
        assert_eq!(document.prune(&config, owner, &[]), []);
        assert_eq!(foreign_objects(&config, &document, owner), []);

        let foreign = foreign_objects(&config, &document, Owner::Team("web"));
        assert_eq!(foreign.len(), document.objects.len());
    }

    let deletions = Document::default().prune(&config, PAY, &[Kind::Consumer]);
    assert_eq!(
        deletions,
        [
            delete(Kind::Route, "pay.cards"),
            delete(Kind::Upstream, "pay.u")
        ]
    );
}

#[test]
fn a_team_is_only_suggested_its_own_names() {
    let config = with_owners();
    let typo = Name::new("web.v").unwrap();
    let suggest = |visibility| suggest::unknown_object(&config, &visibility, Kind::Upstream, &typo);
    assert!(suggest(Visibility::ALL).contains("web.u"));
    assert!(!suggest(PAY.visibility()).contains("web.u"));
}

#[test]
fn names_of_teams_do_not_conflict_with_aliases() {
    let aliased = json!({"aliases": ["pay.c", "pay.new"]});
    assert_eq!(refused(Kind::Consumer, "aliased", &aliased), "");

    let config = with_owners().with_ops(&[put(Kind::Consumer, "aliased", &aliased)]);
    let ops = vec![put(Kind::Consumer, "pay.new", &json!({}))];
    assert!(check(&config, &change(&config, ops)).is_empty());
}

#[test]
fn an_outdated_config_does_not_take_the_consumers_of_a_new_team_for_the_platforms() {
    let merged = valid_config().with_callers_of(&with_owners());
    assert!(merged.consumer(Owner::Platform, "c").is_some());
    assert!(merged.consumer(Owner::Platform, "pay.c").is_none());
}

#[test]
fn each_owner_may_have_the_maximum_number_of_objects() {
    let spec = json!({"value": "x"});
    let ops: Vec<Op> = (0..crate::named_secret::SECRETS_MAX)
        .map(|number| put(Kind::Secret, &format!("web.s{number}"), &spec))
        .collect();
    let full = with_owners().with_ops(&ops);

    for (name, is_refused) in [("s", false), ("pay.s", false), ("web.s", true)] {
        let one_more = change(&full, vec![put(Kind::Secret, name, &spec)]);
        let violations = check(&full, &one_more);
        assert_eq!(violations.len(), usize::from(is_refused), "{violations:?}");
    }
}
