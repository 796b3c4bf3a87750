//! The cost of a run covers work whose time depends on values from an attacker.

use std::cell::Cell;

use expression::{
    COST_ON_HELPER, COST_ON_WORKER, Edit, EvalError, Facts, Name, Program, Reason, Scope, Value,
};

struct Message(Value);

impl Facts for Message {
    fn value(&self, name: &Name) -> Option<Value> {
        (name.as_str() == "body").then(|| self.0.clone())
    }

    fn entry(&self, _: &Name, _: &str) -> Result<Option<Value>, EvalError> {
        Ok(Some("a".into()))
    }

    fn search_size(&self, name: &Name) -> usize {
        if name.as_str() == "request.query" {
            SIZE
        } else {
            0
        }
    }
}

/// The length of the long texts and numbers.
const SIZE: usize = 40_000;

fn compile(text: &str) -> Program {
    Program::compile(text, &Scope::new().request().value("body")).expect("the expression is valid")
}

/// Returns a body with the value `x`, and another one in `y`.
fn body(x: &str, y: &str) -> Message {
    Message(Value::from_json(format!("{{\"x\":{x},\"y\":{y}}}")).expect("the body is valid"))
}

/// Returns true if the run stops when it does `text` a thousand times on a worker thread.
fn is_stopped(text: &str, message: &Message) -> bool {
    let program = compile(&format!("lists.range(1000).all(i, [{text}].size() == 1)"));
    matches!(program.run(message, COST_ON_WORKER), Err(error) if error.reason() == Reason::Cost)
}

#[test]
fn reading_long_texts_and_numbers_again_and_again_is_stopped() {
    let number = "9".repeat(SIZE);
    let plain = format!("\"{}\"", "a".repeat(SIZE));
    let escaped = format!("\"\\u0061{}\"", "a".repeat(SIZE));
    for text in [
        "body.x == 1",
        "body.x < 1",
        "body.x * 2",
        "-body.x",
        "math.isNaN(body.x)",
        "math.greatest([body.x])",
        "[body.x].sum()",
        "[body.x, 1].sort()",
        "[1, 2][body.x > 1 ? 0 : 1]",
        "optional.ofNonZeroValue(body.x)",
        "string(body.x)",
        "'%s'.format([body.x])",
        "[body.x].join()",
    ] {
        assert!(is_stopped(text, &body(&number, "1")), "{text}");
        assert!(!is_stopped(text, &body("9", "1")), "{text}");
    }

    for text in [
        "body.x == body.y",
        "body.x < body.y",
        "body.x.size()",
        "body.x + 'a'",
        "body.x.contains('b')",
        "body.x.startsWith('b')",
        "body.x.matches('^b')",
        "body.x.trim()",
        "sha256(body.x).size()",
        "hmac.sha256(body.x, 'a').size()",
        "secureEquals(body.x, 'a')",
        "hex.encode(body.x) == ''",
        "int(body.x + '1') == 1 || true",
        "bool(body.x) || true",
        "request.headers[body.x]",
        "[body.x, body.y].distinct()",
        "[body.x, 'a'].join()",
        "['a', body.x, body.y].sort()",
    ] {
        for long in [&plain, &escaped] {
            assert!(is_stopped(text, &body(long, long)), "{text}");
        }
        assert!(!is_stopped(text, &body("\"1\"", "\"1\"")), "{text}");
    }
}

#[test]
fn a_long_member_name_with_an_escape_does_not_slow_down_the_search_for_others() {
    let long = format!("{{\"\\u0061{}\":1,\"b\":2}}", "a".repeat(SIZE));
    assert!(!is_stopped("body.x.b", &body(&long, "1")));
    assert!(is_stopped(
        "body.x[body.y]",
        &body(&long, &format!("\"{}\"", "a".repeat(SIZE + 1)))
    ));
}

#[test]
fn regular_expressions_with_many_possible_matches_cost_more() {
    let text = format!("\"{}\"", "ab".repeat(400));
    assert!(is_stopped(
        "body.x.matches('a[ab]{200}c')",
        &body(&text, "1")
    ));
    assert!(!is_stopped(
        "body.x.matches('^[a-c]+c$')",
        &body("\"ababab\"", "1")
    ));
}

#[test]
fn lookups_count_what_they_search() {
    assert!(is_stopped("request.query.a", &body("1", "1")));
}

#[test]
fn objects_with_many_members_are_merged_and_picked_in_one_pass() {
    let object = |prefix: &str| {
        let members: Vec<String> = (0..20_000)
            .map(|index| format!("\"{prefix}{index}\":{index}"))
            .collect();
        format!("{{{}}}", members.join(","))
    };
    let message = body(&object("a"), &object("b"));
    for (text, size) in [
        ("body.x.merge(body.y).size()", 40_000),
        ("body.y.merge(body.y).size()", 20_000),
        ("body.x.omit(body.y.map(name, name)).size()", 20_000),
        (
            "body.x.transformMapEntry(name, value, {name: value}).size()",
            20_000,
        ),
        ("body.x.map(name, name).distinct().size()", 20_000),
    ] {
        assert_eq!(
            compile(text)
                .run(&message, COST_ON_HELPER)
                .unwrap()
                .as_int(),
            Some(size),
            "{text}"
        );
    }
}

#[test]
fn an_error_by_cost_is_not_hidden_by_other_errors() {
    let expensive = "lists.range(9000).all(i, lists.range(9).all(j, j < 9))";
    for text in [
        format!("body.none == 1 || !{expensive}"),
        format!("[1].exists(i, body.none == i || !{expensive})"),
    ] {
        let error = compile(&text)
            .run(&body("1", "1"), COST_ON_WORKER)
            .unwrap_err();
        assert_eq!(error.reason(), Reason::Cost, "{text}");
    }
}

/// Facts of a client that leaves after a few checks for cancellation.
struct DisconnectingClient(Cell<usize>);

impl Facts for DisconnectingClient {
    fn value(&self, _: &Name) -> Option<Value> {
        None
    }

    fn is_cancelled(&self) -> bool {
        self.0.set(self.0.get() + 1);
        self.0.get() == 3
    }
}

#[test]
fn a_long_run_ends_soon_after_it_is_cancelled() {
    let program = compile("lists.range(9000).exists(i, lists.range(90).exists(j, i < j && j < i))");
    let client = DisconnectingClient(Cell::default());
    assert_eq!(
        program.run(&client, COST_ON_HELPER).unwrap_err().reason(),
        Reason::Cancelled
    );
    assert_eq!(client.0.get(), 3);

    let mut edit = Edit::default();
    edit.set("a", program).unwrap();
    let error = edit.apply(
        &Value::from_json("{}").unwrap(),
        &DisconnectingClient(Cell::default()),
        COST_ON_HELPER,
    );
    assert_eq!(error.unwrap_err().reason(), Reason::Cancelled);
}

/// A body, and the memory that a run has left.
struct Limited(Message, Cell<usize>);

impl Facts for Limited {
    fn value(&self, name: &Name) -> Option<Value> {
        self.0.value(name)
    }

    fn reserve(&self, bytes: usize) -> bool {
        self.1
            .get()
            .checked_sub(bytes)
            .inspect(|left| self.1.set(*left))
            .is_some()
    }
}

#[test]
fn a_run_ends_when_it_gets_no_more_memory() {
    let list = format!("[{}{{}}]", "{},".repeat(10_000));
    let limited = |bytes| Limited(body(&list, "1"), Cell::new(bytes));
    let program = compile("body.x.map(i, [i, i]).size() > 0 || true");
    assert!(program.run(&limited(32 << 20), COST_ON_HELPER).is_ok());
    assert_eq!(
        program
            .run(&limited(100_000), COST_ON_HELPER)
            .unwrap_err()
            .reason(),
        Reason::Cost
    );

    let mut edit = Edit::default();
    edit.set("a", compile("1")).unwrap();
    // A new member gets the white space of the first one.
    let spaces = Value::from_json(format!("{{{}\"b\":1}}", " ".repeat(100_000))).unwrap();
    assert_eq!(
        edit.apply(&spaces, &limited(100_000), COST_ON_HELPER)
            .unwrap_err()
            .reason(),
        Reason::Cost
    );
}

#[test]
fn the_memory_of_a_large_document_is_known_before_it_is_read() {
    for element in ["0", "[[[]]]", r#"{"a":[0]}"#, r#""a,b""#] {
        let json = format!("[{}]", vec![element; 40_000].join(","));
        let expected = json.len() + Value::json_memory(json.as_bytes());
        assert!(expected <= 9 * json.len());
        assert_eq!(
            Value::from_json(json).unwrap().memory(),
            expected,
            "{element}"
        );
    }
}

#[test]
fn names_count_as_memory_and_an_edit_of_usual_items_needs_little() {
    let limited = |x: &str, bytes| Limited(body(x, "1"), Cell::new(bytes));
    let program = compile(&format!("body.x.map(i, {{'{}': i}})", "n".repeat(1_000)));
    assert!(
        program
            .run_json(
                &limited(&format!("{:?}", [0; 1_000]), 1 << 20),
                COST_ON_HELPER
            )
            .is_err()
    );

    let items = format!(
        "[{}]",
        vec![r#"{"id":7,"name":"product number 7","price":7.5,"n":1}"#; 2_000].join(",")
    );
    let facts = limited(&items, 12 * items.len());
    let mut edit = Edit::default();
    edit.set("x[].tax", compile("1")).unwrap();
    assert!(edit.apply(&facts.0.0, &facts, COST_ON_HELPER).is_ok());
}
