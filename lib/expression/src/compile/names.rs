//! Resolves names: variables of loops, names of the scope, and their members.

use super::Compiler;
use crate::{
    Value,
    code::Code,
    failure::Span,
    suggest::nearest,
    syntax::{Form, Relation, Tree},
    value::{Kind, Type},
};

/// The result of resolving a name or member.
enum Resolution {
    Value(Code),
    /// A lookup name, whose entries are fetched one at a time, by its index in the scope.
    Lookup(usize),
    /// A prefix of dotted names, such as `request`.
    Group(String),
}

impl<'c> Compiler<'c> {
    /// Compiles a name, a member or an index.
    pub(super) fn selection(&mut self, tree: &'c Tree) -> Code {
        let meaning = self.resolve(tree);
        self.value_of(meaning, tree.at)
    }

    /// Compiles `key in of`.
    pub(super) fn contains(&mut self, key: &'c Tree, of: &'c Tree, at: Span) -> Code {
        match self.resolve(of) {
            Resolution::Lookup(index) => {
                let key = self.boxed(key);
                Code::Has(Box::new(Code::Entry(
                    self.name(index, Some(&key)),
                    key,
                    of.at,
                )))
            }
            meaning => {
                let of = self.value_of(meaning, of.at);
                Code::Compare(Relation::In, Box::new((self.code(key), of)), at)
            }
        }
    }

    fn value_of(&mut self, meaning: Resolution, at: Span) -> Code {
        match meaning {
            Resolution::Value(code) => code,
            Resolution::Lookup(index) => {
                let name = self.scope.names()[index].as_str();
                self.report_error(
                    at,
                    format!("`{name}` is only for one entry at a time: {name}['NAME']"),
                )
            }
            Resolution::Group(name) => {
                let members = self.members(&name).join(", ");
                self.report_error(
                    at,
                    format!("`{name}` has no value; use one of its members: {members}"),
                )
            }
        }
    }

    fn resolve(&mut self, tree: &'c Tree) -> Resolution {
        let at = tree.at;
        match &tree.form {
            Form::Name(name) => self.root(name, at),
            Form::Member {
                of,
                name,
                is_optional,
            } => match self.resolve(of) {
                Resolution::Value(of) => optional(
                    Code::Member(Box::new(of), name.as_str().into(), at),
                    *is_optional,
                ),
                Resolution::Lookup(index) => {
                    let key = Code::Constant(name.as_str().into());
                    optional(
                        Code::Entry(self.name(index, Some(&key)), Box::new(key), at),
                        *is_optional,
                    )
                }
                Resolution::Group(group) => self.member_of_group(&group, name, *is_optional, at),
            },
            Form::Index {
                of,
                key,
                is_optional,
            } => match self.resolve(of) {
                Resolution::Value(of) => {
                    let code = match self.code(key) {
                        Code::Constant(value) if value.as_text().is_some() => Code::Member(
                            Box::new(of),
                            value.as_text().unwrap_or_default().into(),
                            at,
                        ),
                        key => Code::Index(Box::new((of, key)), at),
                    };
                    optional(code, *is_optional)
                }
                Resolution::Lookup(index) => {
                    let key = self.boxed(key);
                    optional(
                        Code::Entry(self.name(index, Some(&key)), key, at),
                        *is_optional,
                    )
                }
                Resolution::Group(group) => match &key.form {
                    Form::Literal(value) if value.as_text().is_some() => {
                        let name = value.as_text().unwrap_or_default();
                        self.member_of_group(&group, &name, *is_optional, at)
                    }
                    _ => {
                        let message =
                            format!("the members of `{group}` need fixed names: {group}.NAME");
                        Resolution::Value(self.report_error(at, message))
                    }
                },
            },
            _ => Resolution::Value(self.code(tree)),
        }
    }

    fn root(&mut self, name: &str, at: Span) -> Resolution {
        if let Some(index) = self
            .variables
            .iter()
            .rposition(|variable| *variable == name)
        {
            return Resolution::Value(Code::Variable(index));
        }
        if let Some(meaning) = self.resolve_name(name, at) {
            return meaning;
        }
        if let Some(known) = Type::from_name(name) {
            return Resolution::Value(Code::Constant(Value(Kind::Type(known))));
        }
        let message = self.unknown_name(name, at);
        Resolution::Value(self.report_error(at, message))
    }

    fn member_of_group(
        &mut self,
        group: &str,
        name: &str,
        is_optional: bool,
        at: Span,
    ) -> Resolution {
        let full = format!("{group}.{name}");
        match self.resolve_name(&full, at) {
            Some(Resolution::Value(code)) => return optional(code, is_optional),
            Some(meaning) => return meaning,
            None => {}
        }
        let members = self.members(group);
        let hint = match nearest(name, members.iter().copied()) {
            Some(meant) => format!("did you mean `{group}.{meant}`?"),
            None => format!("its members are {}", members.join(", ")),
        };
        Resolution::Value(
            self.report_error(at, format!("`{group}` has no member `{name}`; {hint}")),
        )
    }

    /// Resolves a full name, or a prefix of dotted names.
    fn resolve_name(&mut self, full: &str, at: Span) -> Option<Resolution> {
        let names = self.scope.names();
        if let Some(name) = names.iter().find(|name| name.as_str() == full) {
            return Some(match name.is_lookup() {
                true => Resolution::Lookup(name.index()),
                false => Resolution::Value(Code::Fact(self.name(name.index(), None), at)),
            });
        }

        let is_group = |name: &str| {
            name.strip_prefix(full)
                .is_some_and(|rest| rest.starts_with('.'))
        };
        names
            .iter()
            .any(|name| is_group(name.as_str()))
            .then(|| Resolution::Group(full.to_owned()))
    }

    /// Returns the members of a group, each once.
    fn members(&self, group: &str) -> Vec<&'c str> {
        let mut members = Vec::new();
        for name in self.scope.names() {
            let rest = name
                .as_str()
                .strip_prefix(group)
                .and_then(|rest| rest.strip_prefix('.'));
            let member = rest.and_then(|rest| rest.split('.').next());
            members.extend(member.filter(|member| !members.contains(member)));
        }
        members
    }

    /// Records that the expression reads a name of the scope, or its entry `key`. Returns the index
    /// of the name in the program.
    fn name(&mut self, index: usize, key: Option<&Code>) -> usize {
        let mut name = self.scope.names()[index].clone();
        if let Some(Code::Constant(key)) = key {
            name.key = key.as_text().map(Box::from);
        }
        if let Some(known) = self.names.iter().position(|known| *known == name) {
            return known;
        }
        self.names.push(name);
        self.names.len() - 1
    }
}

fn optional(code: Code, is_optional: bool) -> Resolution {
    Resolution::Value(if is_optional {
        Code::Optional(Box::new(code))
    } else {
        code
    })
}
