//! Strict documents, in which an expression must not use a member that parsers read differently.
//!
//! Parsers disagree on which of two members with one name wins, and Go's `encoding/json` ignores
//! case. The names of members remember their document, so objects that an expression builds from
//! a strict document are checked too.

use std::collections::HashSet;

use bytes::Bytes;

use super::{Kind, Value};
use crate::{
    EvalError, InvalidJson,
    cost::Cost,
    json::{Document, RawText, View},
    spelling::folded,
};

impl Value {
    /// Like [`from_json`](Self::from_json), for a document that an expression decides about and
    /// that another program then parses. A run fails with
    /// [`Reason::Ambiguous`](crate::Reason::Ambiguous) if it uses a member that is there twice or
    /// in another case.
    ///
    /// # Errors
    ///
    /// As for [`from_json`](Self::from_json).
    pub fn from_strict_json(json: Bytes) -> Result<Self, InvalidJson> {
        let is_strict = true;
        Document::parse(json, is_strict).map(|document| View::new(&document, 0).to_value())
    }

    /// True for a part of a strict document.
    #[inline]
    pub(crate) fn is_strict(&self) -> bool {
        self.view().is_some_and(View::is_strict)
    }

    /// True for a member name from a strict document, such as the variable of a loop over an
    /// object.
    #[inline]
    pub(super) fn is_strict_name(&self) -> bool {
        self.view()
            .is_some_and(|view| view.is_strict() && view.is_name())
    }

    /// Fails if two unequal texts are the same name in another case.
    pub(super) fn check_other_name(
        &self,
        other: &Self,
        cost: &mut Cost<'_>,
    ) -> Result<(), EvalError> {
        match (self.read_text(cost)?, other.read_text(cost)?) {
            (Some(a), Some(b)) if is_same_name(&a, &b, cost)? => Err(EvalError::ambiguous()),
            _ => Ok(()),
        }
    }

    /// True if the value can have members from a strict document.
    #[inline]
    pub(crate) fn has_strict_members(&self) -> bool {
        match &self.0 {
            Kind::Object(members) => members.iter().any(|(key, _)| key.is_strict()),
            _ => self.is_strict(),
        }
    }

    /// Fails if a strict object has this member twice, or in another case.
    #[inline]
    pub(crate) fn check_member(
        &self,
        name: RawText<'_>,
        cost: &mut Cost<'_>,
    ) -> Result<(), EvalError> {
        if self.has_strict_members() {
            self.check_spellings(name, cost)
        } else {
            Ok(())
        }
    }

    /// Like [`check_member`](Self::check_member), also for an object that is not strict.
    pub(super) fn check_spellings(
        &self,
        name: RawText<'_>,
        cost: &mut Cost<'_>,
    ) -> Result<(), EvalError> {
        cost.spend(2 + name.size() as u64 / 4)?;
        let Some(members) = self.object_members() else {
            return Ok(());
        };

        let wanted = name.text();
        let mut is_found = false;
        for (key, _) in members {
            cost.spend(2)?;
            let Some(actual) = key.read_text(cost)? else {
                continue;
            };
            if is_same_name(&actual, &wanted, cost)? {
                if is_found || actual != wanted {
                    return Err(EvalError::ambiguous());
                }
                is_found = true;
            }
        }
        Ok(())
    }

    /// Fails if two members of a strict object have the same name, regardless of case.
    pub(crate) fn check_all_members(&self, cost: &mut Cost<'_>) -> Result<(), EvalError> {
        let Some(members) = self.object_members() else {
            return Ok(());
        };
        if !self.has_strict_members() {
            return Ok(());
        }

        let mut names = HashSet::new();
        for (key, _) in members {
            let Some(name) = key.read_text(cost)? else {
                continue;
            };
            // Case-folding is much slower outside ASCII, because it searches Unicode tables.
            let ticks = if name.is_ascii() {
                name.len() / 4
            } else {
                name.len() * 2
            };
            cost.spend(8 + ticks as u64)?;
            cost.spend_memory(size_of::<String>() + name.len())?;
            if !names.insert(folded(&name).collect::<String>()) {
                return Err(EvalError::ambiguous());
            }
        }
        Ok(())
    }

    /// Checks a strict object before its members are paired with the members of `other`.
    pub(super) fn check_against(&self, other: &Self, cost: &mut Cost<'_>) -> Result<(), EvalError> {
        if !self.has_strict_members() {
            return Ok(());
        }
        self.check_all_members(cost)?;
        for (key, _) in other.object_members().into_iter().flatten() {
            if let Some(name) = key.raw_text() {
                self.check_spellings(name, cost)?;
            }
        }
        Ok(())
    }
}

/// True if two names differ at most in case. Charges for each letter that they have in common.
fn is_same_name(a: &str, b: &str, cost: &mut Cost<'_>) -> Result<bool, EvalError> {
    let mut others = folded(b);
    for letter in folded(a) {
        if others.next() != Some(letter) {
            return Ok(false);
        }
        cost.spend(2)?;
    }
    Ok(others.next().is_none())
}

#[cfg(test)]
mod tests {
    use crate::{Facts, Name, Program, Reason, Scope, Value};

    struct Body(Value);

    impl Facts for Body {
        fn value(&self, _: &Name) -> Option<Value> {
            Some(self.0.clone())
        }
    }

    fn run(text: &str, body: Value) -> Result<(), Reason> {
        let program = Program::compile(text, &Scope::new().value("body")).unwrap();
        program
            .run(&Body(body), 10_000)
            .map(drop)
            .map_err(|error| error.reason())
    }

    fn strict(json: &'static str) -> Value {
        Value::from_strict_json(json.into()).unwrap()
    }

    #[test]
    fn no_lookup_absorbs_an_ambiguous_member() {
        for text in [
            "body.a.task == 1 || true",
            "body.a['ta' + 'sk'] == 2 && false",
            "body.?a.?task.orValue(0)",
            "has(body.a.task)",
            "'task' in body.a",
            "cel.bind(a, body.a, a.task)",
            "[body.a, {'task': 1}].exists(a, a.task == 1)",
            "body.a == {'task': 1}",
            "{'a': {'task': 1}} != body",
            "body.a.pick('task')",
            "body.a.exists(name, name == 'task')",
            "body.a.all(name, value, 'task' != name)",
            "body.a.filter(name, name in ['task'])",
            "body.a.map(name, name in {'task': 1})",
            "'task' in body.a.map(name, name)",
            "body.a.merge({'b': 1}).task",
        ] {
            for json in [
                r#"{"a": {"task": 1, "task": 2}}"#,
                r#"{"a": {"task": 1, "t\u0061sk": 2}}"#,
                r#"{"a": {"Task": 1, "task": 2}}"#,
                r#"{"a": {"TASK": 1}}"#,
                r#"{"a": {"ta\u017f\u212a": 1}}"#,
                r#"{"a": {"task\u0000x": 1}}"#,
                r#"{"a": {"task\ud800": 1}}"#,
            ] {
                assert_eq!(
                    run(text, strict(json)),
                    Err(Reason::Ambiguous),
                    "{text} with {json}"
                );
                assert_ne!(
                    run(text, Value::from_json(json).unwrap()),
                    Err(Reason::Ambiguous)
                );
            }
            assert_eq!(
                run(text, strict(r#"{"a": {"t\u0061sk": 1, "tasks": 2}}"#)),
                Ok(()),
                "{text}"
            );
        }
    }

    #[test]
    fn only_the_members_that_are_used_are_checked() {
        let body = || strict(r#"{"a": 1, "b": 2, "B": 3}"#);
        assert_eq!(run("body.a", body()), Ok(()));
        assert_eq!(
            run("body.exists(name, name == 'a')", body()),
            Err(Reason::Ambiguous)
        );
        assert_eq!(run("body.size()", body()), Err(Reason::Ambiguous));
    }

    #[test]
    fn a_search_in_an_empty_object_has_a_cost() {
        let items = ["{}"; 500].join(",");
        let names = [r#""a""#; 200].join(",");
        let body = Value::from_strict_json(
            format!(r#"{{"items": [{items}], "names": [{names}]}}"#).into(),
        );
        assert_eq!(
            run("body.items.pick(body.names)", body.unwrap()),
            Err(Reason::Cost)
        );
    }

    #[test]
    fn values_may_differ_in_case() {
        assert_eq!(
            run(
                "body.exists(name, value, value == 'b')",
                strict(r#"{"a": "B"}"#)
            ),
            Ok(())
        );
    }

    #[test]
    fn json_in_a_text_of_a_strict_document_is_strict() {
        assert_eq!(
            run("body.a.parseJson().b", strict(r#"{"a": "{\"B\": 1}"}"#)),
            Err(Reason::Ambiguous)
        );
    }
}
