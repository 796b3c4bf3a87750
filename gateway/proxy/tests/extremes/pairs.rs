//! Puts all pairs of policy types on a route, and checks the rules that hold for every route. The
//! types come from the catalog, so a new type takes part by itself.

mod processor;
mod rules;
mod target;

use std::{collections::BTreeSet, sync::Arc};

use base64::{Engine, engine::general_purpose::STANDARD};
use gateway_proxy::{Gateway, Registry, Settings};
use model::{
    Change, Config, Kind, Name, Op,
    document::{self, Document},
};
use policy::host::Compiler;
use serde_json::{Value, json};
use tokio::sync::watch;

use self::rules::Visitor;
use crate::{fields::NAME, rig};

/// Applies a document like the admin API. Returns `false` if it is refused.
fn apply(config: &mut Config, document: &Value) -> bool {
    let Ok(document) = Document::read(&document.to_string()) else {
        return false;
    };
    let change = document.change(config);
    let catalog = policies_standard::standard();
    let is_valid = model::check::check(config, &change, &catalog).is_empty()
        && gateway_check::check(&catalog, config, &change).is_empty();
    if is_valid {
        config.apply(&change);
    }
    is_valid
}

/// Adds at least one policy of each type that routes can have, and returns their names.
fn add_policies(config: &mut Config, examples: &Value) -> Vec<String> {
    let file =
        document::parse(&std::fs::read_to_string("tests/extremes/pairs.yaml").unwrap()).unwrap();
    let schemas = file["schemas"]
        .as_object()
        .unwrap()
        .iter()
        .map(|(name, files)| {
            let packed =
                model::PolicyFiles::pack(&serde_json::from_value(files.clone()).unwrap()).unwrap();
            Op::Put {
                kind: Kind::Schema,
                name: Name::new(name).unwrap(),
                doc: document::canonical(&json!(packed)),
            }
        });
    config.apply(&Change {
        base: config.revision,
        ops: schemas.collect(),
    });

    let mut names = Vec::new();
    for kind in policies_standard::standard()
        .iter()
        .filter(|kind| kind.stage != policy::Stage::Endpoint)
    {
        let of_type = |list: &Value| -> Vec<Value> {
            list.as_array()
                .unwrap()
                .iter()
                .filter(|policy| policy["type"] == kind.name)
                .cloned()
                .collect()
        };
        let mut add = |policy: &Value| {
            let name = format!("{}-{}", kind.name, names.len());
            let is_valid = apply(config, &json!({"version": 1, "policies": {&name: policy}}));
            names.extend(is_valid.then_some(name));
            is_valid
        };
        let chosen = of_type(&file["policies"]);
        let is_added = match &chosen[..] {
            [] => of_type(&examples["policies"])
                .iter()
                .chain([&json!({"type": kind.name})])
                .any(&mut add),
            chosen => chosen.iter().all(&mut add),
        };
        assert!(is_added, "a policy of type {} is not valid", kind.name);
    }
    names
}

#[tokio::test]
#[ignore = "sweeps many cases: run `cargo xtask test`"]
async fn all_pairs_of_policies_keep_the_rules_of_http() {
    let target = target::start().await;
    let (file, mut config, key) = rig::load(target);
    let policies = add_policies(&mut config, &file["examples"]);
    for (name, address) in [("target", target), ("processor", processor::start().await)] {
        let upstream = json!({"targets": [{"address": address.to_string()}], "protocol": "http2"});
        assert!(apply(
            &mut config,
            &json!({"version": 1, "upstreams": {name: upstream}})
        ));
    }

    let catalog = policies_standard::standard();
    for name in &policies {
        let built = Compiler::check(&catalog, &config)
            .policy(&Name::new(name).unwrap())
            .unwrap();
        // Otherwise the policy costs cache hits, and a comparison for each request.
        assert_eq!(
            built.declaration().is_complete,
            !name.starts_with("ext-proc"),
            "{name}"
        );
    }

    let mut routes: Vec<BTreeSet<&String>> =
        policies.iter().map(|one| BTreeSet::from([one])).collect();
    for (at, one) in policies.iter().enumerate() {
        routes.extend(
            policies[at + 1..]
                .iter()
                .map(|other| BTreeSet::from([one, other])),
        );
    }

    let count = routes.len();
    let routes = routes
        .into_iter()
        .enumerate()
        .map(|(at, names)| (format!("r{at}"), names));
    let routes = routes.filter(|(host, names)| {
        let route = json!({"hosts": [host], "policies": names, "upstream": "target"});
        apply(&mut config, &json!({"version": 1, "routes": {host: route}}))
    });
    let routes: Vec<_> = routes.collect();
    assert!(
        routes.len() > count * 9 / 10,
        "only {} of {count} routes are accepted",
        routes.len()
    );

    let mut settings = Settings::new("127.0.0.1:0".parse().unwrap());
    settings.options.workers = 1;
    let (_configs, receiver) = watch::channel(Arc::new(config));
    let gateway = Gateway::start(
        settings,
        policies_standard::standard(),
        receiver,
        &Registry::new(),
    )
    .unwrap();
    assert_eq!(gateway.installed().borrow().error, None);

    let tokens = ["alice", "bob"].map(|person| format!("Bearer {}", rig::token(person)));
    let passwords = [(); 2].map(|()| format!("Basic {}", STANDARD.encode(format!("{NAME}:{key}"))));
    let mut failures = Vec::new();
    let mut passing = BTreeSet::new();
    for (host, names) in routes {
        let people = if names.iter().any(|name| name.starts_with("basic")) {
            &passwords
        } else {
            &tokens
        };
        let mut visitor = Visitor {
            address: gateway.address(),
            host,
            key: &key,
            people,
            broken: Vec::new(),
        };
        if visitor.visit().await {
            passing.extend(names.iter().filter(|_| names.len() == 1).copied());
        } else if names.len() == 2 && names.is_subset(&passing) {
            visitor
                .broken
                .push("each policy alone accepts a GET that they refuse together".to_owned());
        }
        failures.extend(
            visitor
                .broken
                .iter()
                .map(|rule| format!("{names:?}: {rule:.700}")),
        );
    }
    assert!(
        passing.len() > policies.len() * 3 / 4,
        "only these policies accept a request: {passing:?}"
    );
    assert!(
        failures.is_empty(),
        "{} failures:\n{}",
        failures.len(),
        failures.join("\n")
    );
}
