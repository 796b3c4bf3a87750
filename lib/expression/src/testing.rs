//! A request and a message for unit tests.

use crate::{EvalError, Facts, Name, Program, Scope, Value};

/// Facts about a request of a user with an order.
#[derive(Debug)]
pub(crate) struct Sample {
    pub(crate) body: Value,
}

const BODY: &str = r#"{"id":7,"price":19.90,"none":null,"total":20,"long":123456789012345678901234567890,
"customer":{"mail":"a@b.example","tags":["x","y"]},
"items":[{"name":"pen","price":1.5,"count":2},{"name":"ink","price":3,"count":1}]}"#;

impl Default for Sample {
    fn default() -> Self {
        Self {
            body: Value::from_json(BODY).unwrap(),
        }
    }
}

impl Sample {
    pub(crate) fn scope() -> Scope {
        Scope::new()
            .request()
            .value("body")
            .value("caller.groups")
            .value("now")
    }
}

impl Facts for Sample {
    fn value(&self, name: &Name) -> Option<Value> {
        match name.as_str() {
            "request.method" => Some("GET".into()),
            "request.path" => Some("/orders/7".into()),
            "body" => Some(self.body.clone()),
            "caller.groups" => Some(vec!["staff", "admin"].into()),
            "now" => Some(1_700_000_000.into()),
            _ => None,
        }
    }

    fn entry(&self, name: &Name, key: &str) -> Result<Option<Value>, EvalError> {
        Ok(match (name.as_str(), key) {
            ("request.headers", "x-team") => Some("blue".into()),
            ("request.query", "page") => Some("3".into()),
            _ => None,
        })
    }
}

/// Evaluates an expression. Returns its value as JSON, or its error after `! `.
pub(crate) fn evaluate(text: &str) -> String {
    let program = match Program::compile(text, &Sample::scope()) {
        Ok(program) => program,
        Err(diagnostics) => {
            let diagnostics: Vec<String> = diagnostics.iter().map(ToString::to_string).collect();
            return format!("! {}", diagnostics.join("; "));
        }
    };
    let sample = Sample::default();
    let written = program.run_json(&sample, 20_000);
    let json = program.run(&sample, 20_000).map(|value| value.to_json());
    assert_eq!(json, written, "{text}");

    match json {
        Ok(json) => String::from_utf8(json).unwrap(),
        Err(error) => format!("! {error}"),
    }
}
