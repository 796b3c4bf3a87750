//! Maps each list of values (such as the cookies) to its *readers*: the rules that inspect it.
//!
//! Readers with the same transformations share a [`Sequence`]. So the prefilter transforms a value
//! once per sequence, and checks the conditions of all these rules on the result.

use super::{
    budget::Budget,
    bytes::ByteSet,
    condition::Condition,
    error::RuleError,
    filter::ConditionSet,
    rule::Link,
    target::{List, Selector},
    transform::{Transform, TransformSet},
};

/// The cost of adding a reader to a group.
const READER_COST: usize = 16;

/// The conditions of the rules that read one list of values.
#[derive(Debug, Default)]
pub(super) struct Readers {
    /// For values with names that rules mention, as in `REQUEST_HEADERS:Referer`.
    named: Vec<(Vec<u8>, Group)>,
    /// For values with any other name.
    others: Group,
}

/// The transformation sequences for the values of a list that have the same readers.
#[derive(Debug, Default)]
pub(super) struct Group {
    /// The conditional sequences come first. They change only values with certain bytes.
    pub sequences: Vec<Sequence>,
    /// The number of conditional sequences.
    pub conditional_count: usize,
    /// All transformations of the conditional sequences.
    pub transform_set: TransformSet,
    /// All conditions of the conditional sequences.
    pub conditions: ConditionSet,
}

/// A sequence of transformations, and the conditions to check on its result.
#[derive(Debug)]
pub(super) struct Sequence {
    pub transforms: Vec<Transform>,
    pub transform_set: TransformSet,
    pub conditions: ConditionSet,
    /// The minimum input length for a match.
    pub shortest: usize,
    /// The minimum length of the transformed value for a match.
    pub shortest_result: usize,
}

/// A rule that reads a list.
struct Reader<'a> {
    /// `None` for all names.
    name: Option<&'a [u8]>,
    transforms: &'a [Transform],
    condition: usize,
    shortest: usize,
}

impl Readers {
    /// Returns the readers of each list. `links` has the prefiltered links, each with its condition
    /// index.
    pub(super) fn for_lists<'a>(
        links: impl Iterator<Item = (&'a Link, usize)>,
        budget: &Budget,
    ) -> Result<Vec<Self>, RuleError> {
        let mut readers: Vec<Vec<Reader<'a>>> = (0..List::COUNT).map(|_| Vec::new()).collect();
        for (link, condition) in links {
            // With `multiMatch`, a rule reads the value after each prefix of its transformations.
            let prefix_len_min = if link.is_multi_match {
                0
            } else {
                link.transforms.len()
            };
            let shortest = Condition::shortest_match(&link.operator);
            for target in &link.targets {
                budget.spend(
                    (link.transforms.len() + 1 - prefix_len_min) * size_of::<Reader<'_>>(),
                )?;
                let name = if let Selector::Name(name) = &target.selector {
                    Some(name.as_slice())
                } else {
                    None
                };
                for list in target.lists() {
                    let Some(readers) = readers.get_mut(*list as usize) else {
                        continue;
                    };
                    for len in prefix_len_min..=link.transforms.len() {
                        let transforms = link.transforms.get(..len).unwrap_or_default();
                        readers.push(Reader {
                            name,
                            transforms,
                            condition,
                            shortest,
                        });
                    }
                }
            }
        }

        budget.check()?;
        readers
            .iter()
            .map(|readers| Self::new(readers, budget))
            .collect()
    }

    fn new(readers: &[Reader<'_>], budget: &Budget) -> Result<Self, RuleError> {
        let mut names: Vec<&[u8]> = readers.iter().filter_map(|reader| reader.name).collect();
        names.sort_unstable();
        names.dedup();
        // Each name gets a group of its own, for which all readers are examined.
        budget.spend(names.len() * readers.len() * READER_COST)?;

        let named = names
            .into_iter()
            .map(|name| (name.to_vec(), Group::for_name(readers, Some(name))))
            .collect();
        let others = Group::for_name(readers, None);
        Ok(Self { named, others })
    }

    /// Returns the group for a value with this name, and the group's index.
    pub(super) fn group(&self, name: &[u8]) -> (usize, &Group) {
        for (index, (group_name, group)) in self.named.iter().enumerate() {
            if group_name.eq_ignore_ascii_case(name) {
                return (index, group);
            }
        }
        (self.named.len(), &self.others)
    }
}

impl Group {
    /// Returns the group for values with this name. `None` stands for names that no rule mentions.
    fn for_name(readers: &[Reader<'_>], name: Option<&[u8]>) -> Self {
        let mut sequences: Vec<Sequence> = Vec::new();
        for reader in readers {
            if reader.name.is_some() && reader.name != name {
                continue;
            }

            let existing = sequences
                .iter_mut()
                .find(|sequence| sequence.transforms == reader.transforms);
            if let Some(sequence) = existing {
                sequence.add(reader);
            } else {
                let mut sequence = Sequence::new(reader.transforms);
                sequence.add(reader);
                sequences.push(sequence);
            }
        }
        Self::new(sequences)
    }

    fn new(mut sequences: Vec<Sequence>) -> Self {
        // Some transformations, such as `base64Decode`, change any value. Their sequences go last.
        let unconditional = TransformSet::triggered_by(ByteSet::EMPTY);
        sequences.sort_by_key(|sequence| sequence.transform_set.intersects(unconditional));
        let conditional_count = sequences
            .iter()
            .take_while(|sequence| !sequence.transform_set.intersects(unconditional))
            .count();

        let mut group = Self {
            sequences,
            conditional_count,
            ..Self::default()
        };
        for sequence in group.sequences.iter().take(conditional_count) {
            group.transform_set = group.transform_set.union(sequence.transform_set);
            group.conditions.add(&sequence.conditions);
        }
        group
    }
}

impl Sequence {
    fn new(transforms: &[Transform]) -> Self {
        let transform_set = TransformSet::from_transforms(transforms);
        Self {
            transforms: transforms.to_vec(),
            transform_set,
            conditions: ConditionSet::default(),
            shortest: usize::MAX,
            shortest_result: usize::MAX,
        }
    }

    fn add(&mut self, reader: &Reader<'_>) {
        let mut shortest_input = reader.shortest;
        for transform in reader.transforms.iter().rev() {
            shortest_input = transform.shortest_input(shortest_input);
        }

        self.conditions.insert(reader.condition);
        self.shortest = self.shortest.min(shortest_input);
        self.shortest_result = self.shortest_result.min(reader.shortest);
    }
}
