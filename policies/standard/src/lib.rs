//! The policy types that Phalanx comes with.

use std::sync::LazyLock;

use policy::Catalog;

/// Returns the catalog of the standard policy types.
pub fn standard() -> Catalog {
    // Clones share the schemas, which are slow to generate.
    static CATALOG: LazyLock<Catalog> = LazyLock::new(register_all);
    CATALOG.clone()
}

fn register_all() -> Catalog {
    // Within a stage, types run in this order.
    let families = [
        policies_auth::register,
        policies_signature::register,
        policies_limits::register,
        policies_ext_proc::register,
        policies_cache::register,
        policies_waf::register,
        policies_http::register,
        policies_transform::register,
    ];
    families
        .into_iter()
        .fold(Catalog::default(), |catalog, register| register(catalog))
        .with_spelled_references()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use model::{Config, Kind, Name, Op, PolicyCatalog, policy::Reference};
    use policy::{BuildContext, BuildResult, PolicyType, Stage};

    use super::*;

    struct Added;

    impl PolicyType for Added {
        const NAME: &'static str = "added";
        const STAGE: Stage = Stage::Limit;
        type Spec = BTreeMap<String, String>;

        fn references(_: &Self::Spec) -> Vec<Reference> {
            let name = Name::new("by-default").unwrap();
            vec![Reference::new("secret", Kind::Secret, &name)]
        }

        fn build(_: Self::Spec, _: BuildContext<'_>) -> BuildResult {
            Err(Vec::new())
        }
    }

    #[test]
    fn a_policy_of_an_added_type_is_found_by_a_reference_that_it_does_not_spell() {
        let name = |text: &str| Name::new(text).unwrap();
        let config = Config::default().with_ops(&[Op::Put {
            kind: Kind::Policy,
            name: name("mine"),
            doc: br#"{"type":"added"}"#.as_slice().into(),
        }]);
        let secret = name("by-default");
        let objects = [(Kind::Secret, &secret)].into();
        let users = config.policies_using(&objects, &standard().with::<Added>());
        assert_eq!(Vec::from_iter(users), [&name("mine")]);
    }

    #[test]
    fn types_run_by_stage_and_then_in_the_order_in_which_they_were_added() {
        let catalog = standard().with::<Added>();
        assert_eq!(
            catalog
                .iter()
                .map(|one| one.name)
                .collect::<Vec<_>>()
                .join(" "),
            "cors request-id grpc-web compress error-pages ip client-certificate api-key basic \
             jwt introspect login any-of forward-auth signature \
             authorize body-limit rate-limit quota added ext-proc cache waf \
             validate transform soap transcode concurrency fault token-issuer account"
        );
    }

    #[test]
    fn a_type_is_closed_to_teams_unless_it_declares_otherwise() {
        let catalog = standard().with::<Added>();
        let closed: Vec<&str> = catalog
            .iter()
            .map(|policy_type| policy_type.name)
            .filter(|name| catalog.is_closed_to_teams(name))
            .collect();
        assert_eq!(
            closed.join(" "),
            "client-certificate basic jwt introspect login any-of forward-auth added ext-proc \
             token-issuer"
        );
    }

    #[test]
    fn types_declare_the_objects_that_their_policies_name() {
        let references = |policy: &str| -> Option<Vec<String>> {
            let references = standard().references(&serde_json::from_str(policy).unwrap())?;
            Some(
                references
                    .iter()
                    .map(|one| format!("{}: {} {}", one.field, one.kind, one.name))
                    .collect(),
            )
        };
        let client = r#""issuer":"https://a","client":{"id":"i","secret":"s"}"#;
        for (kind, fields, expected) in [
            (
                "forward-auth",
                r#""upstream":"u""#,
                &["upstream: upstream u"][..],
            ),
            (
                "any-of",
                r#""policies":["a","b"]"#,
                &["policies[0]: policy a", "policies[1]: policy b"],
            ),
            (
                "jwt",
                r#""issuer":{"policy":"p"},"audience":["a"]"#,
                &["issuer.policy: policy p"],
            ),
            (
                "jwt",
                r#""issuer":"i","audience":["a"],"keys":{"secret":"s"}"#,
                &["keys.secret: secret s"],
            ),
            ("introspect", client, &["client.secret: secret s"]),
            ("login", client, &["client.secret: secret s"]),
            (
                "signature",
                r#""format":"github","secrets":["s"]"#,
                &["secrets[0]: secret s"],
            ),
            ("transcode", r#""schema":"s""#, &["schema: schema s"]),
            ("validate", r#""schema":"s""#, &["schema: schema s"]),
            (
                "waf",
                r#""rules":"r","shadow":false"#,
                &["rules: rule_set r"],
            ),
            ("basic", r#""hide":true"#, &[]),
            (
                "authorize",
                r#""deny":[{"groups":["g"]}],"allow":[{},{"consumers":["c"]}]"#,
                &[
                    "deny[0].groups[0]: group g",
                    "allow[1].consumers[0]: consumer c",
                ],
            ),
        ] {
            assert_eq!(
                references(&format!(r#"{{"type":"{kind}",{fields}}}"#)).unwrap(),
                expected,
                "{kind}"
            );
        }
        assert_eq!(
            references(r#"{"type":"jwt","issuer":"https://a","keys":{"secret":7}}"#),
            None
        );
    }

    #[test]
    fn the_example_of_each_type_has_valid_fields() {
        let schema = model::schema::document(&standard().schemas());
        let snippets = schema["$defs"]["Policy"]["defaultSnippets"]
            .as_array()
            .unwrap();
        assert_eq!(snippets.len(), standard().iter().count());
        for snippet in snippets {
            let policy = serde_json::from_str(&snippet["body"].to_string()).unwrap();
            assert!(standard().references(&policy).is_some(), "{snippet}");
        }
    }

    #[test]
    fn every_reason_has_a_meaning_and_a_next_step() {
        standard();
        for help in policy::Reason::all().map(policy::Reason::help) {
            assert!(
                help.meaning.ends_with('.') && help.next.ends_with('.'),
                "{help:?}"
            );
        }
    }

    #[test]
    fn no_next_step_for_teams_needs_a_closed_command_or_a_node() {
        standard();
        let team = model::Visibility::new(model::Name::new("pay").ok());
        for reason in policy::Reason::all() {
            let next = reason.help_for(&team).next;
            for closed in [
                "route try",
                "undrain",
                "gwctl revocation",
                "gwctl certificate",
                "node's log",
                "The log",
                "settings.md",
                "_memory",
                "trusted_proxies",
            ] {
                assert!(!next.contains(closed), "{}: {next}", reason.as_str());
            }
        }
    }

    #[test]
    fn each_reason_is_the_fault_that_its_code_suggests_or_a_known_exception() {
        standard();
        let of_client = ["over_budget", "token_key_new"];
        let unreachable = [
            "isolated",
            "partitioned",
            "no_target",
            "connect_refused",
            "connect_timeout",
        ];
        for reason in policy::Reason::all() {
            let expected = match reason.code() {
                _ if of_client.contains(&reason.as_str()) => "Client",
                _ if unreachable.contains(&reason.as_str()) => "Unreachable",
                "unavailable" | "bad_gateway" | "timeout" | "internal" | "overflow" | "fault" => {
                    "Server"
                }
                "transform_failed" | "soap_fault" | "grpc_error" | "step_failed" => "Server",
                "response_incomplete" => "Server",
                _ => "Client",
            };
            assert_eq!(
                format!("{:?}", reason.fault()),
                expected,
                "{}",
                reason.as_str()
            );
        }
    }

    #[test]
    #[should_panic(expected = "two policy types have the name added")]
    fn a_name_can_be_registered_only_once() {
        let _ = Catalog::default().with::<Added>().with::<Added>();
    }
}
