//! The requests, routes and names that belong to a team.

use super::*;
use crate::controller::KubernetesOrigin;

fn host_prefixes() -> HostPrefixes {
    let team = |name: &str, owns: &str| put(Kind::Team, name, &json!({"owns": [owns]}));
    let config = with_owners().with_ops(&[
        team("whole", "whole.pay.example"),
        team("part", "part.pay.example/a"),
        team("solo", "solo.test/a"),
        team("deep", "*.deep.pay.example"),
    ]);
    HostPrefixes::new(&config.teams)
}

#[test]
fn an_owner_has_a_whole_host_only_if_no_request_is_left_for_another() {
    let host_prefixes = host_prefixes();
    let teams = ["pay", "web", "whole", "part", "solo", "deep"].map(Owner::Team);
    for (host, expected) in [
        ("api.example", None),
        ("part.pay.example", None),
        ("solo.test", None),
        ("a.pay.example", Some(PAY)),
        ("whole.pay.example", Some(Owner::Team("whole"))),
        ("a.deep.pay.example", Some(Owner::Team("deep"))),
        ("free.test", Some(Owner::Platform)),
    ] {
        for owner in teams.into_iter().chain([Owner::Platform]) {
            assert_eq!(
                host_prefixes.has_whole_host(owner, host),
                Some(owner) == expected,
                "{owner} on {host}"
            );
        }
    }
}

#[test]
fn a_wildcard_gets_the_requests_that_more_specific_hosts_leave() {
    let host_prefixes = host_prefixes();
    for (host, path, team) in [
        ("part.pay.example", "/a/b", Some("part")),
        ("part.pay.example", "/ab", Some("pay")),
        ("part.pay.example", "/.well-known/acme-challenge/a", None),
        ("deep.pay.example", "/", Some("pay")),
        ("a.deep.pay.example", "/", Some("deep")),
        ("a.solo.test", "/a", None),
    ] {
        assert_eq!(
            host_prefixes.team_of(host, path).map(Name::as_str),
            team,
            "{host} {path}"
        );
    }
    assert_eq!(host_prefixes.deciding_part("/pay%2Fcards"), "/pay%");
}

#[test]
fn a_route_from_kubernetes_has_the_team_of_its_registry_and_namespace() {
    let config = with_owners();
    for (route, object, team) in [
        ("k8s.prod.a", "pay/a", Some("pay")),
        ("k8s.east.a", "pay/a", None),
        ("k8s.prod.a", "web/pay", None),
        ("old.a", "pay/a", None),
        ("web.a", "pay/a", Some("web")),
    ] {
        let origin = KubernetesOrigin {
            kind: "HTTPRoute".to_owned(),
            name: object.to_owned(),
            created_s: 1,
            rule: 0,
            listeners: Vec::new(),
        };
        let found = config.team_of_route(&Name::new(route).unwrap(), Some(&origin));
        assert_eq!(found.map(Name::as_str), team, "{route} from {object}");
    }
}

#[test]
fn a_team_sees_no_name_that_only_resembles_its_own() {
    let near_misses = ["pay", "pay-a", "payroll.a", "a.pay.a", "k8s.pay.a"];
    let consumers = near_misses.map(|name| put(Kind::Consumer, name, &json!({})));
    let config =
        with_owners()
            .with_ops(&consumers)
            .with_ops(&[put(Kind::Key, "pay.key", &key("web.c"))]);
    let visibility = PAY.visibility();
    for name in near_misses {
        assert!(!visibility.includes(name), "{name}");
        let name = Name::new(name).unwrap();
        assert!(!config.is_visible(&visibility, Kind::Consumer, &name));
    }
    assert!(!config.is_visible_path(&visibility, "unknown.pay.c"));

    for (kind, expected) in [
        (Kind::Consumer, "pay.c"),
        (Kind::Key, "of-pay"),
        (Kind::Team, "pay"),
    ] {
        let names: Vec<Name> = config.visible_names(&visibility, kind).collect();
        assert_eq!(names, [Name::new(expected).unwrap()]);
    }
}

#[test]
fn an_owner_finds_only_its_own_consumers_and_groups_by_name_or_alias() {
    let aliased = json!({"aliases": ["alias"]});
    let config = with_owners().with_ops(&[
        put(Kind::Consumer, "old.x", &aliased),
        put(Kind::Group, "old.x", &aliased),
        put(Kind::Consumer, "pay.x", &json!({})),
        put(Kind::Group, "pay.x", &json!({})),
    ]);
    for (name, holder) in [
        ("old.x", Owner::Platform),
        ("alias", Owner::Platform),
        ("pay.x", PAY),
    ] {
        for owner in [Owner::Platform, PAY, Owner::Team("web")] {
            let found = [
                config.consumer(owner, name).is_some(),
                config.group(owner, name).is_some(),
            ];
            assert_eq!(found, [owner == holder; 2], "{name} for {owner}");
        }
    }
}
