//! Finds the imports between the top-level modules of a crate. Unit tests are left out.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, fs,
    path::{Path, PathBuf},
};

use syn::{
    Attribute, Expr, ImplItemFn, Item, ItemMod, ItemUse, Macro, Token, UseTree,
    punctuated::Punctuated,
    visit::{self, Visit},
};

/// A path in one top-level module that leads out of that module.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Import {
    pub(super) from: String,
    /// A top-level module, an item that the crate root defines, or `*`.
    pub(super) to: String,
    /// The module that has the path, and the path from the crate root.
    description: String,
}

impl fmt::Display for Import {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} -> {}: {}", self.from, self.to, self.description)
    }
}

/// Returns the imports of the crate with this root. The files of its modules are in `folder`.
pub(super) fn find(root_source: &str, folder: &Path) -> BTreeSet<Import> {
    let mut collector = Collector {
        folder: folder.to_owned(),
        ..Collector::default()
    };
    collector.visit_file(&syn::parse_file(root_source).unwrap());

    let Collector {
        paths, reexports, ..
    } = collector;
    assert!(
        !reexports.contains_key("*"),
        "{}: list the names that the root imports",
        folder.display()
    );

    let modules: BTreeSet<&String> = paths
        .iter()
        .filter_map(|(module, _)| module.first())
        .collect();
    let imports = paths.iter().filter_map(|(module, path)| {
        let from = module.first()?;
        let first = path.first()?;
        // In `a::b`, `a` is a module even if the root also re-exports a function with this name.
        let is_module = modules.contains(first);
        let to = reexports.get(first).filter(|_| !is_module).unwrap_or(first);
        let description = format!("{} uses crate::{}", module.join("::"), path.join("::"));
        (from != to).then(|| Import {
            from: from.clone(),
            to: to.clone(),
            description,
        })
    });
    imports.collect()
}

/// Returns the imports between the submodules of `parent`, a top-level module in `folder`.
pub(super) fn find_within(parent: &str, folder: &Path) -> BTreeSet<Import> {
    let mut collector = Collector {
        folder: folder.to_owned(),
        ..Collector::default()
    };
    collector.visit_file(&syn::parse_file(&format!("mod {parent};")).unwrap());

    let mut imports = BTreeSet::new();
    for (module, path) in &collector.paths {
        if let [_, from, ..] = module.as_slice()
            && let [top_level, to, ..] = path.as_slice()
            && top_level == parent
            && from != to
        {
            imports.insert(Import {
                from: from.clone(),
                to: to.clone(),
                description: format!("{} uses crate::{}", module.join("::"), path.join("::")),
            });
        }
    }
    imports
}

/// Returns the imports that are part of a circle. A glob import of the root could hide one.
pub(super) fn in_circles(imports: &BTreeSet<Import>) -> Vec<&Import> {
    let edges: BTreeSet<(&str, &str)> = imports
        .iter()
        .map(|import| (&*import.from, &*import.to))
        .collect();
    let leads_back = |import: &Import| {
        let mut seen = BTreeSet::new();
        let mut pending = vec![&*import.to];
        while let Some(module) = pending.pop() {
            if seen.insert(module) {
                pending.extend(
                    edges
                        .iter()
                        .filter(|(from, _)| *from == module)
                        .map(|(_, to)| *to),
                );
            }
        }
        seen.contains(&*import.from)
    };
    imports
        .iter()
        .filter(|import| import.to == "*" || leads_back(import))
        .collect()
}

#[derive(Default)]
struct Collector {
    folder: PathBuf,
    /// The module that is being visited.
    module: Vec<String>,
    /// Pairs of a module and a path in it, both from the crate root.
    paths: BTreeSet<(Vec<String>, Vec<String>)>,
    /// For each name that the crate root imports, the first segment of its path.
    reexports: BTreeMap<String, String>,
}

impl Collector {
    fn add_path(&mut self, path: &[String]) {
        let supers = path
            .iter()
            .take_while(|segment| *segment == "super")
            .count();
        let resolved = match path.first().map(String::as_str) {
            Some("crate") => path[1..].to_vec(),
            Some("super") => [&self.module[..self.module.len() - supers], &path[supers..]].concat(),
            _ => return,
        };
        self.paths.insert((self.module.clone(), resolved));
    }

    fn add_use(&mut self, prefix: &[String], tree: &UseTree) {
        let with = |segment: String| [prefix, &[segment]].concat();
        let (path, name) = match tree {
            UseTree::Path(path) => return self.add_use(&with(path.ident.to_string()), &path.tree),
            UseTree::Group(group) => {
                for tree in &group.items {
                    self.add_use(prefix, tree);
                }
                return;
            }
            UseTree::Name(name) => (with(name.ident.to_string()), name.ident.to_string()),
            UseTree::Rename(name) => (with(name.ident.to_string()), name.rename.to_string()),
            UseTree::Glob(_) => (with("*".to_owned()), "*".to_owned()),
        };
        if !self.module.is_empty() {
            self.add_path(&path);
        } else if let Some(first) = path
            .iter()
            .find(|segment| !["crate", "self"].contains(&segment.as_str()))
        {
            self.reexports.insert(name, first.clone());
        }
    }
}

fn is_test(attributes: &[Attribute]) -> bool {
    let mut conditions = attributes
        .iter()
        .filter(|attribute| attribute.path().is_ident("cfg"));
    conditions.any(|cfg| {
        cfg.parse_args::<syn::Path>()
            .is_ok_and(|condition| condition.is_ident("test"))
    })
}

impl Visit<'_> for Collector {
    fn visit_item(&mut self, item: &Item) {
        let attributes: &[Attribute] = match item {
            Item::Mod(item) => &item.attrs,
            Item::Use(item) => &item.attrs,
            Item::Fn(item) => &item.attrs,
            Item::Impl(item) => &item.attrs,
            _ => &[],
        };
        if !is_test(attributes) {
            visit::visit_item(self, item);
        }
    }

    fn visit_impl_item_fn(&mut self, function: &ImplItemFn) {
        if !is_test(&function.attrs) {
            visit::visit_impl_item_fn(self, function);
        }
    }

    fn visit_item_mod(&mut self, module: &ItemMod) {
        self.module.push(module.ident.to_string());
        if module.content.is_some() {
            visit::visit_item_mod(self, module);
        } else if !module
            .attrs
            .iter()
            .any(|attribute| attribute.path().is_ident("path"))
        {
            let path = self.folder.join(self.module.join("/"));
            let source = fs::read_to_string(path.with_extension("rs"))
                .or_else(|_| fs::read_to_string(path.join("mod.rs")))
                .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            self.visit_file(&syn::parse_file(&source).unwrap());
        }
        self.module.pop();
    }

    fn visit_item_use(&mut self, item: &ItemUse) {
        self.add_use(&[], &item.tree);
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.add_path(
            &path
                .segments
                .iter()
                .map(|segment| segment.ident.to_string())
                .collect::<Vec<_>>(),
        );
        visit::visit_path(self, path);
    }

    /// Also visits the arguments, if they are expressions, as in `format!`.
    fn visit_macro(&mut self, call: &Macro) {
        self.visit_path(&call.path);
        let arguments = call.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated);
        for argument in arguments.iter().flatten() {
            self.visit_expr(argument);
        }
    }
}
