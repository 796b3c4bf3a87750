use super::*;

fn check(config: &Config, change: &Change) -> Vec<Violation> {
    super::check(&policies_standard::standard(), config, change)
}

fn put(kind: Kind, name: &str, doc: &str) -> Op {
    Op::Put {
        kind,
        name: Name::new(name).unwrap(),
        doc: doc.as_bytes().into(),
    }
}

#[test]
fn an_error_of_a_set_is_reported_once_and_a_rule_set_needs_a_rule() {
    let waf = r#"{"type":"waf","shadow":false,"rules":"s"}"#;
    let validate = r#"{"type":"validate","schema":"s"}"#;
    for (kind, policy, file, text, expected) in [
        (Kind::RuleSet, waf, "a.conf", "SecRule ARGS a id:1", 0),
        (Kind::RuleSet, waf, "a.conf", "SecRule ARGS a", 1),
        (Kind::RuleSet, waf, "a.conf", "# SecRule ARGS a id:1", 1),
        (Kind::Schema, validate, "A.YAML", "a: [", 1),
    ] {
        let set = model::PolicyFiles::pack(&[(file.to_owned(), text.to_owned())].into()).unwrap();
        let config = Config::default().with_ops(&[put(Kind::Policy, "p", policy)]);
        let change = Change {
            base: config.revision,
            ops: vec![put(kind, "s", &serde_json::to_string(&set).unwrap())],
        };

        let violations = check(&config, &change);
        assert_eq!(violations.len(), expected, "{violations:?}");
        let path = format!("{}.s", kind.plural());
        assert!(violations.iter().all(|violation| violation.path == path));
    }
}

#[test]
fn all_violations_are_reported_with_their_paths() {
    let ops = vec![
        put(Kind::Upstream, "u", r#"{"targets":[{"address":"nope"}]}"#),
        put(
            Kind::Policy,
            "keys",
            r#"{"type":"api-key","allow":"all","in":{"header":"a b"}}"#,
        ),
        put(Kind::Policy, "limit", r#"{"type":"nope"}"#),
        put(Kind::Policy, "more", r#"{"type":"api-key","inn":1}"#),
        put(Kind::Policy, "good", r#"{"type":"api-key","allow":"all"}"#),
        put(
            Kind::Group,
            "gold",
            r#"{"policies":{"good":{"hide":false}}}"#,
        ),
        put(
            Kind::Route,
            "r",
            r#"{"match":[{"path":{"regex":"("}}],"upstream":"u"}"#,
        ),
    ];
    let violations = check(
        &Config::default(),
        &Change {
            base: Default::default(),
            ops,
        },
    );
    let paths: Vec<&str> = violations
        .iter()
        .map(|violation| &*violation.path)
        .collect();
    assert_eq!(
        paths,
        [
            "groups.gold.policies.good.hide",
            "policies.keys.in.header",
            "policies.limit.type",
            "policies.more.inn",
            "routes.r.match[0].path.regex",
            "upstreams.u.targets[0].address"
        ]
    );
}

#[test]
fn an_error_in_a_stored_policy_does_not_block_an_addition_to_its_deny_list() {
    for (allow, deny, is_accepted) in [
        ("[]", r#"["10.0.0.1","10.0.0.2"]"#, true),
        ("[]", r#"["10.0.0.2"]"#, false),
        (r#"["10.0.0.0/8"]"#, r#"["10.0.0.1","0.0.0.0/0"]"#, false),
    ] {
        let policy = |deny: &str| {
            put(
                Kind::Policy,
                "p",
                &format!(r#"{{"type":"ip","allow":{allow},"deny":{deny}}}"#),
            )
        };
        let config = Config::default().with_ops(&[policy(r#"["10.0.0.1"]"#)]);
        let violations = check(
            &config,
            &Change {
                base: config.revision,
                ops: vec![policy(deny)],
            },
        );
        assert_eq!(violations.is_empty(), is_accepted, "{deny}: {violations:?}");
    }
}

#[test]
fn steps_can_only_have_some_types_of_policies() {
    let route = r#"{"compose":{"steps":{"a":{"upstream":"u","policies":["p"]}}}}"#;
    let ops = [
        put(
            Kind::Upstream,
            "u",
            r#"{"targets":[{"address":"10.0.0.1:80"}]}"#,
        ),
        put(
            Kind::Policy,
            "p",
            r#"{"type":"transform","request":{"edit":{"remove":["a"]}}}"#,
        ),
        put(Kind::Route, "r", route),
    ];
    let mut config = Config::default();
    assert_eq!(
        check(
            &config,
            &Change {
                base: Default::default(),
                ops: ops.to_vec()
            }
        ),
        []
    );

    config.apply(&Change {
        base: config.revision,
        ops: ops.to_vec(),
    });

    let retyped = put(Kind::Policy, "p", r#"{"type":"api-key"}"#);
    let violations = check(
        &config,
        &Change {
            base: Default::default(),
            ops: vec![retyped],
        },
    );
    assert_eq!(violations.len(), 1, "{violations:?}");
    assert_eq!(violations[0].path, "routes.r.compose.steps.a.policies[0]");
    assert!(
        violations[0]
            .message
            .contains("p has the type api-key, but steps can only have cache")
    );
}

/// Every config that passes the checks must be installable: nodes keep the previous one
/// otherwise.
#[test]
fn a_policy_is_refused_if_its_users_can_not_be_compiled() {
    let mut config = Config::default();
    let ops = vec![
        put(Kind::Policy, "p", r#"{"type":"compress"}"#),
        put(
            Kind::Route,
            "r",
            r#"{"policies":["p"],"respond":{"status":200}}"#,
        ),
    ];
    config.apply(&Change {
        base: config.revision,
        ops,
    });

    let issuer = r#"{"type":"token-issuer","host":"a.example","audience":["a"]}"#;
    let resource = |url: &str| {
        let keys = r#"{"set":{"keys":[{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}}"#;
        format!(
            r#"{{"type":"jwt","issuer":"i","audience":["a"],"keys":{keys},"resource":"{url}"}}"#
        )
    };
    for (name, policy, path) in [
        ("p", issuer.to_owned(), "routes.r.policies[0]"),
        ("q", resource("https://a.example/a%2Fb"), "policies.q"),
        ("q", resource("https://a.example/a;b/..;/"), "policies.q"),
        ("q", resource("https://a.example/a"), ""),
    ] {
        let op = put(Kind::Policy, name, &policy);
        let violations = check(
            &config,
            &Change {
                base: Default::default(),
                ops: vec![op.clone()],
            },
        );
        let paths: Vec<&str> = violations
            .iter()
            .map(|violation| &*violation.path)
            .collect();
        assert_eq!(
            paths,
            path.split_terminator(' ').collect::<Vec<_>>(),
            "{policy}"
        );

        let mut after = config.clone();
        after.apply(&Change {
            base: after.revision,
            ops: vec![op],
        });
        let is_installed = gateway_routes::CompiledConfig::new(policies_standard::standard())
            .install(&after)
            .is_ok();
        assert_eq!(is_installed, violations.is_empty(), "{policy}");
    }
}

#[test]
fn a_secret_can_only_change_to_a_value_that_its_users_can_send_and_can_not_be_deleted() {
    let set = r#""request":{"headers":{"set":{"k":{"secret":"s"}}}}"#;
    let headers = r#""headers":{"k":{"secret":"s"}}"#;
    let targets = r#""targets":[{"address":"10.0.0.1:80"}]"#;
    for (kind, fields, path) in [
        (
            Kind::Sink,
            format!(r#""type":"otlp","upstream":"u","audit":true,{headers}"#),
            "headers",
        ),
        (Kind::Upstream, format!("{targets},{headers}"), "headers"),
        (
            Kind::Policy,
            format!(r#""type":"transform",{set}"#),
            "request.headers.set",
        ),
        (
            Kind::Policy,
            format!(r#""type":"soap",{set}"#),
            "request.headers.set",
        ),
        (
            Kind::Route,
            format!(r#""upstream":"u",{set}"#),
            "request.headers.set",
        ),
        (
            Kind::Route,
            format!(r#""upstreams":[{{"upstream":"u",{set}}}]"#),
            "upstreams[0].request.headers.set",
        ),
        (
            Kind::Route,
            format!(r#""upstream":"u","mirror":[{{"upstream":"u",{set}}}]"#),
            "mirror[0].request.headers.set",
        ),
        (
            Kind::Route,
            format!(r#""compose":{{"steps":{{"a":{{"upstream":"u",{headers}}}}}}}"#),
            "compose.steps.a.headers",
        ),
    ] {
        let ops = vec![
            put(Kind::Secret, "s", r#"{"value":"a"}"#),
            put(Kind::Upstream, "u", &format!("{{{targets}}}")),
            put(kind, "x", &format!("{{{fields}}}")),
        ];
        let mut config = Config::default();
        config.apply(&Change {
            base: config.revision,
            ops,
        });

        let path = format!("{}.x.{path}.k", kind.plural());
        for value in [r#"{"value":"hush\nb"}"#, r#"{"value":"hush "}"#] {
            let ops = vec![put(Kind::Secret, "s", value)];
            let violations = check(
                &config,
                &Change {
                    base: config.revision,
                    ops,
                },
            );
            assert!(
                violations.iter().any(|one| one.path == path),
                "{path}: {violations:?}"
            );
            assert!(
                violations.iter().all(|one| !one.message.contains("hush")),
                "{violations:?}"
            );
        }

        let ops = vec![Op::Delete {
            kind: Kind::Secret,
            name: Name::new("s").unwrap(),
        }];
        let violations = model::check::check(
            &config,
            &Change {
                base: config.revision,
                ops,
            },
            &policies_standard::standard(),
        );
        assert!(
            violations[0]
                .message
                .contains(&format!("still used by {path}")),
            "{violations:?}"
        );
    }
}

#[test]
fn responses_can_not_have_secrets() {
    let set = r#""response":{"headers":{"set":{"k":{"secret":"s"}}}}"#;
    let ops = vec![
        put(Kind::Secret, "s", r#"{"value":"a"}"#),
        put(
            Kind::Policy,
            "p",
            &format!(r#"{{"type":"transform",{set}}}"#),
        ),
        put(
            Kind::Route,
            "r",
            &format!(r#"{{"upstreams":[{{"upstream":"u",{set}}}],{set}}}"#),
        ),
    ];
    let violations = check(
        &Config::default(),
        &Change {
            base: Default::default(),
            ops,
        },
    );
    assert_eq!(violations.len(), 3, "{violations:?}");
    assert!(
        violations
            .iter()
            .all(|one| one.message.contains("clients would get it")),
        "{violations:?}"
    );
}

#[test]
fn a_valid_change_has_no_violations() {
    let ops = vec![
        put(
            Kind::Upstream,
            "u",
            r#"{"targets":[{"address":"10.0.0.1:80"}]}"#,
        ),
        put(
            Kind::Policy,
            "keys",
            r#"{"type":"api-key","in":"bearer","allow":{"groups":["gold"]}}"#,
        ),
        put(Kind::Route, "r", r#"{"policies":["keys"],"upstream":"u"}"#),
    ];
    assert_eq!(
        check(
            &Config::default(),
            &Change {
                base: Default::default(),
                ops
            }
        ),
        []
    );
}
