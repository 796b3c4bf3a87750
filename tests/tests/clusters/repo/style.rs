//! Finds forms of code that pack several steps into one statement ("Rules for code" in
//! CONTRIBUTING.md). The arguments of macros are not checked.

use std::{collections::BTreeSet, fs, mem, path::Path};

use syn::{
    Expr, Pat, Stmt,
    visit::{self, Visit},
};

use super::docs::{ROOT, find_files};

const PACKED_BINDING: &str = "bind or assign each value in a statement of its own";
const THEN_SOME: &str = "replace `.then_some(())?` with `if` and `return`";
const DROP_AS_BODY: &str = "replace `drop(call)` with a block that has the call as a statement";
const FOR_EACH: &str = "replace `.for_each(…)` with a `for` loop";

#[derive(Default)]
struct Checker {
    /// The enclosing function. It locates a violation, because spans have no line numbers here.
    function: String,
    violations: Vec<String>,
}

impl Checker {
    fn report(&mut self, advice: &str) {
        self.violations
            .push(format!("fn {}: {advice}", self.function));
    }

    fn in_function(&mut self, signature: &syn::Signature, visit_body: impl FnOnce(&mut Self)) {
        let outer = mem::replace(&mut self.function, signature.ident.to_string());
        visit_body(self);
        self.function = outer;
    }
}

impl Visit<'_> for Checker {
    fn visit_item_fn(&mut self, item: &syn::ItemFn) {
        self.in_function(&item.sig, |checker| visit::visit_item_fn(checker, item));
    }

    fn visit_impl_item_fn(&mut self, item: &syn::ImplItemFn) {
        self.in_function(&item.sig, |checker| {
            visit::visit_impl_item_fn(checker, item)
        });
    }

    fn visit_trait_item_fn(&mut self, item: &syn::TraitItemFn) {
        self.in_function(&item.sig, |checker| {
            visit::visit_trait_item_fn(checker, item)
        });
    }

    fn visit_stmt(&mut self, statement: &Stmt) {
        match statement {
            Stmt::Local(local) if is_packed_let(local) => self.report(PACKED_BINDING),
            Stmt::Expr(Expr::MethodCall(call), _) if call.method == "for_each" => {
                self.report(FOR_EACH);
            }
            _ => {}
        }
        visit::visit_stmt(self, statement);
    }

    fn visit_expr(&mut self, expr: &Expr) {
        match expr {
            Expr::Assign(assign) if is_packed_assignment(assign) => self.report(PACKED_BINDING),
            Expr::Try(operator) if is_then_some_unit(&operator.expr) => self.report(THEN_SOME),
            Expr::Closure(closure) if is_drop_of_call(&closure.body) => self.report(DROP_AS_BODY),
            _ => {}
        }
        visit::visit_expr(self, expr);
    }

    fn visit_arm(&mut self, arm: &syn::Arm) {
        if is_drop_of_call(&arm.body) {
            self.report(DROP_AS_BODY);
        }
        visit::visit_arm(self, arm);
    }
}

/// Returns the elements of a tuple or array literal. Other expressions have none.
fn elements(expr: &Expr) -> Vec<&Expr> {
    match expr {
        Expr::Tuple(tuple) => tuple.elems.iter().collect(),
        Expr::Array(array) => array.elems.iter().collect(),
        _ => Vec::new(),
    }
}

fn is_packed_let(local: &syn::Local) -> bool {
    let Some(init) = &local.init else {
        return false;
    };
    let pattern = match &local.pat {
        Pat::Type(typed) => &*typed.pat,
        pattern => pattern,
    };
    matches!(pattern, Pat::Tuple(_) | Pat::Slice(_)) && elements(&init.expr).len() > 1
}

fn is_packed_assignment(assign: &syn::ExprAssign) -> bool {
    let targets = elements(&assign.left);
    let values = elements(&assign.right);
    let reversed_values = values.iter().copied().rev().map(identifiers);
    let is_swap = targets.iter().copied().map(identifiers).eq(reversed_values);
    targets.len() > 1 && values.len() > 1 && !is_swap
}

/// Returns the names in an expression. Without its feature `extra-traits`, syn can't compare the
/// expressions themselves.
fn identifiers(expr: &Expr) -> Vec<String> {
    struct Collector(Vec<String>);

    impl Visit<'_> for Collector {
        fn visit_ident(&mut self, ident: &syn::Ident) {
            self.0.push(ident.to_string());
        }
    }

    let mut collector = Collector(Vec::new());
    collector.visit_expr(expr);
    collector.0
}

fn is_then_some_unit(expr: &Expr) -> bool {
    let Expr::MethodCall(call) = expr else {
        return false;
    };
    call.method == "then_some"
        && matches!(call.args.first(), Some(Expr::Tuple(tuple)) if tuple.elems.is_empty())
}

fn is_drop_of_call(expr: &Expr) -> bool {
    let Expr::Call(call) = expr else {
        return false;
    };
    let is_drop = matches!(&*call.func, Expr::Path(function) if function.path.is_ident("drop"));
    is_drop && call.args.iter().any(is_call)
}

fn is_call(expr: &Expr) -> bool {
    match expr {
        Expr::Call(_) | Expr::MethodCall(_) => true,
        Expr::Await(operator) => is_call(&operator.base),
        Expr::Try(operator) => is_call(&operator.expr),
        _ => false,
    }
}

/// Rules out most files by their text, as rustfmt writes it. Parsing all files would be slow in a
/// debug build.
fn may_have_violations(source: &str) -> bool {
    let markers = [".for_each(", ".then_some(())?", "| drop(", "=> drop("];
    if markers.iter().any(|marker| source.contains(marker)) {
        return true;
    }
    source.match_indices('=').any(|(offset, _)| {
        let before = source[..offset].trim_ascii_end();
        let after = source[offset + 1..].trim_ascii_start();
        before.ends_with([')', ']']) && after.starts_with(['(', '['])
    })
}

fn find_violations(source: &str) -> syn::Result<Vec<String>> {
    let mut checker = Checker::default();
    if may_have_violations(source) {
        checker.visit_file(&syn::parse_file(source)?);
    }
    Ok(checker.violations)
}

#[test]
fn no_file_has_a_packed_form() {
    let mut files = BTreeSet::new();
    find_files(Path::new(""), ".rs", &mut files).unwrap();
    assert!(files.len() > 500, "only {} files found", files.len());

    let mut report = Vec::new();
    for file in &files {
        let source = fs::read_to_string(Path::new(ROOT).join(file)).unwrap();
        let name = file.display();
        let violations = find_violations(&source).unwrap_or_else(|error| panic!("{name}: {error}"));
        for violation in violations {
            report.push(format!("{name}: {violation}"));
        }
    }
    assert!(report.is_empty(), "{}", report.join("\n"));
}

/// Clippy can forbid `from_str`, but not one implementation of `TryFrom`.
#[test]
fn no_file_converts_to_a_header_value_in_a_way_that_refuses_utf_8() {
    let mut files = BTreeSet::new();
    find_files(Path::new(""), ".rs", &mut files).unwrap();
    let forms = ["HeaderValue::try_from", "TryInto<HeaderValue>"];

    files.retain(|file| {
        let source = fs::read_to_string(Path::new(ROOT).join(file)).unwrap();
        file != Path::new(file!()) && forms.iter().any(|form| source.contains(form))
    });
    assert!(
        files.is_empty(),
        "use `base::header_value::from_text` or `HeaderValue::from_bytes` in {files:#?}"
    );
}

#[test]
fn each_packed_form_is_found() {
    let cases = [
        ("let (a, b) = (1, 2);", PACKED_BINDING),
        ("let [a, b]: [u8; 2] =\n[1, 2];", PACKED_BINDING),
        ("let (Some(a), b) = (x, y) else { return };", PACKED_BINDING),
        ("(a, b) = (b, c);", PACKED_BINDING),
        ("is_valid.then_some(())?;", THEN_SOME),
        ("run(|key| drop(map.remove(key)));", DROP_AS_BODY),
        ("match a { _ => drop(send().await?) }", DROP_AS_BODY),
        ("keys.iter().for_each(remove);", FOR_EACH),
    ];
    for (code, advice) in cases {
        let violations = find_violations(&format!("fn f() {{ {code} }}")).unwrap();
        assert_eq!(violations, [format!("fn f: {advice}")], "{code}");
    }
}

#[test]
fn swaps_and_similar_forms_are_allowed() {
    let source = "async fn f() {
        (a, self.b) = (self.b, a);
        let (a, b) = split();
        let pair = (a, b);
        spawn(move || drop(guard));
        stream.for_each(send).await;
    }";
    assert_eq!(find_violations(source).unwrap(), Vec::<String>::new());
}
