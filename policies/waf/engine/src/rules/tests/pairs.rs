//! Fuzzes the regexes of a rule set with values that are built from the regexes themselves, and
//! then damaged. The rule set is `tests/sample`. For a long run with a release of CRS:
//!
//! ```sh
//! CRS_DIR=$PWD/coreruleset-4.28.0 PAIRS=10000000 \
//!   cargo test --release -p waf-engine pairs -- --nocapture
//! ```

use proptest::{
    prelude::Rng,
    test_runner::{RngAlgorithm, TestRng},
};
use regex_syntax::hir::{Class, Hir, HirKind};

use super::{agreement::read_rules, patterns::meets, searches::find};
use crate::rules::{
    budget::Budget,
    condition::Condition,
    filter::Filter,
    operator::Operator,
    rule_set::Item,
    search::{Detail, Regex},
};

fn below(rng: &mut TestRng, limit: usize) -> usize {
    rng.next_u32() as usize % limit
}

/// Appends a text that matches, unless `^`, `$` or `\b` prevent it.
fn build(pattern: &Hir, rng: &mut TestRng, text: &mut Vec<u8>) {
    match pattern.kind() {
        HirKind::Literal(literal) => text.extend(&literal.0),
        HirKind::Class(Class::Bytes(class)) if !class.ranges().is_empty() => {
            let range = class.ranges()[below(rng, class.ranges().len())];
            text.extend((range.start()..=range.end()).nth(below(rng, range.len())));
        }
        HirKind::Repetition(repetition) => {
            let count = repetition.min + [0, 0, 1, 2][below(rng, 4)];
            for _ in 0..count.min(repetition.max.unwrap_or(count)) {
                build(&repetition.sub, rng, text);
            }
        }
        HirKind::Capture(capture) => build(&capture.sub, rng, text),
        HirKind::Concat(parts) => {
            for part in parts {
                build(part, rng, text);
            }
        }
        HirKind::Alternation(parts) => build(&parts[below(rng, parts.len())], rng, text),
        HirKind::Empty | HirKind::Look(_) | HirKind::Class(_) => {}
    }
}

fn damage(text: &mut Vec<u8>, rng: &mut TestRng) {
    let at = below(rng, text.len() + 1);
    let byte = rng.next_u32().to_le_bytes()[0];
    match below(rng, 4) {
        0 => text.truncate(at),
        1 => text.insert(at, byte),
        2 => text.extend_from_within(..at),
        _ => {}
    }
}

#[test]
fn no_match_of_a_regex_is_lost() {
    let rules = read_rules();
    let links = rules.items.iter().flat_map(|item| {
        if let Item::Rule(rule) = item {
            &rule.links[..]
        } else {
            &[]
        }
    });
    let patterns: Vec<_> = links
        .filter_map(|link| {
            if let Operator::Regex(pattern) = &link.operator {
                Some(pattern)
            } else {
                None
            }
        })
        .collect();
    let rounds =
        std::env::var("PAIRS").map_or(10_000, |pairs| pairs.parse().unwrap()) / patterns.len();
    let mut rng = TestRng::deterministic_rng(RngAlgorithm::XorShift);
    let mut matches = 0;
    for pattern in &patterns {
        let tree = pattern.tree().unwrap();
        let other = pattern.for_values().unwrap();
        let regex = Regex::new(&tree, Detail::Range, 0).unwrap();
        let filter = Filter::new(
            &[Condition::from_pattern(&tree, &Budget::default())],
            &Budget::default(),
        )
        .unwrap();
        let is_filtered = Condition::from_pattern(&tree, &Budget::default()) != Condition::Always;
        let mut tables = Default::default();
        let mut text = Vec::new();
        for _ in 0..rounds {
            text.clear();
            build(&tree, &mut rng, &mut text);
            damage(&mut text, &mut rng);
            let expected = other.find(&text).map(|found| found.range());
            let found = find(&regex, &text, usize::MAX, &mut tables).map(|found| found.range);
            let is_dropped = found.is_some() && is_filtered && !meets(&filter, &text);
            assert!(
                found == expected && !is_dropped,
                "{pattern:?} on {}",
                text.escape_ascii()
            );
            matches += usize::from(found.is_some());
        }
    }

    println!(
        "{} pairs, {matches} of them with a match",
        rounds * patterns.len()
    );
    assert!(matches > rounds * patterns.len() / 4);
}
