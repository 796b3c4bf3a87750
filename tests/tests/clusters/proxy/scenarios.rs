//! Runs the scenarios in `tests/scenarios` on one node. `PHALANX_SCENARIO` selects the files whose
//! names contain this text.

use std::path::Path;

use phalanx_tests::scenario::{Scenario, ScenarioRunner};

#[test]
fn every_scenario_has_the_expected_responses() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    let runner = ScenarioRunner::default();
    let mut differences = Vec::new();
    let mut scenarios = Scenario::read_all(&folder);
    if let Ok(name) = std::env::var("PHALANX_SCENARIO") {
        scenarios.retain(|(file, _)| file.contains(&name));
    }
    assert!(!scenarios.is_empty(), "no scenario in {}", folder.display());

    for (file, scenario) in scenarios {
        let found = scenario.map_or_else(|error| vec![error], |scenario| runner.run(&scenario));
        differences.extend(
            found
                .into_iter()
                .map(|difference| format!("{file}: {difference}")),
        );
    }
    assert!(differences.is_empty(), "\n{}", differences.join("\n"));
}

#[test]
fn differences_are_reported_with_their_steps() {
    let runner = ScenarioRunner::default();
    let run = |text: &str| match Scenario::read(text) {
        Ok(scenario) => runner.run(&scenario),
        Err(error) => vec![error],
    };
    let config = r#"
about: A scenario that is wrong.
origins: {blue: {}}
config: {version: 1, upstreams: {o: {targets: [{address: <origin.blue>}]}}, routes: {all: {upstream: o}}}
"#;
    let steps = r#"
steps:
  - send: GET /fine
    expect: {status: 200, body: blue, seen: [{origin: blue, target: /fine}]}
  - send: GET /a
    expect: {status: 404, body: red, headers: {x-a: b}, problem: no_route, shares: {red: 1},
             seen: [{origin: blue, method: PUT, headers: {via: null}}]}
  - apply: {version: 1, routes: {all: {colour: blue}}}
"#;
    let differences = run(&format!("{config}{steps}"));
    let expected = [
        "the status is 200, not 404",
        "x-a is [], not [\"b\"]",
        "the body is \"blue\", not \"red\"",
        "the problem's type",
        "the problem's code",
        "the problem has no title",
        "the problem has the content type None",
        "the method \"GET\", not \"PUT\"",
        "via is [\"1.1 phalanx\"], not []",
        "the shares are {\"blue\": 1}, not {\"red\": 1}",
    ];
    for expected in expected {
        let found = differences.iter().any(|difference| {
            difference.starts_with("step 2 (GET /a): ") && difference.contains(expected)
        });
        assert!(found, "{expected} is not reported: {differences:#?}");
    }
    assert!(
        differences
            .last()
            .unwrap()
            .starts_with("step 3 (apply): the config was rejected: "),
        "{differences:#?}"
    );
    assert!(
        !differences
            .iter()
            .any(|difference| difference.starts_with("step 1")),
        "{differences:#?}"
    );
    assert!(run(&format!("{config}steps: [{{sned: GET /}}]"))[0].contains("unknown field `sned`"));
}
