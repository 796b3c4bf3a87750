//! Which requests share a counter.

use model::config::Secrets;
use serde_json::{Value, json};

use super::{support::*, *};

/// True if the second request is refused while the first one is open.
fn share_a_counter(
    node: &mut Node,
    policies: [&CompiledPolicy; 2],
    requests: [&'static str; 2],
) -> bool {
    node.clear();
    let first = node.send(policies[0], requests[0]);
    assert_eq!(first.code(), None, "{requests:?}");

    let code = node.send(policies[1], requests[1]).code();
    assert!(matches!(code, None | Some(Code::Exhausted)), "{code:?}");
    code.is_some()
}

/// Checks a rate limit with this `by`. Each row has two requests, and whether they share a counter.
fn assert_sharing(by: &Value, rows: &[(&'static str, &'static str, bool)]) {
    let mut node = Node::new();
    let policy = build(&rate_limit(&json!({"by": by})));
    for &(first, second, is_shared) in rows {
        assert_eq!(
            share_a_counter(&mut node, [&*policy; 2], [first, second]),
            is_shared,
            "{by}: {first} and {second}"
        );
    }
}

#[test]
fn only_the_named_property_selects_the_counter() {
    const REQUEST: &str = "consumer=a;key=a;group=a;route=a;x-team=a;address=10.0.0.1";
    let neighbours = [
        (
            json!("consumer"),
            "consumer=b;key=a;group=a;route=a;x-team=a;address=10.0.0.1",
        ),
        (
            json!("key"),
            "consumer=a;key=b;group=a;route=a;x-team=a;address=10.0.0.1",
        ),
        (
            json!("group"),
            "consumer=a;key=a;group=b;route=a;x-team=a;address=10.0.0.1",
        ),
        (
            json!("route"),
            "consumer=a;key=a;group=a;route=b;x-team=a;address=10.0.0.1",
        ),
        (
            json!({"header": "x-team"}),
            "consumer=a;key=a;group=a;route=a;x-team=b;address=10.0.0.1",
        ),
        (
            json!("address"),
            "consumer=a;key=a;group=a;route=a;x-team=a;address=10.0.0.0",
        ),
    ];
    for (by, _) in &neighbours {
        let rows = neighbours
            .each_ref()
            .map(|(changed, neighbour)| (REQUEST, *neighbour, changed != by));
        assert_sharing(by, &rows);
    }

    assert_sharing(
        &json!("group"),
        &[
            ("group=a;group=b", "group=a;group=c", true),
            ("group=a;group=c", "group=b;group=c", false),
        ],
    );
}

#[test]
fn only_the_objects_of_a_new_team_get_new_counters_in_a_policy_of_the_platform() {
    let key_of = |by: &str, request: &'static str, start_s: Option<u64>| {
        let mut with_team = config(&[(Kind::Team, "pay", "{}")]);
        with_team.cluster_secrets = Some(Arc::new(Secrets::single([1; 32])));
        let starts_s = start_s.map(|start_s| (name("pay"), start_s));
        with_team.team_starts_s = Arc::new(starts_s.into_iter().collect());

        let mut node = Node::new();
        node.compiled = KIT.compiled_config().install(&with_team).unwrap();
        let _open = node.send(&build(&quota(&json!({"by": by}))), request);
        node.keys()[0].0.key
    };

    for (by, request, is_kept) in [
        ("consumer", "consumer=pay.acme", false),
        ("group", "group=pay.gold", false),
        ("route", "route=pay.all", false),
        ("consumer", "consumer=web.acme;route=pay.all", true),
        ("route", "consumer=pay.acme;route=pay", true),
    ] {
        let current = key_of(by, request, Some(2));
        for earlier_start_s in [None, Some(1)] {
            let earlier = key_of(by, request, earlier_start_s);
            assert_eq!(earlier == current, is_kept, "{request}");
        }
    }
}

#[test]
fn requests_without_the_property_are_counted_by_their_address() {
    for by in [
        json!("address"),
        json!({"network": {}}),
        json!("consumer"),
        json!("group"),
        json!("key"),
        json!({"header": "x-team"}),
        json!({"expression": "request.headers['x-team']"}),
    ] {
        assert_sharing(
            &by,
            &[
                ("address=10.0.0.1", "address=10.0.0.1", true),
                ("address=10.0.0.1", "address=10.0.0.0", false),
                ("address=2001:db8::", "address=2001:db8:0:0:8000::", true),
                ("address=2001:db8::", "address=2001:db8:0:1::", false),
            ],
        );
    }
}

#[test]
fn a_network_ends_exactly_at_its_prefix_length() {
    assert_sharing(
        &json!({"network": {"v4": 24, "v6": 48}}),
        &[
            ("address=10.0.0.0", "address=10.0.0.255", true),
            ("address=10.0.0.0", "address=10.0.1.0", false),
            ("address=2001:db8::", "address=2001:db8:0:ffff::", true),
            ("address=2001:db8::", "address=2001:db8:1::", false),
        ],
    );
    assert_sharing(
        &json!({"network": {"v4": 0, "v6": 0}}),
        &[
            ("address=10.0.0.0", "address=203.0.113.7", true),
            ("address=2001:db8::", "address=fd00::1", true),
            ("address=10.0.0.0", "address=2001:db8::", false),
        ],
    );
    assert_sharing(
        &json!({"network": {"v6": 128}}),
        &[("address=2001:db8::", "address=2001:db8::1", false)],
    );
}

#[test]
fn each_part_of_a_list_counts_at_its_own_position() {
    assert_sharing(
        &json!([{"header": "x-a"}, {"header": "x-b"}]),
        &[
            ("x-a=1;x-b=2", "x-b=2;x-a=1", true),
            ("x-a=1;x-b=2", "x-a=3;x-b=2", false),
            ("x-a=1;x-b=2", "x-a=1;x-b=3", false),
            ("x-a=1;x-b=2", "x-a=2;x-b=1", false),
            ("x-a=1;x-b=23", "x-a=12;x-b=3", false),
            ("x-a=1", "x-b=1", false),
        ],
    );
}

#[test]
fn a_list_cannot_have_the_same_expression_twice() {
    let by = json!({"expression": "request.path"});
    let spec = rate_limit(&json!({"by": [by, by]}));
    assert_eq!(
        errors(&spec.to_string()),
        ["policies.p.by: has the same property twice"]
    );
}

#[test]
fn a_hidden_credential_selects_the_counter_whatever_its_scheme() {
    assert_sharing(
        &json!({"header": "authorization"}),
        &[
            ("hidden=Bearer a", "hidden=Bearer b", false),
            ("hidden=Bearer a", "hidden=bearer  a;address=10.0.0.1", true),
        ],
    );
}

#[test]
fn each_type_counts_by_the_body_and_refuses_an_ambiguous_key() {
    let mut node = Node::new();
    let by = json!([
        {"header": "x-a"},
        {"expression": "request.headers['x-b']"},
        {"expression": "body.tool"},
    ]);
    for spec in each_type(&json!({"by": by})) {
        let policy = build(&spec);
        for (second, is_shared) in [(r#"body={"tool":1}"#, true), (r#"body={"tool":2}"#, false)] {
            let requests = [r#"body={"tool":1}"#, second];
            let found = share_a_counter(&mut node, [&*policy; 2], requests);
            assert_eq!(found, is_shared, "{spec}: {second}");
        }

        node.clear();
        for request in [
            "x-a=1;x-a=2",
            "x-a=1;x_a=2",
            "x-b=1;x-b=2",
            r#"body={"tool":1,"tool":2}"#,
            "body=no JSON",
        ] {
            let code = node.send(&policy, request).code();
            assert_eq!(code, Some(Code::Invalid), "{spec}: {request}");
        }
    }
}

#[test]
fn policies_share_no_counter() {
    let mut node = Node::new();
    for spec in each_type(&json!({})) {
        for (other, is_shared) in [("p", true), ("q", false)] {
            let policy = build(&spec);
            let other = build_as(other, None, &spec);
            let found = share_a_counter(&mut node, [&*policy, &*other], ["", ""]);
            assert_eq!(found, is_shared, "{spec}");
        }
    }
}

#[test]
fn a_caller_keeps_only_its_own_counters_in_another_group() {
    const REQUEST: &str = "consumer=acme;key=k";
    let mut node = Node::new();
    for (by, is_shared) in [
        (json!("consumer"), true),
        (json!(["route", "key"]), true),
        (json!("route"), false),
    ] {
        for spec in each_type(&json!({"by": by})) {
            let gold = build_as("p", Some("gold"), &spec);
            for group in [None, Some("silver")] {
                let other = build_as("p", group, &spec);
                let found = share_a_counter(&mut node, [&*gold, &*other], [REQUEST; 2]);
                assert_eq!(found, is_shared, "{spec} in {group:?}");
            }
        }
    }
}

/// Nodes of different versions count together, and stored quotas outlive upgrades.
#[test]
fn the_key_of_a_request_never_changes() {
    let mut with_secrets = config(&[]);
    with_secrets.cluster_secrets = Some(Arc::new(Secrets::single([1; 32])));
    let mut node = Node::new();
    node.compiled = KIT.compiled_config().install(&with_secrets).unwrap();
    let mut key_of = |policy: &CompiledPolicy, request: &'static str| {
        node.clear();
        let _open = node.send(policy, request);
        node.keys()[0].0.key.get()
    };

    let by = |by: Value| quota(&json!({"by": by}));
    let limit = |limit: Value| quota(&json!({"limit": limit}));
    let berlin = json!({"requests": 1, "per": "month", "time_zone": "Europe/Berlin"});
    let token_rate = rate_limit(&json!({"limit": {"tokens": 9, "per": "1m"}}));
    let of_request = json!([{"header": "x-team"}, {"expression": "request.method"}]);
    for (spec, request, key) in [
        (quota(&json!({})), "", 0xecc1_c57e_a78e_23e1_u64),
        (
            by(json!(["consumer", "group", "key", "route"])),
            "consumer=acme;group=gold;key=k1",
            0xd53b_4c57_3f95_c0de,
        ),
        (by(of_request), "x-team=red", 0xd636_27d0_12ee_1074),
        (
            by(json!("address")),
            "address=192.0.2.1",
            0x039d_4f07_ac43_8ee2,
        ),
        (
            by(json!(["address", {"network": {"v6": 128}}])),
            "address=2001:db8::1",
            0x6b92_7bc4_099c_671a,
        ),
        (
            limit(json!({"requests": 9, "per": "week"})),
            "",
            0xe7af_dbd9_2945_fed7,
        ),
        (limit(berlin), "", 0xda73_4459_46bf_338a),
        (
            limit(json!({"tokens": 9, "per": "day"})),
            "body={}",
            0xb665_f275_0344_6335,
        ),
        (rate_limit(&json!({})), "", 0xc84c_437c_9689_063e),
        (token_rate, "body={}", 0xe3f5_004f_09c4_f52c),
        (concurrency(&json!({})), "", 0xab47_90ec_3345_d0f6),
    ] {
        assert_eq!(key_of(&build(&spec), request), key, "{spec}");
    }

    let variant = build_as("p", Some("gold"), &quota(&json!({})));
    assert_eq!(key_of(&variant, ""), 0x594f_c947_bc41_b6ad);
}

#[test]
fn each_type_names_its_keys() {
    let mut node = Node::new();
    for spec in each_type(&json!({"by": ["consumer", "group", "key", "route", "address"]})) {
        node.clear();
        let _open = node.send(
            &build(&spec),
            "consumer=a;group=b;key=c;address=2001:db8::1",
        );
        let named = node.keys().remove(0).1.unwrap();
        assert_eq!(named.limit.policy, "p");
        assert_eq!(
            &*named.by,
            "consumer a, group b, key c, route all, network 2001:db8::/64"
        );
    }
}

#[test]
fn a_name_hides_the_value_of_an_expression_that_reads_a_credential() {
    let mut node = Node::new();
    for (expression, request, shown) in [
        (
            "request.headers['authorization']",
            "authorization=a",
            "(hidden)",
        ),
        ("request.cookies.id", "cookie=id=a", "(hidden)"),
        ("request.headers['x-team']", "x-team=a", "a"),
        ("caller.key", "key=a", "a"),
    ] {
        node.clear();
        node.send(
            &build(&quota(&json!({"by": {"expression": expression}}))),
            request,
        );
        let named = node.keys().remove(0).1.unwrap();
        assert_eq!(&*named.by, format!("{expression} {shown}"));
    }
}

#[test]
fn a_name_shows_no_part_of_a_hidden_credential() {
    let mut node = Node::new();
    for (by, subject) in [
        (json!({"header": "x-a"}), "x-a"),
        (
            json!({"expression": "request.headers['x-a']"}),
            "request.headers['x-a']",
        ),
    ] {
        let policy = build(&rate_limit(&json!({"by": by})));
        for (request, shown) in [
            ("hidden=s3cret;x-a=a@b.c", "a@b.c"),
            ("hidden=s3cret;x-a=", ""),
            ("hidden=s3cret;x-a=my-s3cret", "(hidden)"),
            ("hidden=Bearer s3cret;x-a=s3c", "(hidden)"),
        ] {
            node.clear();
            node.send(&policy, request);
            let named = node.keys().remove(0).1.unwrap();
            assert_eq!(&*named.by, format!("{subject} {shown}"));
        }
    }
}

#[test]
fn by_all_continues_the_counts_of_a_stored_limit_without_by() {
    let mut node = Node::new();
    for mut spec in each_type(&json!({"by": "all"})) {
        let explicit = build(&spec);
        spec.as_object_mut().unwrap().remove("by");
        let stored = build(&spec);
        let is_shared = share_a_counter(&mut node, [&stored, &explicit], ["x-a=1", "x-a=2"]);
        assert!(is_shared, "{spec}");
    }
}

#[test]
fn all_is_not_combined_with_other_properties() {
    for (by, is_valid) in [(json!(["all"]), true), (json!(["all", "route"]), false)] {
        let spec = rate_limit(&json!({"by": by})).to_string();
        assert_eq!(KIT.policy(&spec).is_ok(), is_valid, "{spec}");
    }
}
