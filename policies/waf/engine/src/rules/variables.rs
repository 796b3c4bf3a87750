//! The `TX` variables of one request, which rules set with `setvar`.

use ahash::AHashMap;

use super::{
    names::{Names, TxId},
    operator::parse_integer,
    run::Origin,
    texts::{Span, Texts},
};

/// The value of a variable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Content {
    #[default]
    Absent,
    Number(i64),
    Text(Span),
}

/// The variables that rules have changed. All others have their initial value.
#[derive(Debug, Default)]
pub(super) struct Variables {
    /// Indexed by id. `None` for a variable that no rule has changed.
    fixed: Vec<Option<(Content, Origin)>>,
    /// The variables whose names are built at run time, in the order of their first change.
    dynamic: Vec<DynamicVariable>,
    /// The indexes in `dynamic`, by name.
    indexes: AHashMap<Box<[u8]>, usize>,
}

#[derive(Debug)]
struct DynamicVariable {
    name: Box<[u8]>,
    content: Content,
    origin: Origin,
}

/// A variable that a rule has set.
#[derive(Debug, Clone, Copy)]
pub(super) struct ChangedVariable<'a> {
    /// The index from which [`Variables::changed`] resumes with this variable.
    pub index: usize,
    pub name: &'a [u8],
    pub content: Content,
    pub origin: Origin,
}

impl Variables {
    /// Returns a variable that a rule has changed, and the value from which it was computed.
    pub(super) fn get(&self, id: TxId) -> Option<(Content, Origin)> {
        self.fixed.get(id.index()).copied().flatten()
    }

    pub(super) fn set(&mut self, id: TxId, content: Content, origin: Origin) {
        if self.fixed.len() <= id.index() {
            self.fixed.resize(id.index() + 1, None);
        }
        if let Some(variable) = self.fixed.get_mut(id.index()) {
            *variable = Some((content, origin));
        }
    }

    /// Returns a variable with a name that no rule mentions.
    pub(super) fn get_dynamic(&self, name: &[u8]) -> Content {
        let variable = self
            .indexes
            .get(name)
            .and_then(|index| self.dynamic.get(*index));
        variable.map_or(Content::Absent, |variable| variable.content)
    }

    pub(super) fn set_dynamic(&mut self, name: &[u8], content: Content, origin: Origin) {
        if let Some(index) = self.indexes.get(name)
            && let Some(variable) = self.dynamic.get_mut(*index)
        {
            variable.content = content;
            variable.origin = origin;
            return;
        }
        self.indexes.insert(name.into(), self.dynamic.len());
        self.dynamic.push(DynamicVariable {
            name: name.into(),
            content,
            origin,
        });
    }

    /// Returns the variables that rules have set, from the index `first` on.
    pub(super) fn changed<'a>(
        &'a self,
        names: &'a Names,
        first: usize,
    ) -> impl Iterator<Item = ChangedVariable<'a>> {
        let fixed_len = self.fixed.len();
        let fixed = names
            .all()
            .take(fixed_len)
            .skip(first)
            .filter_map(move |(id, name)| {
                let (content, origin) = self.get(id)?;
                Some(ChangedVariable {
                    index: id.index(),
                    name,
                    content,
                    origin,
                })
            });
        let dynamic = self
            .dynamic
            .iter()
            .enumerate()
            .skip(first.saturating_sub(fixed_len))
            .map(move |(index, variable)| ChangedVariable {
                index: fixed_len + index,
                name: &variable.name,
                content: variable.content,
                origin: variable.origin,
            });

        fixed
            .chain(dynamic)
            .filter(|variable| variable.content != Content::Absent)
    }
}

impl Content {
    /// Returns the content as a number. For a string, parses its leading integer.
    pub(super) fn number(self, texts: &Texts) -> i64 {
        match self {
            Self::Absent => 0,
            Self::Number(number) => number,
            Self::Text(span) => parse_integer(texts.bytes(span)),
        }
    }

    /// Stores a number as a text. Returns `None` for an absent variable.
    pub(super) fn store(self, texts: &mut Texts) -> Option<Span> {
        match self {
            Self::Absent => None,
            Self::Number(number) => Some(texts.store_number(number)),
            Self::Text(span) => Some(span),
        }
    }

    pub(super) fn append(self, texts: &Texts, output: &mut Vec<u8>) {
        match self {
            Self::Absent => {}
            Self::Number(number) => output.extend(number.to_string().into_bytes()),
            Self::Text(span) => output.extend(texts.bytes(span)),
        }
    }
}
