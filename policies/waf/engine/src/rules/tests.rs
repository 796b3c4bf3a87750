mod actions;
mod agreement;
mod budget;
mod files;
mod memory;
mod oracle;
mod pairs;
mod patterns;
mod searches;
mod values;

use std::sync::Arc;

use super::{Files, Finding, Inspection, Phase, Program, RuleError, RuleSet, Scratch, Settings};
use crate::{
    Progress,
    request::{Body, Field, Fields, File, Request, Syntax},
};

fn field(name: &str, value: &str) -> Field {
    Field {
        name: name.into(),
        value: value.into(),
    }
}

/// A request with a value in each part.
fn request() -> Request {
    Request {
        id: "4d1f-7".to_owned(),
        method: b"POST".to_vec(),
        target: b"/shop/a%20b.php?q=one&q=two".to_vec(),
        protocol: "HTTP/1.1",
        client_address: "192.0.2.7".to_owned(),
        headers: vec![
            field("host", "shop.example"),
            field("referer", "https://a.example/"),
        ],
        cookies: vec![field("session", "c0ffee")],
        query: vec![field("q", "one"), field("q", "two")],
        excess: None,
        body: Body {
            syntax: Syntax::Form,
            raw: b"name=Ann".to_vec(),
            multipart_len: 0,
            arguments: Fields::from_iter([field("name", "Ann")]),
            files: vec![File {
                field: b"photo".to_vec(),
                name: b"me.png".to_vec(),
                len: 2048,
            }],
            part_headers: Fields::from_iter([field("photo", "Content-Type: image/png")]),
            xml_texts: vec![b"text".to_vec()],
            xml_attributes: vec![b"attribute".to_vec()],
        },
        ..Request::default()
    }
}

fn rule_set(rules: &str) -> RuleSet {
    let mut files = Files::default();
    files.insert("rules/own.conf", rules);
    files.insert("rules/words.data", "# comment\ndrop table\n  Union \n\n");
    RuleSet::parse(&files).unwrap()
}

fn compile(rules: &str) -> Result<Program, Vec<RuleError>> {
    Program::compile(&rule_set(rules), &Settings::new(1))
}

fn inspect_with(
    program: Program,
    exceptions: Vec<super::Exception>,
    request: &Request,
) -> Inspection {
    let mut inspection = Inspection::new(Arc::new(program), exceptions.into(), 5);
    let mut scratch = Scratch::default();
    inspection.begin(Phase::Head);
    while inspection.advance(request, &mut scratch, 1) != Progress::Done {}
    inspection.begin(Phase::Body);
    while inspection.advance(request, &mut scratch, 1) != Progress::Done {}
    inspection
}

fn inspect(rules: &str, request: &Request) -> Inspection {
    inspect_with(compile(rules).unwrap(), Vec::new(), request)
}

/// Returns the ids of the rules that match [`request`].
fn ids(rules: &str) -> Vec<u32> {
    inspect(rules, &request())
        .findings()
        .iter()
        .map(|finding| finding.rule)
        .collect()
}

/// Returns the targets that a rule finds in [`request`], and the matching parts.
fn targets(rule: &str) -> Vec<String> {
    let show = |finding: &Finding| {
        format!(
            "{}={}",
            finding.target,
            String::from_utf8_lossy(&finding.matched)
        )
    };
    inspect(rule, &request())
        .findings()
        .iter()
        .map(show)
        .collect()
}
