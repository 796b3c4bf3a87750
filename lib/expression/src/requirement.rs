//! Finds the comparisons without which a condition can't be true.

use crate::{compiled_expr::CompiledExpr, syntax::Relation};

/// A comparison of a name's member with constants, such as `claims.team == 'red'`.
#[derive(Debug, Clone, Copy)]
pub struct MemberTest<'a> {
    /// The name of the member, such as `team`.
    pub member: &'a str,
    /// The argument of `startsWith`. `None` for `==` and `in`, which compare the whole value.
    pub prefix: Option<&'a str>,
}

/// See [`Program::requires`](crate::Program::requires).
pub(crate) fn requires(expr: &CompiledExpr, accepts: fn(MemberTest<'_>) -> bool) -> bool {
    let is_accepted = |operand: &CompiledExpr, prefix: Option<&str>| {
        member_name(operand).is_some_and(|member| {
            accepts(MemberTest {
                member: &member,
                prefix,
            })
        })
    };

    match expr {
        // One operand of `&&` is enough, but every operand of `||` must have the comparison.
        CompiledExpr::All(parts, _) => parts.iter().any(|part| requires(part, accepts)),
        CompiledExpr::Any(parts, _) => parts.iter().all(|part| requires(part, accepts)),
        CompiledExpr::Compare(Relation::Equal | Relation::In, operands, _) => match &**operands {
            (operand, CompiledExpr::Constant(_)) | (CompiledExpr::Constant(_), operand) => {
                is_accepted(operand, None)
            }
            _ => false,
        },
        CompiledExpr::Call(function, arguments, _) if function.name == "startsWith" => {
            match &**arguments {
                [operand, CompiledExpr::Constant(prefix)] => prefix
                    .as_text()
                    .is_some_and(|prefix| is_accepted(operand, Some(&*prefix))),
                _ => false,
            }
        }
        _ => false,
    }
}

/// Returns `b` for `a.b` and `a['b']`, where `a` is a name of the scope.
fn member_name(expr: &CompiledExpr) -> Option<String> {
    match expr {
        CompiledExpr::Member(object, name, _) if matches!(**object, CompiledExpr::Fact(..)) => {
            Some(name.to_string())
        }
        CompiledExpr::Index(parts, _) => match &**parts {
            (CompiledExpr::Fact(..), CompiledExpr::Constant(key)) => {
                Some(key.as_text()?.into_owned())
            }
            _ => None,
        },
        _ => None,
    }
}
