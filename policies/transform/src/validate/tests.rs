use model::{Change, Config, Kind, Op, PolicyFiles, document, files::Holder};
use policy::{
    Reason,
    host::{CompileResult, Compiler},
};
use testkit::run;

use super::*;
use crate::KIT;

const DOCUMENT: &str = r#"
openapi: 3.1.0
paths:
  /orders/{id}:
    get:
      parameters: [{name: id, in: path, required: true, schema: {type: integer}}]
"#;

/// Compiles a policy with this schema.
fn compiled(files: &[(&str, &str)], fields: &str) -> CompileResult {
    let files = files
        .iter()
        .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()))
        .collect();
    compiled_set(&PolicyFiles::pack(&files).unwrap(), fields)
}

fn compiled_set(set: &PolicyFiles, fields: &str) -> CompileResult {
    compiled_in(Config::default(), set, fields)
}

fn compiled_in(mut config: Config, set: &PolicyFiles, fields: &str) -> CompileResult {
    let name = |name| Name::new(name).unwrap();
    let doc = document::canonical(&json!(set));
    let ops = vec![Op::Put {
        kind: Kind::Schema,
        name: name("shop"),
        doc,
    }];
    config.apply(&Change {
        base: config.revision,
        ops,
    });

    let policy = serde_json::from_str(&format!(
        r#"{{"type": "validate", "schema": "shop"{fields}}}"#
    ))
    .unwrap();
    Compiler::check(KIT.catalog(), &config).build(&name("p"), &policy)
}

#[test]
fn requests_must_match_the_description() {
    let policy = compiled(&[("shop.yaml", DOCUMENT)], "").unwrap();
    let shadow = compiled(&[("shop.yaml", DOCUMENT)], r#", "shadow": true"#).unwrap();
    for (path, reason) in [
        ("/orders/7", None),
        ("/orders/seven", Some(reasons::CONTRACT_BROKEN)),
        ("/customers", Some(reasons::OPERATION_UNKNOWN)),
    ] {
        let found = run(&policy, |exchange| exchange.path = path);
        assert_eq!(
            found.as_ref().err().map(|refusal| refusal.reason),
            reason,
            "{path}"
        );
        if let Err(refusal) = found {
            assert!(!refusal.detail.contains("seven"), "{refusal:?}");
        }
        assert_eq!(run(&shadow, |exchange| exchange.path = path), Ok(()));
    }
}

#[test]
fn a_description_is_read_by_its_digest() {
    let mut config = Config::default();
    let files = [("shop.yaml", DOCUMENT.as_bytes())];
    let digest = config.contents.assume_files(&Holder(None), files).unwrap();
    let schema = PolicyFiles {
        digest: Some(digest),
        ..PolicyFiles::default()
    };

    let policy = compiled_in(config, &schema, "").unwrap();
    assert_eq!(run(&policy, |exchange| exchange.path = "/orders/7"), Ok(()));
    assert!(run(&policy, |exchange| exchange.path = "/customers").is_err());

    let found = compiled_set(&schema, "").unwrap_err();
    assert!(
        found[0].message.contains("no files with this digest"),
        "{found:?}"
    );
}

#[test]
fn no_reading_of_a_request_may_be_another_operation() {
    let document =
        "openapi: 3.1.0\npaths: {'/users/{name}': {get: {}, put: {}}, /users/admin: {get: {}}}";
    let policy = compiled(&[("shop.yaml", document)], "").unwrap();
    for (path, query, is_ambiguous) in [
        ("/users/a%40b;v=1", "_method=GET", false),
        ("/users/admin;x", "", true),
        ("/users/ann", "_method=PUT", true),
        ("/users/ann", "_method=DELETE", true),
    ] {
        let found = run(&policy, |exchange| {
            exchange.path = path;
            exchange.query = Some(query.into());
        });
        assert_eq!(
            found.is_err_and(|refusal| refusal.reason == Reason::Invalid),
            is_ambiguous,
            "{path}?{query}"
        );
    }
}

#[test]
fn unusable_descriptions_are_reported() {
    for (files, fields, reason) in [
        (&[("a.yaml", "openapi: 2.0")][..], "", "is not supported"),
        (
            &[("a.yaml", DOCUMENT), ("b.yaml", DOCUMENT)],
            "",
            "has 2 files",
        ),
        (
            &[("a.yaml", DOCUMENT)],
            r#", "max": "1GiB""#,
            "at most 16MiB",
        ),
    ] {
        let found = compiled(files, fields).unwrap_err();
        assert!(
            found
                .iter()
                .any(|violation| violation.message.contains(reason)),
            "{found:?}"
        );
    }
}

#[test]
fn requests_for_operations_that_are_left_out_are_refused() {
    let document =
        "openapi: 3.1.0\npaths: {'/{name}': {get: {}}, /admin: {get: {parameters: [{in: body}]}}}";
    let set = PolicyFiles::pack(&[("a.yaml".to_owned(), document.to_owned())].into()).unwrap();
    let found = compiled_set(&set, "").unwrap_err();
    assert!(
        found
            .iter()
            .any(|violation| violation.message.contains("GET /admin")),
        "{found:?}"
    );

    let policy = compiled_set(
        &PolicyFiles {
            skip_unsupported: true,
            ..set
        },
        "",
    )
    .unwrap();
    for (path, reason) in [
        ("/ann", None),
        ("/admin", Some(reasons::OPERATION_UNKNOWN)),
        ("/admin;x", Some(Reason::Invalid)),
    ] {
        let found = run(&policy, |exchange| exchange.path = path);
        assert_eq!(found.err().map(|refusal| refusal.reason), reason, "{path}");
    }
}
