//! Checks the layer rules of docs/inside/architecture.md: which crate may use which other crates
//! and libraries.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use cargo_metadata::{DependencyKind, MetadataCommand};
use syn::{
    Attribute, ItemMod, UseTree,
    visit::{self, Visit},
};

/// For each crate of the workspace, the crates of the workspace that it may use.
const LAYERS: &[(&str, &[&str])] = &[
    ("yaml", &[]),
    ("model", &["yaml"]),
    ("cache", &[]),
    ("limits", &[]),
    ("expression", &[]),
    ("import", &["model", "yaml"]),
    ("formats", &["expression"]),
    ("transcode", &[]),
    ("contract", &["expression", "panics", "yaml"]),
    ("waf", &[]),
    (
        "gateway",
        &[
            "cache",
            "contract",
            "expression",
            "formats",
            "journal",
            "limits",
            "model",
            "panics",
            "traffic",
            "transcode",
            "waf",
        ],
    ),
    ("cluster-proto", &["model"]),
    ("traffic", &[]),
    ("journal", &[]),
    ("panics", &[]),
    ("raft", &["cluster-proto", "journal", "model", "panics"]),
    ("ctl", &["import", "model", "waf", "yaml"]),
    (
        "node",
        &["cluster-proto", "gateway", "journal", "limits", "model", "panics", "raft", "traffic", "yaml"],
    ),
    ("tests", &["limits", "yaml"]),
    ("chaos", &["tests"]),
    ("xtask", &[]),
    (
        "fuzz",
        &[
            "cluster-proto",
            "contract",
            "expression",
            "formats",
            "gateway",
            "import",
            "journal",
            "limits",
            "model",
            "node",
            "raft",
            "traffic",
            "transcode",
            "waf",
            "yaml",
        ],
    ),
    (
        "microbench",
        &["contract", "expression", "formats", "gateway", "limits", "model", "tests", "traffic", "waf"],
    ),
];

/// Libraries that only some crates may use.
const OWNED: [(&str, &[&str]); 7] = [
    ("openraft", &["raft"]),
    ("sled", &["raft"]),
    ("bincode", &["raft"]),
    ("chitchat", &["fuzz", "node"]),
    ("tonic", &["cluster-proto", "node", "raft"]),
    ("prost", &["cluster-proto", "fuzz", "journal", "raft", "traffic", "yaml"]),
    // `waf` only implements the traits with which quick-xml reads. A test below checks that.
    ("tokio", &["ctl", "fuzz", "gateway", "microbench", "node", "panics", "raft", "waf"]),
];

type Uses = BTreeMap<String, BTreeSet<String>>;

/// Returns all dependencies that violate the rules.
fn violations(uses: &Uses) -> Vec<String> {
    let mut violations = Vec::new();
    for (krate, used) in uses {
        let Some((_, may)) = LAYERS.iter().find(|(name, _)| name == krate) else {
            violations
                .push(format!("{krate} has no layer: give it one here and in docs/inside/architecture.md"));
            continue;
        };
        for other in used {
            let ours = LAYERS.iter().any(|(name, _)| name == other);
            if ours && !may.contains(&other.as_str()) {
                violations.push(format!("{krate} uses {other}, which is not in a layer below"));
            }
            let owners = OWNED.iter().find(|(name, _)| name == other).map(|(_, owners)| *owners);
            if owners.is_some_and(|owners| !owners.contains(&krate.as_str())) {
                violations.push(format!("{krate} uses {other}, which only other crates may use"));
            }
        }
    }
    violations
}

#[test]
fn every_crate_keeps_to_its_layer() {
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.toml");
    let metadata = MetadataCommand::new().manifest_path(manifest).no_deps().exec().unwrap();
    let normal = |kind: DependencyKind| kind == DependencyKind::Normal;
    let uses: Uses = metadata
        .packages
        .iter()
        .map(|package| {
            let used = package
                .dependencies
                .iter()
                .filter(|used| normal(used.kind))
                .map(|used| used.name.to_string());
            (package.name.to_string(), used.collect())
        })
        .collect();
    assert_eq!(uses.len(), LAYERS.len());
    assert_eq!(violations(&uses), Vec::<String>::new());
}

#[test]
fn a_dependency_on_a_higher_layer_is_found() {
    let uses =
        |krate: &str, other: &str| Uses::from([(krate.to_owned(), BTreeSet::from([other.to_owned()]))]);
    assert_eq!(violations(&uses("gateway", "model")).len(), 0);
    for (krate, other) in
        [("gateway", "raft"), ("model", "gateway"), ("node", "sled"), ("ctl", "tonic"), ("new", "model")]
    {
        assert_eq!(violations(&uses(krate, other)).len(), 1, "{krate} -> {other}");
    }
}

/// Returns the lines that name tokio in the sources of a folder.
fn lines_with_tokio(path: &Path) -> Vec<String> {
    if path.is_dir() {
        return fs::read_dir(path)
            .unwrap()
            .flat_map(|entry| lines_with_tokio(&entry.unwrap().path()))
            .collect();
    }
    let source = fs::read_to_string(path).unwrap_or_default();
    source.lines().filter(|line| line.contains("tokio")).map(str::to_owned).collect()
}

#[test]
fn the_firewall_uses_no_runtime_and_no_sockets() {
    let sources = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../engines/waf/src"));
    assert_eq!(lines_with_tokio(sources), ["use tokio::io::{AsyncBufRead, AsyncRead, ReadBuf};"]);
}

/// The rooms of `gateway/src`, from top to bottom. A room uses only the rooms below it.
const ROOMS: [&str; 12] = [
    "gateway", "server", "proxy", "settings", "plan", "policy", "upstream", "observe", "client", "tls",
    "message", "base",
];

/// Files outside the rooms: the root of the crate, and the entry points for benchmarks and fuzzing.
const NOT_IN_ROOMS: [&str; 3] = ["lib", "benching", "fuzzing"];

/// Collects the first segment after `crate` of every path in a file, without its tests.
#[derive(Default)]
struct Imports(BTreeSet<String>);

fn is_test(attribute: &Attribute) -> bool {
    attribute.path().is_ident("cfg")
        && attribute.parse_args::<syn::Path>().is_ok_and(|condition| condition.is_ident("test"))
}

impl<'a> Visit<'a> for Imports {
    fn visit_item_mod(&mut self, module: &'a ItemMod) {
        if !module.attrs.iter().any(is_test) {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_item_use(&mut self, item: &'a syn::ItemUse) {
        if let UseTree::Path(path) = &item.tree
            && path.ident == "crate"
        {
            self.add(&path.tree);
        }
    }

    fn visit_path(&mut self, path: &'a syn::Path) {
        if path.segments.len() > 1 && path.segments[0].ident == "crate" {
            self.0.insert(path.segments[1].ident.to_string());
        }
        visit::visit_path(self, path);
    }
}

impl Imports {
    fn add(&mut self, tree: &UseTree) {
        match tree {
            UseTree::Path(path) => drop(self.0.insert(path.ident.to_string())),
            UseTree::Name(name) => drop(self.0.insert(name.ident.to_string())),
            UseTree::Rename(name) => drop(self.0.insert(name.ident.to_string())),
            UseTree::Glob(_) => drop(self.0.insert("*".to_owned())),
            UseTree::Group(group) => group.items.iter().for_each(|tree| self.add(tree)),
        }
    }
}

/// Returns the imports in a source text that a file in this room must not have.
fn forbidden_imports(room: &str, source: &str) -> Vec<String> {
    let mut imports = Imports::default();
    imports.visit_file(&syn::parse_file(source).expect("Rust code"));
    let index = |room: &str| ROOMS.iter().position(|known| *known == room);
    let room = index(room).expect("a room in ROOMS");
    imports.0.into_iter().filter(|import| index(import).is_none_or(|import| import < room)).collect()
}

fn check_rooms(folder: &Path, room: Option<&str>, broken: &mut Vec<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        let room = room.unwrap_or(name);
        if path.is_dir() {
            check_rooms(&path, Some(room), broken);
        } else if !["tests", "test"].contains(&name) && !NOT_IN_ROOMS.contains(&room) {
            let source = fs::read_to_string(&path).unwrap();
            let path = path.display();
            broken.extend(forbidden_imports(room, &source).iter().map(|used| format!("{path} uses {used}")));
        }
    }
}

#[test]
fn rooms_of_the_data_plane_use_only_rooms_below_them() {
    let mut broken = Vec::new();
    check_rooms(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../gateway/src")), None, &mut broken);
    assert_eq!(broken, Vec::<String>::new());
}

#[test]
fn an_import_from_a_higher_room_is_found() {
    for (source, want) in [
        ("use crate::{base::timer, plan::Plan};", &["plan"][..]),
        ("fn f(_: crate::server::Server) { crate::message::x(); }", &["server"]),
        ("use crate::*;", &["*"]),
        ("#[cfg(test)] mod tests { use crate::plan::Plan; }", &[]),
    ] {
        assert_eq!(forbidden_imports("policy", source), want, "{source}");
    }
}
