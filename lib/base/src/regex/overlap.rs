//! Estimates from the syntax how many partial matches a search must follow together.

use regex_syntax::hir::{Class, Hir, HirKind, Look};

use super::Extent;

/// Within both of these limits, the DFA is small. Each choice can double its states.
const FEW_CHOICES: usize = 8;
const FEW_POSITIONS: usize = 512;
/// In a list of words, about one in this many letters is active.
const WORD_LETTERS: usize = 8;

/// Returns the steps that a search without a DFA can take for each byte, or 0 if the DFA is surely
/// small. A step takes up to 40 ns.
pub fn steps_per_byte(tree: &Hir, extent: Extent) -> usize {
    let properties = tree.properties();
    let mut is_floating =
        extent == Extent::Part && !properties.look_set_prefix().contains(Look::Start);
    let overlap = Overlap::count(tree, &mut is_floating);

    let has_dfa = !properties.look_set().contains_word_unicode();
    if has_dfa && overlap.choices <= FEW_CHOICES && overlap.positions <= FEW_POSITIONS {
        return 0;
    }
    overlap.positions - overlap.letters + overlap.letters.div_ceil(WORD_LETTERS)
}

/// The parts of an expression that float: they can begin at several offsets of a text.
#[derive(Default)]
struct Overlap {
    /// The characters, classes and other nodes, as if each count were written out.
    positions: usize,
    /// The positions that accept several characters.
    choices: usize,
    /// The positions that are literal characters, without the copies that counts make.
    letters: usize,
}

impl Overlap {
    /// Counts a tree. Sets `is_floating` if the parts after the tree float.
    fn count(tree: &Hir, is_floating: &mut bool) -> Self {
        let mut overlap = Self::default();
        match tree.kind() {
            HirKind::Capture(capture) => return Self::count(&capture.sub, is_floating),
            HirKind::Concat(parts) | HirKind::Alternation(parts) => {
                if matches!(tree.kind(), HirKind::Alternation(_)) {
                    *is_floating = true;
                    overlap.choices = parts.len() - 1;
                }
                for part in parts {
                    let part = Self::count(part, is_floating);
                    overlap.positions = overlap.positions.saturating_add(part.positions);
                    overlap.choices = overlap.choices.saturating_add(part.choices);
                    overlap.letters += part.letters;
                }
            }
            HirKind::Repetition(repetition) => {
                *is_floating |= !repetition.sub.kind().subs().is_empty();
                overlap = Self::count(&repetition.sub, is_floating);
                if repetition.max != Some(repetition.min) {
                    overlap.choices = overlap.choices.max(usize::from(*is_floating));
                    *is_floating = true;
                }

                let copies = repetition.max.unwrap_or(repetition.min).max(1) as usize;
                overlap.positions = overlap.positions.saturating_mul(copies);
                overlap.choices = overlap.choices.saturating_mul(copies);
            }
            _ if !*is_floating => {}
            HirKind::Empty | HirKind::Look(_) => overlap.positions = 1,
            HirKind::Literal(literal) => {
                overlap.positions = literal.0.len();
                overlap.letters = literal.0.len();
            }
            HirKind::Class(class) => {
                overlap.positions = 1;
                overlap.choices = 1;
                overlap.letters = usize::from(is_letter(class));
            }
        }
        overlap
    }
}

/// True for a letter after `(?i)`. `k` and `s` have a third form outside ASCII.
fn is_letter(class: &Class) -> bool {
    let Class::Unicode(class) = class else {
        return false;
    };
    let ([upper, lower] | [upper, lower, _]) = class.ranges() else {
        return false;
    };
    class.iter().all(|range| range.len() == 1) && upper.start().eq_ignore_ascii_case(&lower.start())
}
