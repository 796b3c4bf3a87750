//! Messages and schemas for the policy `validate`.
//!
//! An input is a line, and a body after it. The line is used as the path and query of a request to
//! a fixed API, and as a schema for the body.

use std::sync::LazyLock;

use contract::{Contract, Options, Unlimited, VIOLATIONS_MAX, Violation};
use http::{HeaderMap, HeaderValue, header};
use serde_json::Value;

const JSON: &str = "application/json";

static API: LazyLock<Contract> = LazyLock::new(|| {
    let options = Options {
        base: None,
        has_responses: true,
    };
    Contract::compile(include_bytes!("validate/api.yaml"), &options).expect("the document is valid")
});

pub(super) fn fuzz(data: &[u8]) {
    let mut lines = data.splitn(2, |byte| *byte == b'\n');
    let line = lines.next().unwrap_or_default();
    let body = lines.next().unwrap_or_default();
    if line.starts_with(b"/") {
        check_messages(&String::from_utf8_lossy(line), body);
    } else if let Ok(contract) = Contract::compile(line, &Options::default())
        && let Some(operation) = contract.find("POST", "/")
    {
        let violations = operation.check_body(Some(JSON), body, &Unlimited);
        compare(line, body, &violations);
    }
}

fn check_messages(target: &str, body: &[u8]) {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let Some(operation) = API.find("POST", path) else {
        return;
    };

    let mut headers =
        HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(JSON))]);
    if let Ok(value) = base::header_value::from_text(query) {
        headers.insert("x-list", value.clone());
        headers.insert(header::COOKIE, value);
    }

    let json = operation.check_body(Some(JSON), body, &Unlimited);
    assert!(
        !json.is_empty() || serde_json::from_slice::<Value>(body).is_ok(),
        "only JSON passes"
    );

    for violations in [
        json,
        operation.check_head(Some(query), &headers, &Unlimited),
        operation.check_body(Some("application/x-www-form-urlencoded"), body, &Unlimited),
        operation.check_response(200, &headers, Some(body), &Unlimited),
    ] {
        assert!(violations.len() <= VIOLATIONS_MAX);
        assert!(
            violations
                .iter()
                .all(|violation| violation.location.len() < 2_000),
            "locations are short"
        );
    }
}

/// Checks that validating a `serde_json::Value` gives the same verdict.
fn compare(schema: &[u8], body: &[u8], violations: &[Violation]) {
    let text = String::from_utf8_lossy(schema);
    let Ok(schema) = serde_json::from_slice::<Value>(schema) else {
        return;
    };
    let Ok(body) = serde_json::from_slice::<Value>(body) else {
        return;
    };

    // Skip keywords for which our rules differ. Without a budget, references could also be slow.
    let has_own_keyword = [
        "openapi", "format", "pattern", "content", "ref", "Ref", "<<", "\\",
    ];
    let is_own = |violation: &Violation| {
        ["twice", "spelled", "complex"]
            .iter()
            .any(|word| violation.expected.contains(word))
    };
    if has_own_keyword.iter().any(|word| text.contains(word)) || violations.iter().any(is_own) {
        return;
    }
    if let Ok(validator) = jsonschema::validator_for(&schema) {
        assert_eq!(
            validator.is_valid(&body),
            violations.is_empty(),
            "{violations:?}"
        );
    }
}
