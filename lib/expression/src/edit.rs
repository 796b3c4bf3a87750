//! Changes members of a JSON document, and copies the rest byte for byte.

mod draft;
mod path;

use std::collections::BTreeMap;

use crate::{
    Diagnostic, EvalError, Facts, Name, Program, Spelling, Value,
    cost::{Cost, CostLimit},
    template::add_names,
};
use draft::Draft;
pub use path::{Step, parse};

/// The spare capacity of the output, for members that an edit adds.
const OUTPUT_SPARE_BYTES: usize = 64;

/// Changes to members of a JSON document. Whatever the order of the calls, members are first
/// removed, then renamed, then set.
///
/// A path such as `customer.mail` names a member, and `items[].price` the price of each item. A
/// name with special characters is written as `customer['e.mail']`.
#[derive(Debug, Clone, Default)]
pub struct Edit {
    removed: Vec<Vec<Step>>,
    renamed: Vec<(Vec<Step>, Box<str>)>,
    set: Vec<(Vec<Step>, Program)>,
    names: Vec<Name>,
    /// The names of all edited members, by the path of their parent object.
    edited: BTreeMap<Vec<Step>, Vec<Box<str>>>,
}

impl Edit {
    /// Removes the members at a path. Missing members are ignored. Lists don't matter: `a.b` and
    /// `a[].b` both remove `b` from an object `a`, and from each element of a list `a`.
    ///
    /// # Errors
    ///
    /// If the path is malformed or ends with `[]`.
    pub fn remove(&mut self, path: &str) -> Result<(), Diagnostic> {
        let path = parse_member_path(path)?;
        self.record_edited_name(&path);
        self.removed.push(path);
        Ok(())
    }

    /// Gives the members at a path a new name: `customer.mail` and `email` make `customer.email`.
    /// Another member with the new name is replaced. Missing members are ignored.
    ///
    /// # Errors
    ///
    /// If the path is malformed or ends with `[]`, or the new name is a path. A name with special
    /// characters is written as `['e.mail']`.
    pub fn rename(&mut self, path: &str, name: &str) -> Result<(), Diagnostic> {
        let path = parse_member_path(path)?;
        match &*parse(name)? {
            [Step::Member(name)] => {
                self.record_edited_name(&path);
                // The new name counts as edited too.
                self.edited
                    .entry(path[..path.len() - 1].to_vec())
                    .or_default()
                    .push(name.clone());
                self.renamed.push((path, name.clone()));
                Ok(())
            }
            [.., Step::Member(last)] => {
                let message = format!("write only the new name of the member: {last}");
                Err(Diagnostic { column: 1, message })
            }
            _ => Err(Diagnostic {
                column: 1,
                message: "the new name must be the name of a member".to_owned(),
            }),
        }
    }

    /// Sets the members at a path to the value of an expression. The expression is evaluated once,
    /// and reads the original document. Missing objects on the path are created, but no elements of
    /// lists.
    ///
    /// # Errors
    ///
    /// If the path is malformed or ends with `[]`.
    pub fn set(&mut self, path: &str, value: Program) -> Result<(), Diagnostic> {
        add_names(&mut self.names, &value);
        let path = parse_member_path(path)?;
        self.record_edited_name(&path);
        self.set.push((path, value));
        Ok(())
    }

    /// Records that the members at a path are changed.
    fn record_edited_name(&mut self, path: &[Step]) {
        if let [object @ .., Step::Member(name)] = path {
            self.edited
                .entry(object.to_vec())
                .or_default()
                .push(name.clone());
        }
    }

    /// Returns the names of the scope that the expressions read, each once.
    pub fn names(&self) -> &[Name] {
        &self.names
    }

    /// Returns the changed JSON document. Everything that no path names is copied byte for byte,
    /// including white space.
    ///
    /// # Errors
    ///
    /// If an expression fails, or a value on the path of [`set`](Self::set) is neither an object
    /// nor missing.
    pub fn apply(
        &self,
        document: &Value,
        facts: &dyn Facts,
        cost_max: impl CostLimit,
    ) -> Result<Vec<u8>, EvalError> {
        Cost::limit(cost_max, &facts, |cost| {
            self.apply_within(document, None, facts, cost)
        })
    }

    /// Like [`apply`](Self::apply), for a document from a client. Also removes the members that a
    /// target could confuse with a changed member, such as `Owner` with `owner`.
    ///
    /// # Errors
    ///
    /// As for [`apply`](Self::apply).
    pub fn apply_untrusted(
        &self,
        document: &Value,
        spelling: Spelling,
        facts: &dyn Facts,
        cost_max: impl CostLimit,
    ) -> Result<Vec<u8>, EvalError> {
        Cost::limit(cost_max, &facts, |cost| {
            self.apply_within(document, Some(spelling), facts, cost)
        })
    }

    fn apply_within(
        &self,
        document: &Value,
        spelling: Option<Spelling>,
        facts: &dyn Facts,
        cost: &mut Cost<'_>,
    ) -> Result<Vec<u8>, EvalError> {
        let mut draft = Draft::new(document);
        self.remove_lookalikes(&mut draft, spelling, cost)?;

        for path in &self.removed {
            draft.remove(path, cost)?;
        }
        for (path, name) in &self.renamed {
            draft.rename(path, name, cost)?;
        }
        for (path, program) in &self.set {
            let value = program.run_within(facts, cost)?;
            draft.set(path, &value, cost)?;
        }

        if !self.renamed.is_empty() || self.set.len() > 1 {
            // A rename or a `set` may have moved a client's object onto the path of another edit.
            self.remove_lookalikes(&mut draft, spelling, cost)?;
        }

        let original_size = document.view().map_or(0, |view| view.raw().len());
        let mut json = Vec::with_capacity(original_size + OUTPUT_SPARE_BYTES);
        draft.write(&mut json);
        Ok(json)
    }

    /// Removes variant spellings of the edited members. Trusted documents have no `spelling`.
    fn remove_lookalikes(
        &self,
        draft: &mut Draft<'_>,
        spelling: Option<Spelling>,
        cost: &mut Cost<'_>,
    ) -> Result<(), EvalError> {
        let Some(spelling) = spelling else {
            return Ok(());
        };
        for (path, names) in &self.edited {
            draft.remove_lookalikes(path, names, spelling, cost)?;
        }
        Ok(())
    }
}

/// Parses a path that ends with the name of a member.
fn parse_member_path(path: &str) -> Result<Vec<Step>, Diagnostic> {
    let steps = parse(path)?;
    if steps.last() == Some(&Step::Each) {
        let message = "the path must end with the name of a member, as items[].price";
        return Err(Diagnostic {
            // The column of the final `[]`.
            column: path.chars().count() - 1,
            message: message.to_owned(),
        });
    }
    Ok(steps)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Sample;

    /// Compiles changes such as `-a`, `a>b` and `a=1`.
    fn compile(changes: &[&str]) -> Edit {
        let mut edit = Edit::default();
        for change in changes {
            if let Some(path) = change.strip_prefix('-') {
                edit.remove(path).unwrap();
            } else if let Some((path, name)) = change.split_once('>') {
                edit.rename(path, name).unwrap();
            } else if let Some((path, value)) = change.split_once('=') {
                edit.set(path, Program::compile(value, &Sample::scope()).unwrap())
                    .unwrap();
            }
        }
        edit
    }

    fn edit(json: &str, changes: &[&str]) -> Result<String, String> {
        let edit = compile(changes);
        let sample = Sample {
            body: Value::from_json(json.to_owned()).unwrap(),
        };
        let result = edit
            .apply(&sample.body, &sample, 20_000)
            .map_err(|error| error.to_string())?;
        assert!(Value::from_json(result.clone()).is_ok());
        Ok(String::from_utf8(result).unwrap())
    }

    #[test]
    fn members_are_removed_then_renamed_then_set() {
        let json =
            r#"{"debug":1,"customer":{"mail":"m","id":1.0},"items":[{"price":1,"n":2},{"n":3},4]}"#;
        for (changes, expected) in [
            (
                &["-debug", "customer.mail>email", "source='app-1'"][..],
                r#"{"customer":{"email":"m","id":1.0},"items":[{"price":1,"n":2},{"n":3},4],"source":"app-1"}"#,
            ),
            (
                &["-items[].n", "-customer", "-none.a"],
                r#"{"debug":1,"items":[{"price":1},{},4]}"#,
            ),
            (
                &["items=1", "-items", "items>x", "customer.id>mail"],
                r#"{"debug":1,"customer":{"mail":1.0},"items":1}"#,
            ),
            (
                &[
                    "-items",
                    "a.b.c=body.debug",
                    "customer.x={}",
                    "customer.x.y=2",
                    "list[].a=1",
                ],
                r#"{"debug":1,"customer":{"mail":"m","id":1.0,"x":{"y":2}},"a":{"b":{"c":1}}}"#,
            ),
        ] {
            assert_eq!(edit(json, changes).unwrap(), expected, "{changes:?}");
        }
    }

    #[test]
    fn a_member_is_removed_with_or_without_lists_on_its_path() {
        for change in ["-a.b", "-a[].b", "-[].a.b"] {
            for (json, expected) in [
                (r#"{"a":{"b":1,"c":2}}"#, r#"{"a":{"c":2}}"#),
                (r#"{"a":[{"b":1},[{"b":1}],3]}"#, r#"{"a":[{},[{}],3]}"#),
                (r#"[{"a":{"b":1}}, null]"#, r#"[{"a":{}}, null]"#),
            ] {
                assert_eq!(edit(json, &[change]).unwrap(), expected, "{change}");
            }
            let others = r#"[{"b":1,"a":{"c":{"b":1}},"c":{"a":{"b":1}}}]"#;
            assert_eq!(edit(others, &[change]).unwrap(), others, "{change}");
        }
    }

    #[test]
    fn everything_else_stays_as_it_was() {
        let json =
            "{\n  \"a\" : 19.90 ,\n  \"b\\u0062\" : [ 1,2 ] ,\n  \"c\" : { } ,\n  \"a\" : 1e3\n}";
        assert_eq!(edit(json, &[]).unwrap(), json);
        assert_eq!(
            edit(json, &["-c"]).unwrap(),
            json.replace("\n  \"c\" : { } ,", "")
        );
        assert_eq!(
            edit(json, &["-a"]).unwrap(),
            "{\n  \"b\\u0062\" : [ 1,2 ] ,\n  \"c\" : { }\n}"
        );
        assert_eq!(
            edit(json, &["bb>b"]).unwrap(),
            json.replace("b\\u0062", "b")
        );
        assert_eq!(
            edit(json, &["d=0"]).unwrap(),
            json.replace("1e3", "1e3,\n  \"d\" : 0")
        );
    }

    #[test]
    fn no_spelling_or_shape_hides_a_member_of_a_client() {
        for (changes, json, expected) in [
            (
                &["-is_admin"][..],
                r#"{"Is_Admin":1,"isAdmin":1,"i\u017f_admin":1,"a":1}"#,
                r#"{"a":1}"#,
            ),
            (
                &["owner=1"],
                r#"{"owner":2,"OWNER":3,"owner":4}"#,
                r#"{"owner":1,"owner":1}"#,
            ),
            (
                &["-a.b"],
                r#"{"A":{"b":1,"B":1,"c":1},"a":[{"b":1}]}"#,
                r#"{"A":{"c":1},"a":[{}]}"#,
            ),
            (&["a.b=1"], r#"{"A":{"b":2}}"#, r#"{"A":{},"a":{"b":1}}"#),
            (
                &["-a[].b"],
                r#"{"a":{"b":1,"0":{"b":1}}}"#,
                r#"{"a":{"0":{}}}"#,
            ),
            (&["-a"], r#"[{"a":1,"b":{"a":1}}]"#, r#"[{"b":{"a":1}}]"#),
            (&["a>b"], r#"{"a":1,"A":2,"B":3}"#, r#"{"b":1}"#),
            (&["a>b", "b.c=1"], r#"{"a":{"C":2}}"#, r#"{"b":{"c":1}}"#),
            (
                &["a=body.x", "a.c=1"],
                r#"{"x":{"C":2}}"#,
                r#"{"x":{"C":2},"a":{"c":1}}"#,
            ),
            // The edit itself names both spellings.
            (&["user_id>userId"], r#"{"user_id":1}"#, r#"{"userId":1}"#),
            (&["id=1", "ID=2"], "{}", r#"{"id":1,"ID":2}"#),
        ] {
            let sample = Sample {
                body: Value::from_json(json.to_owned()).unwrap(),
            };
            let result =
                compile(changes).apply_untrusted(&sample.body, Spelling::Json, &sample, 20_000);
            assert_eq!(
                String::from_utf8(result.unwrap()).unwrap(),
                expected,
                "{changes:?}"
            );
        }
    }

    #[test]
    fn impossible_edits_fail() {
        let message = "a value on the path to set is not";
        assert_eq!(
            edit("{\"a\":1}", &["a.b=1"]).unwrap_err(),
            format!("{message} an object")
        );
        assert_eq!(
            edit("{\"a\":{}}", &["a[].b=1"]).unwrap_err(),
            format!("{message} a list")
        );
        assert_eq!(
            edit("{\"a\":null}", &["a.b=1"]).unwrap(),
            "{\"a\":{\"b\":1}}"
        );
        assert!(edit("1", &["a=1"]).is_err());
        assert_eq!(Edit::default().remove("a.b[]").unwrap_err().column, 4);

        let diagnostic = Edit::default()
            .rename("customer.mail", "customer.email")
            .unwrap_err();
        assert_eq!(
            diagnostic.message,
            "write only the new name of the member: email"
        );
        assert_eq!(
            edit("{\"a\":1}", &["a>['e.mail']"]).unwrap(),
            "{\"e.mail\":1}"
        );
    }

    #[test]
    fn a_large_value_can_not_be_copied_into_every_element() {
        let json = format!(
            "{{\"text\":\"{}\",\"items\":[{}{{}}]}}",
            "x".repeat(10_000),
            "{},".repeat(2_000)
        );
        assert!(
            edit(&json, &["items[].copy=body.text"])
                .unwrap_err()
                .contains("too much time or memory")
        );
    }
}
