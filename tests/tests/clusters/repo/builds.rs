//! The tests reuse the build of the demo, and a release has no feature for tests
//! (docs/design/build.md#one-build). A release has the features that make its libraries fast.

use std::{collections::BTreeSet, fs, process::Command};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// The features without which a library on the path of a request runs scalar or slower code.
const FAST_FEATURES: &[(&str, &[&str])] = &[
    ("aho-corasick", &["perf-literal", "std"]),
    ("bytecount", &["runtime-dispatch-simd"]),
    ("crc32fast", &["std"]),
    ("flate2", &["runtime_detection", "zlib-rs"]),
    ("httparse", &["std"]),
    ("memchr", &["std"]),
    ("regex", &["perf"]),
    ("regex-automata", &["hybrid", "perf"]),
    ("zlib-rs", &["std"]),
];
/// The features that would replace the assembly of a library by portable code.
const SLOW_FEATURES: &[(&str, &str)] = &[("zstd-sys", "no_asm")];

/// Returns a line with the name, version and features of each crate that cargo would compile.
fn resolve(options: &str) -> BTreeSet<String> {
    let mut tree = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    tree.args([
        "tree", "--locked", "--color", "never", "--prefix", "none", "--format", "{p} {f}",
    ]);

    let output = tree
        .args(options.split(' '))
        .current_dir(ROOT)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );

    // The mark is on a crate that was listed before.
    let lines = String::from_utf8(output.stdout)
        .unwrap()
        .replace(" (*)", "");
    lines.lines().map(str::to_owned).collect()
}

#[test]
fn dev_dependencies_add_no_feature_to_a_crate_of_the_demo() {
    let demo = resolve("--edges no-dev");
    let tests = resolve("--workspace");
    let changed: Vec<_> = demo.difference(&tests).collect();
    assert!(
        changed.is_empty(),
        "add the features of the tests to gateway/testkit: {changed:#?}"
    );
}

#[test]
fn the_profile_of_the_tests_changes_nothing() {
    for file in ["Cargo.toml", ".cargo/config.toml"] {
        let text = fs::read_to_string(format!("{ROOT}/{file}")).unwrap();
        assert!(
            !text.contains("[profile.test"),
            "{file}: change the profile `dev` instead"
        );
    }
}

#[test]
fn the_dockerfile_has_the_compiler_of_the_checkout() {
    let toolchain = fs::read_to_string(format!("{ROOT}/rust-toolchain.toml")).unwrap();
    let channel = toolchain
        .lines()
        .find_map(|line| line.strip_prefix("channel = "))
        .unwrap();
    let base = format!("FROM rust:{}-", channel.trim_matches('"'));
    let dockerfile = fs::read_to_string(format!("{ROOT}/Dockerfile")).unwrap();
    assert!(dockerfile.contains(&base), "the Dockerfile needs `{base}`");
}

#[test]
fn a_release_has_no_test_clock() {
    let has_test_clock = |options: &str| {
        resolve(options)
            .iter()
            .any(|line| line.starts_with("tokio ") && line.contains("test-util"))
    };
    assert!(has_test_clock("--package testkit --edges no-dev"));
    assert!(!has_test_clock(
        "--package gwnode --package ctl --edges no-dev"
    ));
}

#[test]
fn a_release_runs_the_vector_code_of_its_libraries() {
    let release = resolve("--package gwnode --edges normal,no-proc-macro");
    let features_of = |name: &str| {
        let prefix = format!("{name} v");
        let lines = release.iter().filter(|line| line.starts_with(&prefix));
        let features: Vec<BTreeSet<&str>> = lines
            .map(|line| line.split([' ', ',']).skip(2).collect())
            .collect();
        assert!(!features.is_empty(), "gwnode no longer uses {name}");
        features
    };

    for (name, needed) in FAST_FEATURES {
        for features in features_of(name) {
            let has_all = needed.iter().all(|feature| features.contains(feature));
            assert!(has_all, "{name} needs the features {needed:?}");
        }
    }
    for (name, slow) in SLOW_FEATURES {
        for features in features_of(name) {
            assert!(!features.contains(slow), "{name} has the feature {slow}");
        }
    }
}
