//! Limits the regular expressions of one route of Kubernetes before any is compiled. The controller
//! checks routes one after the other, so an expensive route would delay all others.
//!
//! Costs are estimates of the time and memory to compile. One unit is about 50 bytes. An
//! expression that fits is then measured like those from gwctl.

use model::{
    Config,
    route::{Match, PathMatch, ValueMatch},
};
use regex_syntax::ast::{Ast, RepetitionKind, RepetitionRange, parse::Parser};

use crate::{key::ObjectKey, rule::Fragment};

/// The budget for all regular expressions of one route.
const COST_MAX: u64 = 128_000;
/// The cost of an empty regular expression.
const BASE_COST: u64 = 250;
/// The cost of a literal, an assertion or the brackets of a group.
const NODE_COST: u64 = 2;
/// The minimum cost of a character class. A longer class costs its length in bytes.
const CLASS_COST_MIN: usize = 12;
/// The cost of `\p` and `\P`, which have many ranges.
const UNICODE_CLASS_COST: u64 = 1_000;
/// With one of these parts, a class can contain most of Unicode.
const WIDE_PARTS: [&str; 9] = ["[", r"\W", r"\S", r"\D", r"\p", r"\P", r"\x", r"\u", r"\U"];
/// The cost for each byte of such a class under the flag `i`, which folds its characters one by
/// one.
const FOLD_COST: u64 = 8_000;

/// The cost of the matches that a route has so far.
pub(crate) struct RegexBudget<'b> {
    route: &'b ObjectKey,
    served: &'b Config,
    estimated: u64,
    measured: model::check::RegexBudget,
}

impl<'b> RegexBudget<'b> {
    pub(crate) fn new(route: &'b ObjectKey, served: &'b Config) -> Self {
        Self {
            route,
            served,
            estimated: 0,
            measured: model::check::RegexBudget::default(),
        }
    }

    /// Returns the entry of `match` if its regular expressions fit into the rest of the budget.
    pub(crate) fn admit(&mut self, entry: Fragment<Match>) -> Result<Fragment<Match>, String> {
        let regexes = find_regexes(&entry.typed);
        let spent = regexes
            .iter()
            .copied()
            .map(cost)
            .fold(self.estimated, u64::saturating_add);
        if spent > COST_MAX {
            let advice = "write [a-z] instead of a Unicode class, repeat less, or split the route";
            return Err(format!(
                "the regular expressions of the route are too large together: {advice}"
            ));
        }
        self.estimated = spent;

        for regex in regexes {
            // An older release may have accepted the regex. Without the match, its requests would
            // reach another route.
            if let Some(reason) = self.measured.check_one(regex)
                && !self.is_served(regex)
            {
                return Err(reason);
            }
        }
        Ok(entry)
    }

    /// True if a served rule of the route has this regular expression.
    fn is_served(&self, regex: &str) -> bool {
        let name = format!("{}/{}", self.route.namespace, self.route.name);
        self.served
            .routes
            .values()
            .filter(|entry| {
                let origin = entry.spec.kubernetes.as_ref();
                origin.is_some_and(|origin| origin.name == name)
            })
            .flat_map(|entry| &entry.spec.matches)
            .any(|entry| find_regexes(entry).contains(&regex))
    }
}

fn find_regexes(entry: &Match) -> Vec<&str> {
    let mut regexes = Vec::new();
    if let Some(PathMatch::Regex(regex)) = &entry.path {
        regexes.push(regex.as_str());
    }
    for condition in entry.headers.values().chain(entry.query.values()) {
        if let ValueMatch::Regex(regex) = condition {
            regexes.push(regex.as_str());
        }
    }
    regexes
}

/// Estimates the cost from the syntax tree alone, because the parser's next stage can already take
/// seconds. An invalid expression has only the base cost, because the config checks refuse it
/// later.
fn cost(regex: &str) -> u64 {
    // Look for `i` among the letters after each `?`, as in `(?i)` or `(?si:`. A false match only
    // raises the estimate.
    let has_flag = |rest: &str| {
        rest.chars()
            .take_while(char::is_ascii_alphabetic)
            .any(|flag| flag == 'i')
    };
    let ignores_case = regex.split('?').skip(1).any(has_flag);
    let parsed = Parser::new().parse(regex);
    parsed
        .map_or(0, |ast| tree_cost(&ast, regex, ignores_case))
        .saturating_add(BASE_COST)
}

/// Returns the cost of a node and its children. `regex` is the source text of the whole tree.
fn tree_cost(ast: &Ast, regex: &str, ignores_case: bool) -> u64 {
    let child_cost = |child: &Ast| tree_cost(child, regex, ignores_case);
    let total_cost =
        |children: &[Ast]| children.iter().map(child_cost).fold(0, u64::saturating_add);
    let text = regex
        .get(ast.span().start.offset..ast.span().end.offset)
        .unwrap_or(regex);

    match ast {
        Ast::Concat(concat) => total_cost(&concat.asts),
        Ast::Alternation(alternation) => total_cost(&alternation.asts),
        Ast::Group(group) => child_cost(&group.ast).saturating_add(NODE_COST),
        Ast::Repetition(repetition) => {
            use RepetitionRange::{AtLeast, Bounded, Exactly};
            // `a{5}` compiles to five copies of `a`, but `a*` to one.
            let copies = match repetition.op.kind {
                RepetitionKind::Range(Exactly(count) | AtLeast(count) | Bounded(_, count)) => {
                    count.max(1)
                }
                _ => 1,
            };
            child_cost(&repetition.ast)
                .saturating_add(1)
                .saturating_mul(copies.into())
        }
        Ast::Empty(_) | Ast::Flags(_) | Ast::Literal(_) | Ast::Assertion(_) => NODE_COST,
        Ast::ClassBracketed(_) | Ast::ClassUnicode(_) if ignores_case && is_wide_class(text) => {
            text.len() as u64 * FOLD_COST
        }
        Ast::ClassBracketed(_) | Ast::ClassUnicode(_) | Ast::ClassPerl(_) | Ast::Dot(_) => {
            class_cost(text)
        }
    }
}

/// True if the character class with this source text can contain most of Unicode.
fn is_wide_class(text: &str) -> bool {
    let items = text.strip_prefix('[').unwrap_or(text);
    !items.is_ascii() || WIDE_PARTS.iter().any(|part| items.contains(part))
}

/// Returns the cost of the character class with this source text, without case folding.
fn class_cost(text: &str) -> u64 {
    let unicode_classes = text.matches(r"\p").chain(text.matches(r"\P")).count();
    unicode_classes as u64 * UNICODE_CLASS_COST + text.len().max(CLASS_COST_MIN) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many matches with this regular expression a route may have.
    fn count_max(regex: &str) -> u64 {
        COST_MAX / cost(regex)
    }

    #[test]
    fn a_route_may_have_dozens_of_usual_expressions() {
        for regex in [
            r"^/api/v[0-9]+/\w+",
            "(?i)[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}",
            r"/\d{4}-\d{2}-\d{2}/[^/]+/.*",
            r"(?i)bearer \S+",
            "[[:alnum:]]{32}",
            r"[\w-]{36}",
        ] {
            assert!(count_max(regex) >= 64, "{regex}");
        }
    }

    #[test]
    fn a_route_may_have_few_expensive_expressions() {
        for (regex, count) in [
            (r"\pL{18}", 6),
            (r"(\w{1,500}){1,500}", 0),
            ("((a{4000000000}){4000000000}){4000000000}", 0),
            (r"(?i)[\S]{0}", 3),
            ("(?si:[[^a]b])", 2),
            ("(", 512),
        ] {
            assert_eq!(count_max(regex), count, "{regex}");
        }
    }
}
