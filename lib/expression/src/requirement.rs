//! Finds the comparisons without which a condition can't be true.

use crate::{compiled_expr::Code, syntax::Relation};

/// A comparison of a name's member with constants, such as `claims.team == 'red'`.
#[derive(Debug, Clone, Copy)]
pub struct MemberTest<'a> {
    /// The name of the member, such as `team`.
    pub member: &'a str,
    /// The argument of `startsWith`. `None` for `==` and `in`, which compare the whole value.
    pub prefix: Option<&'a str>,
}

/// See [`Program::requires`](crate::Program::requires).
pub(crate) fn requires(code: &Code, accepts: fn(MemberTest<'_>) -> bool) -> bool {
    let is_accepted = |operand: &Code, prefix: Option<&str>| {
        member_name(operand).is_some_and(|member| {
            accepts(MemberTest {
                member: &member,
                prefix,
            })
        })
    };

    match code {
        // One operand of `&&` is enough, but every operand of `||` must have the comparison.
        Code::All(parts, _) => parts.iter().any(|part| requires(part, accepts)),
        Code::Any(parts, _) => parts.iter().all(|part| requires(part, accepts)),
        Code::Compare(Relation::Equal | Relation::In, operands, _) => match &**operands {
            (operand, Code::Constant(_)) | (Code::Constant(_), operand) => {
                is_accepted(operand, None)
            }
            _ => false,
        },
        Code::Call(function, arguments, _) if function.name == "startsWith" => match &**arguments {
            [operand, Code::Constant(prefix)] => prefix
                .as_text()
                .is_some_and(|prefix| is_accepted(operand, Some(&*prefix))),
            _ => false,
        },
        _ => false,
    }
}

/// Returns `b` for `a.b` and `a['b']`, where `a` is a name of the scope.
fn member_name(code: &Code) -> Option<String> {
    match code {
        Code::Member(object, name, _) if matches!(**object, Code::Fact(..)) => {
            Some(name.to_string())
        }
        Code::Index(parts, _) => match &**parts {
            (Code::Fact(..), Code::Constant(key)) => Some(key.as_text()?.into_owned()),
            _ => None,
        },
        _ => None,
    }
}
