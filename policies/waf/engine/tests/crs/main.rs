//! Runs regression tests in the format of the OWASP Core Rule Set (CRS): those in `tests/sample`,
//! or those in the unpacked source archive of CRS 4 that `CRS_DIR` names.
//!
//! ```sh
//! CRS_DIR=$PWD/coreruleset-4.28.0 cargo test --release -p waf-engine -- --nocapture
//! ```

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod body;
mod case;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use waf_engine::{
    Progress,
    request::Request,
    rules::{Exception, Files, Inspection, Phase, Program, RuleSet, Scratch, Settings},
};

use crate::case::{Case, Expectation};

/// Of the 4,966 tests in CRS 4.28.0, libmodsecurity 3.0.15 fails 70, which is one in 71. The sample
/// has fewer tests than this, so all of them must pass.
const TESTS_PER_FAILURE: usize = 71;

/// The settings that the tests expect, according to their README.
const VARIABLES: [(&str, &str); 7] = [
    ("early_blocking", "0"),
    ("arg_name_length", "100"),
    ("arg_length", "400"),
    ("total_arg_length", "64000"),
    ("max_num_args", "255"),
    ("max_file_size", "64100"),
    ("combined_file_sizes", "65535"),
];

fn read_rules(folder: &Path) -> Files {
    let mut files = Files::default();
    files.insert(
        "crs-setup.conf",
        std::fs::read(folder.join("crs-setup.conf.example")).unwrap(),
    );
    for entry in std::fs::read_dir(folder.join("rules")).unwrap() {
        let path = entry.unwrap().path();
        if path
            .extension()
            .is_some_and(|end| end == "conf" || end == "data")
        {
            let name = path.file_name().unwrap().to_string_lossy();
            files.insert(format!("rules/{name}"), std::fs::read(&path).unwrap());
        }
    }
    files
}

fn find_tests(folder: &Path, tests: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            find_tests(&path, tests);
        } else if path.extension().is_some_and(|end| end == "yaml") {
            tests.push(path);
        }
    }
    tests.sort();
}

fn inspect(
    program: &Arc<Program>,
    exceptions: &[Exception],
    case: &Case,
    scratch: &mut Scratch,
) -> Inspection {
    let mut inspection = Inspection::new(program.clone(), exceptions.into(), 5);
    let request = Request {
        response: case.response(),
        ..case.request.clone()
    };
    for phase in [
        Phase::Head,
        Phase::Body,
        Phase::ResponseHead,
        Phase::ResponseBody,
        Phase::End,
    ] {
        inspection.begin(phase);
        while inspection.advance(&request, scratch, 100_000) == Progress::More {}
    }
    inspection
}

/// Returns the rules and their tests.
fn read_suite() -> (RuleSet, Vec<Case>) {
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sample");
    let folder = PathBuf::from(std::env::var_os("CRS_DIR").unwrap_or_else(|| sample.into()));
    let mut tests = Vec::new();
    find_tests(&folder.join("tests/regression/tests"), &mut tests);
    let cases: Vec<Case> = tests.iter().flat_map(|path| case::read(path)).collect();
    assert!(!cases.is_empty(), "{} has no tests", folder.display());
    (RuleSet::parse(&read_rules(&folder)).unwrap(), cases)
}

/// `gwctl waf explain` suggests an exception for each finding.
#[test]
fn exceptions_for_all_findings_let_a_request_pass() {
    let (rules, cases) = read_suite();
    let settings = Settings {
        last_phase: Phase::ResponseBody,
        ..Settings::new(4)
    };
    let program = Arc::new(Program::compile(&rules, &settings).unwrap());
    let mut scratch = Scratch::default();
    let mut denied = 0;
    let mut failed = Vec::new();
    for case in &cases {
        let found = inspect(&program, &[], case, &mut scratch);
        if !found.is_denied() {
            continue;
        }
        denied += 1;

        let is_sum = |tags: &[String]| tags.iter().any(|tag| tag == "anomaly-evaluation");
        let findings = found
            .findings()
            .iter()
            .filter(|finding| !is_sum(&finding.tags));
        let exceptions: Vec<Exception> = findings
            .map(|finding| {
                let target = (!finding.target.is_empty()).then_some(&*finding.target);
                Exception::for_rules(&[finding.rule], target).unwrap()
            })
            .collect();
        let rest = inspect(&program, &exceptions, case, &mut scratch);
        if rest.is_denied() {
            let describe = |finding: &waf_engine::rules::Finding| {
                format!("{} {}", finding.rule, finding.target)
            };
            let rest: Vec<String> = rest.findings().iter().map(describe).collect();
            failed.push(format!("{}: {}", case.name, rest.join(", ")));
        }
    }
    assert!(denied > cases.len() / 5, "{denied}");
    assert!(
        failed.is_empty(),
        "{} of {denied}: {failed:#?}",
        failed.len()
    );
}

#[test]
fn regression_tests_pass() {
    let (rules, cases) = read_suite();
    let settings = Settings {
        last_phase: Phase::End,
        ignored_rules: Vec::new(),
        variables: VARIABLES
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .to_vec(),
        ..Settings::new(4)
    };
    let program = Arc::new(Program::compile(&rules, &settings).unwrap());
    let mut scratch = Scratch::default();
    let mut passed = 0;
    let mut failed = BTreeMap::new();
    for case in &cases {
        let inspection = inspect(&program, &[], case, &mut scratch);
        let ids: Vec<u32> = inspection
            .findings()
            .iter()
            .map(|finding| finding.rule)
            .collect();
        let is_met = match &case.expectation {
            Expectation::Rules { matching, others } => {
                matching.iter().all(|id| ids.contains(id))
                    && !others.iter().any(|id| ids.contains(id))
            }
            Expectation::ServerRefuses => true,
        };
        if is_met {
            passed += 1;
        } else {
            failed.insert(
                case.name.clone(),
                format!("{:?}, but found {ids:?}", case.expectation),
            );
        }
    }

    for (name, difference) in &failed {
        println!("{name}: expected {difference}");
    }
    println!("{passed} of {} tests pass", cases.len());
    assert!(failed.len() <= cases.len() / TESTS_PER_FAILURE);
}
