//! Finds headers and parameters that meet the conditions of some matches, and miss those of others.

use std::collections::BTreeMap;

use gateway_core::message::pattern::PathPattern;
use model::route::{Match, ValueMatch};

use super::Search;
use crate::search::path_search::{Spelling, TooComplex, find_value};

/// [`distinguish`] stops when it has this many parts, or when its caller has spent these steps.
const PARTS_MAX: usize = 64;
const STEPS_MAX: usize = 4_000_000;
/// The cost of a search, besides its transitions.
const STEPS_PER_PART: usize = 200;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Field<'m> {
    /// The name is in lower case.
    Header(String),
    Parameter(&'m str),
}

#[derive(Clone, Default, PartialEq)]
struct FieldConditions<'m> {
    met: Vec<&'m ValueMatch>,
    missed: Vec<&'m ValueMatch>,
}

impl FieldConditions<'_> {
    /// Returns an exact value or its absence, or `None` if the conditions contradict each other.
    fn solve(
        &self,
        search: &Search<'_>,
        steps: &mut usize,
    ) -> Result<Option<ValueMatch>, TooComplex> {
        const ABSENT: &ValueMatch = &ValueMatch::Present(false);

        let Self { met, missed } = self;
        if met.iter().all(|condition| *condition == ABSENT) && !missed.contains(&ABSENT) {
            return Ok(Some(ABSENT.clone()));
        }
        if met.contains(&ABSENT) || missed.contains(&&ValueMatch::Present(true)) {
            return Ok(None);
        }

        let [included, excluded] = [met, missed].map(|conditions| {
            let sets = conditions.iter().filter_map(|condition| match condition {
                ValueMatch::Exact(text) => {
                    Some(search.path_set(&PathPattern::Exact(text.into()), Spelling::Exact))
                }
                ValueMatch::Regex(text) => Some(search.regex_set(text, Spelling::Exact)),
                ValueMatch::Present(_) => None,
            });
            sets.collect::<Result<Vec<_>, _>>()
        });
        Ok(find_value(&included?, &excluded?, steps)?.map(ValueMatch::Exact))
    }
}

/// What the headers and parameters of a request must meet and miss.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Conditions<'m>(BTreeMap<Field<'m>, FieldConditions<'m>>);

impl<'m> Conditions<'m> {
    pub(super) fn meeting(matches: &[&'m Match]) -> Self {
        let mut conditions = Self::default();
        for spec in matches {
            conditions.meet(spec);
        }
        conditions
    }

    fn meet(&mut self, spec: &'m Match) {
        for (field, condition) in fields(spec) {
            self.0.entry(field).or_default().met.push(condition);
        }
    }

    /// True if a request must already miss a condition of `other`.
    fn misses(&self, other: &'m Match) -> bool {
        fields(other).any(|(field, condition)| {
            let known = self.0.get(&field);
            known.is_some_and(|known| known.missed.contains(&condition))
        })
    }

    /// Returns each way in which a request could also miss `other`.
    pub(super) fn missing(&self, other: &'m Match) -> Vec<Self> {
        let mut variants = Vec::new();
        for (field, condition) in fields(other) {
            let mut variant = self.clone();
            let FieldConditions { met, missed } = variant.0.entry(field).or_default();
            if !met.contains(&condition) && !missed.contains(&condition) {
                missed.push(condition);
                variants.push(variant);
            }
        }
        variants
    }

    /// Returns a match with exact values, or `None` if the conditions contradict each other.
    pub(super) fn solve(
        &self,
        search: &Search<'_>,
        steps: &mut usize,
    ) -> Result<Option<Match>, TooComplex> {
        let mut values = Match::default();
        for (field, conditions) in &self.0 {
            let Some(value) = conditions.solve(search, steps)? else {
                return Ok(None);
            };
            match field {
                Field::Header(name) => values.headers.insert(name.clone(), value),
                Field::Parameter(name) => values.query.insert((*name).to_owned(), value),
            };
        }
        Ok(Some(values))
    }
}

/// Splits the values that `matches` accept into parts that `others` treat differently. Returns a
/// match with exact values for each part.
pub(crate) fn distinguish(matches: &[Match], others: &[Match], steps: &mut usize) -> Vec<Match> {
    let search = Search::new(&[], 0);
    let mut parts = Vec::from_iter(matches.iter().map(|spec| Conditions::meeting(&[spec])));
    let mut solutions = Vec::new();

    for other in others {
        if parts.len() >= PARTS_MAX {
            break;
        }
        let mut smaller = Vec::new();
        for mut part in parts {
            if !part.misses(other) {
                smaller.extend(part.missing(other));
                part.meet(other);
            }
            smaller.push(part);
        }

        parts = Vec::new();
        let mut found = Vec::new();
        for part in smaller {
            *steps += STEPS_PER_PART;
            if *steps > STEPS_MAX {
                return solutions;
            }
            if let Ok(Some(solution)) = part.solve(&search, steps) {
                parts.push(part);
                found.push(solution);
            }
        }
        solutions = found;
    }
    solutions
}

fn fields(spec: &Match) -> impl Iterator<Item = (Field<'_>, &ValueMatch)> {
    let headers = spec
        .headers
        .iter()
        .map(|(name, condition)| (Field::Header(name.to_ascii_lowercase()), condition));
    let parameters = spec
        .query
        .iter()
        .map(|(name, condition)| (Field::Parameter(name), condition));
    headers.chain(parameters)
}
