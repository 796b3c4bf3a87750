//! Runs the examples of docs/reference/expressions.md, so that the page stays right.

use expression::{COST_ON_WORKER, Facts, Name, Program, Scope, Value};

const PAGE: &str = include_str!("../../../../docs/reference/expressions.md");

struct Example(Value);

impl Facts for Example {
    fn value(&self, name: &Name) -> Option<Value> {
        match name.as_str() {
            "body" => Some(self.0.clone()),
            "request.path" => Some("/orders/7".into()),
            _ => None,
        }
    }
}

/// Returns the code in a cell of a table, or `None` if it contains other text.
fn code(cell: &str) -> Option<&str> {
    cell.trim()
        .strip_prefix('`')?
        .strip_suffix('`')
        .filter(|code| !code.contains('`'))
}

/// Returns the cells of the rows of all tables that begin with this head.
fn rows(head: &str) -> Vec<Vec<&'static str>> {
    let tables = PAGE.split(head).skip(1);
    tables
        .flat_map(|table| {
            table
                .lines()
                .skip(2)
                .take_while(|line| line.starts_with('|'))
        })
        .map(|line| line.trim_matches('|').split(" | ").collect())
        .collect()
}

#[test]
fn every_example_of_a_function_gives_the_result_on_the_page() {
    let body = PAGE
        .split("```json\n")
        .nth(1)
        .and_then(|rest| rest.split("\n```").next())
        .unwrap();
    let facts = Example(Value::from_json(body).unwrap());
    let scope = Scope::new()
        .value("body")
        .secrets(|_| Some(b"hush".to_vec()));
    let rows = rows("| function | example | result |");
    assert!(rows.len() > 70, "only {} examples were found", rows.len());

    for row in rows {
        let [_, example, result] = &*row else {
            panic!("{row:?} has not three cells")
        };
        let example = code(example).unwrap();
        let result = code(result).unwrap();
        let program = Program::compile(example, &scope)
            .unwrap_or_else(|diagnostics| panic!("{example}: {diagnostics:?}"));
        let json = program
            .run_json(&facts, COST_ON_WORKER)
            .unwrap_or_else(|error| panic!("{example}: {error}"));
        assert_eq!(String::from_utf8(json).unwrap(), result, "{example}");
    }
}

#[test]
fn every_function_has_an_example() {
    let names: Vec<&str> = rows("| function | example | result |")
        .iter()
        .map(|row| row[0])
        .collect();
    for function in expression::function_names() {
        let quoted = format!("`{function}`");
        assert!(
            names.iter().any(|name| name.contains(&quoted)),
            "`{function}` has no example"
        );
    }
}

#[test]
fn the_frequent_expressions_compile() {
    let scope = Scope::new()
        .request()
        .response()
        .value("body")
        .value("now")
        .value("caller.groups")
        .value("caller.labels");
    let rows = rows("| to | write |");
    assert!(rows.len() > 10);
    for row in rows {
        let text = code(row[1]).unwrap();
        assert!(Program::compile(text, &scope).is_ok(), "{text}");
    }
}
