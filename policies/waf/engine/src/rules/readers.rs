//! Which conditions are checked for the values of a list, and after which transformations.

use super::{
    budget::Budget,
    bytes::ByteSet,
    condition::Condition,
    filter::ConditionSet,
    problem::Problem,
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
    pub sequences: Vec<Sequence>,
    /// The transformations of the first sequences, which leave most values unchanged.
    pub transform_set: TransformSet,
    /// The number of these sequences, and their conditions.
    pub len: usize,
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
    ) -> Result<Vec<Self>, Problem> {
        let mut readers: Vec<Vec<Reader<'a>>> = (0..List::COUNT).map(|_| Vec::new()).collect();
        for (link, condition) in links {
            let first = if link.is_multi_match {
                0
            } else {
                link.transforms.len()
            };
            let shortest = Condition::shortest_match(&link.operator);
            for target in &link.targets {
                budget.spend((link.transforms.len() + 1 - first) * size_of::<Reader<'_>>())?;
                let name = if let Selector::Name(name) = &target.selector {
                    Some(name.as_slice())
                } else {
                    None
                };
                for list in target.lists() {
                    let Some(readers) = readers.get_mut(*list as usize) else {
                        continue;
                    };
                    let transforms = (first..=link.transforms.len())
                        .filter_map(|len| link.transforms.get(..len));
                    readers.extend(transforms.map(|transforms| Reader {
                        name,
                        transforms,
                        condition,
                        shortest,
                    }));
                }
            }
        }

        budget.check()?;
        readers
            .iter()
            .map(|readers| Self::new(readers, budget))
            .collect()
    }

    fn new(readers: &[Reader<'_>], budget: &Budget) -> Result<Self, Problem> {
        let mut names: Vec<&[u8]> = readers.iter().filter_map(|reader| reader.name).collect();
        names.sort_unstable();
        names.dedup();
        // Each name gets a group of its own, for which all readers are examined.
        budget.spend(names.len() * readers.len() * READER_COST)?;

        let sequences = |name: Option<&[u8]>| {
            let mut sequences: Vec<Sequence> = Vec::new();
            for reader in readers
                .iter()
                .filter(|reader| reader.name.is_none() || reader.name == name)
            {
                let known = sequences
                    .iter()
                    .position(|sequence| sequence.transforms == reader.transforms);
                let index = known.unwrap_or_else(|| {
                    sequences.push(Sequence::new(reader.transforms));
                    sequences.len() - 1
                });
                if let Some(sequence) = sequences.get_mut(index) {
                    sequence.conditions.insert(reader.condition);
                    sequence.shortest = sequence.shortest.min(Sequence::shortest(reader));
                    sequence.shortest_result = sequence.shortest_result.min(reader.shortest);
                }
            }
            Group::new(sequences)
        };
        Ok(Self {
            named: names
                .iter()
                .map(|name| (name.to_vec(), sequences(Some(name))))
                .collect(),
            others: sequences(None),
        })
    }

    /// Returns the group for a value with this name, and the group's index.
    pub(super) fn group(&self, name: &[u8]) -> (usize, &Group) {
        let named = self
            .named
            .iter()
            .enumerate()
            .find(|(_, (known, _))| known.eq_ignore_ascii_case(name));
        named.map_or((self.named.len(), &self.others), |(number, (_, group))| {
            (number, group)
        })
    }
}

impl Group {
    fn new(mut sequences: Vec<Sequence>) -> Self {
        // Some transformations, such as `base64Decode`, change any value.
        let always = TransformSet::triggered_by(ByteSet::EMPTY);
        sequences.sort_by_key(|sequence| sequence.transform_set.intersects(always));
        let len = sequences
            .iter()
            .take_while(|sequence| !sequence.transform_set.intersects(always))
            .count();
        let mut group = Self {
            sequences,
            len,
            ..Self::default()
        };
        for sequence in group.sequences.iter().take(len) {
            group.transform_set = group.transform_set.union(sequence.transform_set);
            group.conditions.add(&sequence.conditions);
        }
        group
    }
}

impl Sequence {
    /// Returns the minimum input length that can match after the transformations.
    fn shortest(reader: &Reader<'_>) -> usize {
        let before = |len: usize, transform: &Transform| transform.shortest_input(len);
        reader.transforms.iter().rev().fold(reader.shortest, before)
    }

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
}
