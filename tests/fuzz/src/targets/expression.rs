//! Expressions, templates and edits for random messages. The input is a JSON document, a line feed,
//! and an expression. Without an expression, the members `a`, `b` and `c` of the document are the
//! arguments of all functions and operators.

use std::sync::LazyLock;

use expression::{
    COST_ON_HELPER, COST_ON_WORKER, Edit, EvalError, Facts, Name, Program, Scope, Spelling,
    Template, Value,
};

static SCOPE: LazyLock<Scope> = LazyLock::new(|| Scope::new().request().value("body").value("now"));

static CALLS: LazyLock<Vec<Program>> = LazyLock::new(|| {
    include_str!("expression/calls.txt")
        .lines()
        .map(|call| Program::compile(call, &SCOPE).expect("the call is valid"))
        .collect()
});

struct Message(Value);

impl Facts for Message {
    fn value(&self, name: &Name) -> Option<Value> {
        match name.as_str() {
            "body" => Some(self.0.clone()),
            "now" => Some(1_700_000_000.into()),
            "request.path" => self.0.member("path"),
            _ => None,
        }
    }

    fn entry(&self, _: &Name, key: &str) -> Result<Option<Value>, EvalError> {
        Ok((key.len() < 3).then(|| key.into()))
    }

    fn is_path_loose(&self) -> bool {
        true
    }
}

pub(super) fn fuzz(data: &[u8]) {
    let Ok(input) = std::str::from_utf8(data) else {
        return;
    };
    let (json, text) = input.rsplit_once('\n').unwrap_or(("null", input));
    let valid = serde_json::from_str::<&serde_json::value::RawValue>(json).is_ok();
    let Ok(body) = Value::from_json(json.to_owned()) else {
        let has_deep_levels = json.matches(['[', '{']).count() > expression::JSON_LEVELS_MAX;
        assert!(!valid || has_deep_levels, "valid JSON was refused");
        return;
    };
    assert!(valid, "invalid JSON was accepted");

    let message = Message(body);
    let strict = Value::from_strict_json(json.to_owned().into()).expect("the JSON is valid");
    let strict = Message(strict);
    if text.is_empty() {
        for call in CALLS.iter() {
            check_results(call, &message, &strict);
        }
        return;
    }

    let _ = Template::compile(text, &SCOPE)
        .map(|template| template.render_all(&message, COST_ON_WORKER));
    let Ok(program) = Program::compile(text, &SCOPE) else {
        return;
    };

    // The space keeps the brace apart from a leading brace in the expression. A comment in the
    // expression can hide the closing brace.
    if let Ok(template) = Template::compile(&format!("/a/{{ {text}}}/b"), &SCOPE)
        && let Ok(path) = template.render_path(&message, COST_ON_WORKER)
    {
        let segments: Vec<&str> = path.split('/').collect();
        assert!(
            segments.len() == 4 && !["", ".", ".."].contains(&segments[2]),
            "{path:?} is another path"
        );
    }

    check_results(&program, &message, &strict);

    let mut edit = Edit::default();
    edit.remove("a").expect("the path is valid");
    edit.rename("items[].a", "b").expect("the path is valid");
    edit.set("items[].c", program).expect("the path is valid");
    let results = [
        edit.apply(&message.0, &message, COST_ON_WORKER),
        edit.apply_untrusted(&message.0, Spelling::Json, &message, COST_ON_WORKER),
    ];
    for edited in results.into_iter().flatten() {
        assert!(
            serde_json::from_slice::<serde::de::IgnoredAny>(&edited).is_ok(),
            "the edit broke the JSON"
        );
    }
}

/// Runs a program in each way. `strict` has the same JSON as `message`, as a strict document.
fn check_results(program: &Program, message: &Message, strict: &Message) {
    let _ = program.run(strict, COST_ON_WORKER);

    // Writing JSON directly has a different cost than building the value first.
    let json = program.run_json(message, COST_ON_HELPER);
    if let Ok(json) = &json {
        assert!(
            serde_json::from_slice::<serde::de::IgnoredAny>(json).is_ok(),
            "the result is not JSON"
        );
    }
    if let Ok(value) = program.run(message, COST_ON_WORKER) {
        assert_eq!(
            json.ok(),
            Some(value.to_json()),
            "both ways to run it must agree"
        );
    }
}
