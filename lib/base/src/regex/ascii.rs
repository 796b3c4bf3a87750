//! Restricts `\w`, `\d`, `\s` and `\b` to ASCII. Turning off the flag `u` would also refuse
//! `\p{L}`, and make `.` match single bytes.

use regex_syntax::ast::{
    Ast, ClassAscii, ClassAsciiKind, ClassBracketed, ClassPerl, ClassPerlKind, ClassSet,
    ClassSetItem, Flag, Flags, FlagsItem, FlagsItemKind, Group, GroupKind,
};

/// Rewrites a tree. `is_explicit` is true where `(?u)` or `(?-u)` applies, and nothing changes.
pub(super) fn rewrite(tree: &mut Ast, is_explicit: &mut bool) {
    let names_unicode = |flags: &Flags| flags.flag_state(Flag::Unicode).is_some();
    let span = *tree.span();
    match tree {
        _ if *is_explicit => {}
        Ast::Flags(set) => *is_explicit = names_unicode(&set.flags),
        Ast::Group(group) => {
            let mut is_explicit_inside = group.flags().is_some_and(names_unicode);
            rewrite(&mut group.ast, &mut is_explicit_inside);
        }
        Ast::Repetition(repetition) => rewrite(&mut repetition.ast, is_explicit),
        Ast::Concat(concat) => {
            for part in &mut concat.asts {
                rewrite(part, is_explicit);
            }
        }
        Ast::Alternation(alternation) => {
            for part in &mut alternation.asts {
                rewrite(part, is_explicit);
            }
        }
        Ast::ClassBracketed(class) => rewrite_set(&mut class.kind),
        Ast::ClassPerl(class) => {
            *tree = Ast::class_bracketed(ClassBracketed {
                span,
                negated: false,
                kind: ClassSet::Item(to_posix(class)),
            });
            // `(?i)` would add the Kelvin sign to `k`, and is slow for a negated class.
            turn_off(Flag::CaseInsensitive, tree);
        }
        Ast::Assertion(_) => turn_off(Flag::Unicode, tree),
        Ast::Empty(_) | Ast::Literal(_) | Ast::Dot(_) | Ast::ClassUnicode(_) => {}
    }
}

fn rewrite_set(set: &mut ClassSet) {
    match set {
        ClassSet::Item(item) => rewrite_item(item),
        ClassSet::BinaryOp(operation) => {
            rewrite_set(&mut operation.lhs);
            rewrite_set(&mut operation.rhs);
        }
    }
}

fn rewrite_item(item: &mut ClassSetItem) {
    match item {
        ClassSetItem::Perl(class) => *item = to_posix(class),
        ClassSetItem::Bracketed(class) => rewrite_set(&mut class.kind),
        ClassSetItem::Union(union) => {
            for item in &mut union.items {
                rewrite_item(item);
            }
        }
        _ => {}
    }
}

/// Returns `[:word:]` for `\w`, and so on.
fn to_posix(class: &ClassPerl) -> ClassSetItem {
    ClassSetItem::Ascii(ClassAscii {
        span: class.span,
        negated: class.negated,
        kind: match class.kind {
            ClassPerlKind::Digit => ClassAsciiKind::Digit,
            ClassPerlKind::Space => ClassAsciiKind::Space,
            ClassPerlKind::Word => ClassAsciiKind::Word,
        },
    })
}

/// Puts a tree into a group such as `(?-u:…)`.
fn turn_off(flag: Flag, tree: &mut Ast) {
    let span = *tree.span();
    let items = [FlagsItemKind::Negation, FlagsItemKind::Flag(flag)]
        .map(|kind| FlagsItem { span, kind })
        .into();
    *tree = Ast::group(Group {
        span,
        kind: GroupKind::NonCapturing(Flags { span, items }),
        ast: Box::new(tree.clone()),
    });
}
