//! Checks the layer rules of docs/inside/architecture.md: which crate may use which other crates
//! and libraries, and that the top-level modules of each crate have an order.

mod imports;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use cargo_metadata::{DependencyKind, MetadataCommand, Package};

use self::imports::Import;

/// For each crate of the workspace, the crates of the workspace that it may use.
const LAYERS: &[(&str, &[&str])] = &[
    ("base", &[]),
    ("backup-keys", &[]),
    ("yaml", &[]),
    ("model", &["base", "yaml"]),
    ("model-files", &["base", "model", "waf-engine", "yaml"]),
    ("kubernetes", &["base", "model"]),
    ("cache-engine", &["base"]),
    ("limits", &["base"]),
    ("floating", &["base"]),
    ("expression", &["base"]),
    ("import", &["base", "kubernetes", "model", "yaml"]),
    ("formats", &["expression"]),
    ("transcode", &["base"]),
    ("contract", &["base", "expression", "panics", "yaml"]),
    ("waf-engine", &["base"]),
    (
        "gateway-core",
        &[
            "base",
            "expression",
            "formats",
            "limits",
            "model",
            "panics",
            "resolver",
            "send-batch",
            "traffic",
        ],
    ),
    (
        "upstream",
        &[
            "base",
            "gateway-core",
            "limits",
            "model",
            "panics",
            "resolver",
        ],
    ),
    (
        "policy",
        &["base", "expression", "gateway-core", "model", "panics"],
    ),
    (
        "gateway-routes",
        &[
            "base",
            "expression",
            "gateway-core",
            "model",
            "panics",
            "policy",
            "traffic",
            "upstream",
        ],
    ),
    (
        "gateway-check",
        &[
            "base",
            "expression",
            "gateway-core",
            "gateway-routes",
            "model",
            "policy",
            "upstream",
        ],
    ),
    (
        "gateway-proxy",
        &[
            "base",
            "expression",
            "gateway-core",
            "gateway-routes",
            "journal",
            "limits",
            "model",
            "panics",
            "policy",
            "resolver",
            "traffic",
            "upstream",
        ],
    ),
    (
        "testkit",
        &["base", "gateway-proxy", "gateway-core", "model", "policy"],
    ),
    (
        "policies-auth",
        &["base", "expression", "model", "panics", "policy"],
    ),
    (
        "policies-cache",
        &[
            "base",
            "expression",
            "model",
            "panics",
            "policy",
            "cache-engine",
        ],
    ),
    ("policies-ext-proc", &["base", "model", "panics", "policy"]),
    (
        "policies-http",
        &["base", "expression", "model", "panics", "policy"],
    ),
    (
        "policies-limits",
        &["base", "expression", "model", "panics", "policy", "limits"],
    ),
    ("policies-signature", &["model", "policy"]),
    (
        "policies-transform",
        &[
            "base",
            "expression",
            "model",
            "panics",
            "policy",
            "contract",
            "formats",
            "transcode",
        ],
    ),
    (
        "policies-waf",
        &[
            "base",
            "expression",
            "model",
            "panics",
            "policy",
            "waf-engine",
        ],
    ),
    (
        "policies-standard",
        &[
            "policies-auth",
            "policies-cache",
            "policies-ext-proc",
            "policies-http",
            "policies-limits",
            "policies-signature",
            "policies-transform",
            "policies-waf",
            "policy",
        ],
    ),
    ("cluster-proto", &["model"]),
    ("traffic", &["base"]),
    ("verdict", &["base", "model", "traffic"]),
    ("journal", &["base"]),
    ("send-batch", &[]),
    ("panics", &["base"]),
    ("resolver", &[]),
    (
        "raft",
        &[
            "base",
            "cluster-proto",
            "journal",
            "model",
            "panics",
            "resolver",
        ],
    ),
    ("announcer", &["base", "floating"]),
    (
        "discovery",
        &[
            "base",
            "gateway-core",
            "kubernetes",
            "model",
            "panics",
            "resolver",
            "upstream",
        ],
    ),
    (
        "ctl",
        &[
            "backup-keys",
            "base",
            "model-files",
            "import",
            "model",
            "resolver",
            "waf-engine",
            "yaml",
        ],
    ),
    (
        "node",
        &[
            "announcer",
            "backup-keys",
            "base",
            "cluster-proto",
            "model-files",
            "discovery",
            "floating",
            "gateway-check",
            "gateway-proxy",
            "journal",
            "limits",
            "model",
            "panics",
            "policy",
            "raft",
            "resolver",
            "traffic",
            "verdict",
            "yaml",
        ],
    ),
    ("gwnode", &["node", "policies-standard"]),
    (
        "webhook-policy",
        &["model", "node", "policies-standard", "policy"],
    ),
    ("tests", &["limits", "yaml"]),
    ("chaos", &["tests"]),
    ("mock-provider", &[]),
    ("seeded-proptest", &[]),
    ("xtask", &["send-batch"]),
    (
        "fuzz",
        &[
            "announcer",
            "base",
            "cluster-proto",
            "contract",
            "expression",
            "floating",
            "formats",
            "gateway-check",
            "gateway-proxy",
            "gateway-core",
            "import",
            "journal",
            "limits",
            "model",
            "node",
            "policies-standard",
            "policies-auth",
            "policies-ext-proc",
            "policies-limits",
            "policy",
            "raft",
            "traffic",
            "transcode",
            "waf-engine",
            "yaml",
        ],
    ),
    (
        "microbench",
        &[
            "base",
            "contract",
            "expression",
            "formats",
            "gateway-check",
            "gateway-proxy",
            "gateway-core",
            "limits",
            "model",
            "policies-standard",
            "tests",
            "traffic",
            "upstream",
            "waf-engine",
        ],
    ),
];

/// Libraries that only some crates may use.
const OWNED: [(&str, &[&str]); 11] = [
    ("openraft", &["raft"]),
    ("openraft-rt-tokio", &["raft"]),
    ("sled", &["raft"]),
    ("bincode", &["limits", "raft"]),
    ("chitchat", &["fuzz", "node"]),
    ("kube", &["discovery"]),
    ("hickory-proto", &["resolver"]),
    ("hickory-resolver", &["resolver"]),
    ("tonic", &["cluster-proto", "node", "raft"]),
    (
        "prost",
        &[
            "cluster-proto",
            "fuzz",
            "journal",
            "policies-ext-proc",
            "raft",
            "traffic",
        ],
    ),
    // `waf-engine` only implements the traits with which quick-xml reads. A test below checks that.
    (
        "tokio",
        &[
            "announcer",
            "ctl",
            "discovery",
            "fuzz",
            "gateway-proxy",
            "gateway-core",
            "microbench",
            "node",
            "panics",
            "policies-auth",
            "policies-cache",
            "policies-ext-proc",
            "policies-http",
            "policies-limits",
            "policies-waf",
            "policy",
            "raft",
            "resolver",
            "testkit",
            "upstream",
            "waf-engine",
        ],
    ),
];

type Uses = BTreeMap<String, BTreeSet<String>>;

/// Returns all dependencies that violate the rules.
fn violations(uses: &Uses) -> Vec<String> {
    let mut violations = Vec::new();
    for (krate, used) in uses {
        let Some((_, may)) = LAYERS.iter().find(|(name, _)| name == krate) else {
            violations.push(format!(
                "{krate} has no layer: give it one here and in docs/inside/architecture.md"
            ));
            continue;
        };
        for other in used {
            let ours = LAYERS.iter().any(|(name, _)| name == other);
            if ours && !may.contains(&other.as_str()) {
                violations.push(format!(
                    "{krate} uses {other}, which is not in a layer below"
                ));
            }

            let owners = OWNED
                .iter()
                .find(|(name, _)| name == other)
                .map(|(_, owners)| *owners);
            if owners.is_some_and(|owners| !owners.contains(&krate.as_str())) {
                violations.push(format!(
                    "{krate} uses {other}, which only other crates may use"
                ));
            }
        }
    }
    violations
}

fn packages() -> Vec<Package> {
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.toml");
    MetadataCommand::new()
        .manifest_path(manifest)
        .no_deps()
        .exec()
        .unwrap()
        .packages
}

#[test]
fn every_crate_keeps_to_its_layer() {
    let dependencies = |package: &Package| {
        let normal = package
            .dependencies
            .iter()
            .filter(|used| used.kind == DependencyKind::Normal);
        (
            package.name.to_string(),
            normal.map(|used| used.name.to_string()).collect(),
        )
    };
    let uses: Uses = packages().iter().map(dependencies).collect();
    assert_eq!(uses.len(), LAYERS.len());
    assert_eq!(violations(&uses), Vec::<String>::new());
}

#[test]
fn no_crate_in_the_gateway_folder_depends_on_a_crate_in_the_node_folder() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut data_plane = packages();
    data_plane.retain(|package| package.manifest_path.starts_with(root.join("gateway")));
    assert!(!data_plane.is_empty());

    for package in &data_plane {
        // This includes the dependencies of tests and build scripts.
        for dependency in &package.dependencies {
            let Some(path) = &dependency.path else {
                continue;
            };
            assert!(
                !path.starts_with(root.join("node")),
                "{} uses {}, which is in node/",
                package.name,
                dependency.name
            );
        }
    }
}

#[test]
fn built_in_policies_may_use_only_the_interface_that_users_have() {
    for (krate, may) in LAYERS
        .iter()
        .filter(|(name, _)| name.starts_with("policies-"))
    {
        assert!(
            !may.iter().any(|other| [
                "gateway-proxy",
                "gateway-routes",
                "gateway-core",
                "upstream"
            ]
            .contains(other)),
            "{krate}"
        );
    }
}

#[test]
fn a_dependency_on_a_higher_layer_is_found() {
    let uses = |krate: &str, other: &str| {
        Uses::from([(krate.to_owned(), BTreeSet::from([other.to_owned()]))])
    };
    assert_eq!(violations(&uses("gateway-proxy", "model")).len(), 0);
    for (krate, other) in [
        ("gateway-proxy", "raft"),
        ("model", "gateway-proxy"),
        ("node", "sled"),
        ("ctl", "tonic"),
        ("new", "model"),
    ] {
        assert_eq!(
            violations(&uses(krate, other)).len(),
            1,
            "{krate} -> {other}"
        );
    }
}

/// Returns the lines with this text in the sources of a folder.
fn lines_with(text: &str, path: &Path) -> Vec<String> {
    if path.is_dir() {
        return fs::read_dir(path)
            .unwrap()
            .flat_map(|entry| lines_with(text, &entry.unwrap().path()))
            .collect();
    }
    let source = fs::read_to_string(path).unwrap_or_default();
    source
        .lines()
        .filter(|line| line.contains(text))
        .map(str::to_owned)
        .collect()
}

#[test]
fn the_firewall_uses_no_runtime_and_no_sockets() {
    let sources = Path::new(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../policies/waf/engine/src"
    ));
    assert_eq!(
        lines_with("tokio::", sources),
        ["use tokio::io::{AsyncBufRead, AsyncRead, ReadBuf};"]
    );
}

fn imports_of_crate(root: &Path) -> BTreeSet<Import> {
    imports::find(&fs::read_to_string(root).unwrap(), root.parent().unwrap())
}

#[test]
fn no_crate_has_a_circle_between_its_top_level_modules() {
    let mut report = String::new();
    for target in packages().iter().flat_map(|package| &package.targets) {
        if target.is_lib() || target.is_bin() {
            for import in imports::in_circles(&imports_of_crate(target.src_path.as_std_path())) {
                report += &format!("\n{}: {import}", target.name);
            }
        }
    }
    assert!(
        report.is_empty(),
        "these imports form circles; move shared items below their users:{report}"
    );
}

#[test]
fn the_commands_of_gwctl_have_no_circle() {
    let sources = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../ctl/src"));
    let imports = imports::find_within("command", sources);
    assert!(!imports.is_empty());

    let circles: Vec<String> = imports::in_circles(&imports)
        .iter()
        .map(ToString::to_string)
        .collect();
    assert!(
        circles.is_empty(),
        "move shared items to `output` or `input`: {circles:#?}"
    );
}

#[test]
fn a_circle_is_found_through_any_kind_of_path() {
    let circle = |code: &str| {
        let source = format!(
            "pub use a::A; mod a {{ use crate::b::B; }} mod b {{ {code} }} mod c {{ use crate::A; \
             }}"
        );
        let imports = imports::find(&source, Path::new(""));
        imports::in_circles(&imports)
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        circle("use crate::A;"),
        ["a -> b: a uses crate::b::B", "b -> a: b uses crate::A"]
    );
    for (code, imports) in [
        ("use super::{a::A as Other};", 2),
        ("mod inner { fn f(_: super::super::A) {} }", 2),
        ("fn f() { println!(\"{}\", crate::a::NAME); }", 2),
        ("use crate::c;", 3),
        ("use crate::*;", 1),
        ("mod inner { use super::*; }", 0),
        ("#[cfg(test)] mod tests { use crate::A; }", 0),
    ] {
        assert_eq!(circle(code).len(), imports, "{code}");
    }
}

/// The layers of the package `gateway-proxy`, from top to bottom. A layer uses only the layers
/// below it.
const GATEWAY_LAYERS: &[&str] = &["gateway", "server", "proxy", "settings"];

/// Returns the imports that do not lead to a lower layer. Fuzzing may use all layers.
fn upward_imports(imports: &BTreeSet<Import>) -> Vec<String> {
    let level = |module: &str| GATEWAY_LAYERS.iter().position(|layer| *layer == module);
    let is_allowed = |import: &Import| {
        import.from == "fuzzing"
            || level(&import.from)
                .zip(level(&import.to))
                .is_some_and(|(from, to)| from < to)
    };
    imports
        .iter()
        .filter(|import| !is_allowed(import))
        .map(ToString::to_string)
        .collect()
}

#[test]
fn layers_of_the_data_plane_use_only_layers_below_them() {
    let root = Path::new(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../gateway/proxy/src/lib.rs"
    ));
    assert_eq!(
        upward_imports(&imports_of_crate(root)),
        Vec::<String>::new()
    );
}

#[test]
fn an_import_from_a_higher_layer_is_found() {
    let imports = imports::find(
        "mod proxy { use crate::{settings::Settings, server::Server}; }",
        Path::new(""),
    );
    assert_eq!(
        upward_imports(&imports),
        ["proxy -> server: proxy uses crate::server::Server"]
    );
}
