//! Short rule sets that would take much memory or time.

use std::sync::Arc;

use super::{compile, request};
use crate::{
    Progress,
    rules::{Files, Inspection, Phase, Program, RuleSet, Scratch, Settings},
};

#[test]
fn rules_that_multiply_their_size_are_refused() {
    let many_rules = "SecRule ARGS @detectXSS id:1\n".repeat(3_000);
    let long_name = "a".repeat(100_000);
    let long_variable = format!("SecAction \"id:1,setvar:tx.a={}\"\n", "a".repeat(60_000));
    let named: Vec<String> = (0..5_000).map(|number| format!("ARGS:a{number}")).collect();
    for (text, cause) in [
        (
            format!(
                "SecRule ARGS \"@pmFromFile {}\" id:1",
                "large.data ".repeat(100)
            ),
            "too much memory",
        ),
        (
            format!("{many_rules}SecRuleUpdateTargetById 1 ARGS:{long_name}"),
            "too much memory",
        ),
        (
            format!("SecAction id:2,ctl:ruleRemoveTargetById=1;ARGS:{long_name}\n{many_rules}"),
            "too much memory",
        ),
        (
            format!(
                "{long_variable}SecRule ARGS \"@streq {}\" id:2",
                "%{tx.a}".repeat(5_000)
            ),
            "too much memory",
        ),
        (
            format!(
                "SecRule ARGS [a-i][a-i][a-i]{} id:1",
                r"aaaaaaaaaaaaaaaa\b".repeat(500)
            ),
            "too much memory",
        ),
        (
            format!("SecRule {} @detectXSS id:1", named.join("|")),
            "too much memory",
        ),
        ("SecMarker a\n".repeat(70_000), "too much memory"),
        (
            format!("SecRule ARGS {} id:1", "a".repeat(200_000)),
            "longer than 128 KiB",
        ),
        (
            format!("SecRule ARGS a id:1{}", ",t:hexEncode".repeat(40)),
            "at most 32 transformations",
        ),
        ("SecRule ARGS:/a{9999}/ a id:1".to_owned(), "too large"),
    ] {
        let mut files = Files::default();
        files.insert("own.conf", text.as_str());
        files.insert("large.data", "a".repeat(1 << 20));
        let compiled =
            RuleSet::parse(&files).and_then(|rules| Program::compile(&rules, &Settings::new(1)));
        let errors = compiled.map(drop).err().unwrap_or_default();
        assert!(
            errors.iter().any(|error| error.message.contains(cause)),
            "{text:.80}: {errors:?}"
        );
    }
}

#[test]
fn a_value_that_rules_double_ends_the_inspection() {
    let doubled = "SecAction \"id:2,phase:1,setvar:tx.a=%{tx.a}%{tx.a}\"\n".repeat(60);
    let doubled_at_once =
        "SecAction id:2,phase:1,setvar:tx.a=%{request_method}\nSecAction id:3,phase:1".to_owned()
            + &",setvar:tx.a=%{tx.a}%{tx.a}".repeat(60);
    let encoded = format!(
        "SecRule TX:a \"@streq b\" \"id:2,phase:1{}\"",
        ",t:hexEncode".repeat(32)
    );
    for rules in [doubled, doubled_at_once, encoded] {
        let program =
            compile(&format!("SecAction id:1,phase:1,setvar:tx.a=aaaa\n{rules}")).unwrap();
        let mut inspection = Inspection::new(Arc::new(program), Vec::new().into(), 5);
        inspection.begin(Phase::Head);
        let progress = inspection.advance(&request(), &mut Scratch::default(), usize::MAX);
        assert_eq!(progress, Progress::TooMuch, "{rules:.80}");
    }
}
