//! Decides whether a policy removes members of bodies, and whether an edit of the policy ends that.
//!
//! A *mask* in `edit.set` or `merge` counts as a removal. It is one of these, while any other
//! value, such as `false` or `body.price * 100`, counts as a new member:
//!
//! - a placeholder: `null`, `''`, `[]`, `'***'`, `'xx-xx'`, `'[REDACTED]'`,
//! - a part of the member itself: `card: "body.card.substring(12)"`,
//! - a value from the caller: `owner: caller.subject`.
//!
//! These edits end the protection:
//!
//! - A removed member passes again, as with `body: body`, or with an `edit.set` that reads the
//!   member.
//! - `body` copies a whole object instead of some members.
//! - `body` uses a member differently that it only showed in part, as with another `filter`.
//! - `when` may hold for fewer messages.
//! - More bodies pass unchanged, as with `larger: pass`, `invalid: pass` or `other: pass`.

use expression::{Comparer, Edit, MemberUse, ParsedExpression, Step, Value, parse_path};
use policy::BodyMembers;

use super::{EditSpec, FormatsSpec, MappingSpec, Otherwise, RequestSpec};

/// What hides the members in redirects and errors, and if the condition fails.
#[derive(Debug)]
pub(crate) struct Hiding {
    /// Removes the members that the policy removes, omits or masks.
    pub(crate) edit: Edit,
    /// The top-level members that the policy's expressions use. `None` stands for the whole body.
    selected: Vec<Option<String>>,
    /// True if members are also hidden if the condition fails. A condition that only selects
    /// messages, as by `x-version == '1'`, is not meant for messages without the value.
    pub(crate) outlasts_failures: bool,
}

impl Hiding {
    /// False if an object has no member that the policy uses. It is then another object, such as an
    /// error with a message.
    pub(crate) fn is_meant_for(&self, body: &Value) -> bool {
        let is_present =
            |name: &Option<String>| name.as_ref().is_none_or(|name| body.member(name).is_some());
        self.selected.iter().any(is_present) || body.members().is_none()
    }

    /// True if an object, or an object in a list, has a member that the policy names.
    pub(crate) fn has_named_member(&self, body: &Value) -> bool {
        let has_member = |element: &Value| {
            let mut names = self.selected.iter().flatten();
            names.any(|name| element.member(name).is_some())
        };
        has_member(body)
            || body
                .iter_elements()
                .is_some_and(|mut elements| elements.any(|element| has_member(&element)))
    }
}

/// The members that a policy removes from requests and from responses.
pub(crate) struct Removals<'s> {
    request: Option<Removal<'s>>,
    response: Option<Removal<'s>>,
}

impl<'s> Removals<'s> {
    pub(crate) fn new(request: Option<&'s RequestSpec>, response: Option<&'s MappingSpec>) -> Self {
        Self {
            request: request.map(Removal::from_request),
            response: response.map(Removal::from_response),
        }
    }

    /// Applies the defaults of `soap`, which reads XML, and unwraps or refuses every response.
    pub(crate) fn in_envelopes(mut self) -> Self {
        if let Some(request) = &mut self.request {
            request.reads_xml_and_forms = true;
        }
        if let Some(response) = &mut self.response {
            response.other = Some(Otherwise::Refuse);
        }
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.request
            .iter()
            .chain(&self.response)
            .all(Removal::is_empty)
    }

    /// Returns how requests and responses hide members.
    pub(crate) fn hidings(&self) -> [Option<Hiding>; 2] {
        [self.request.as_ref(), self.response.as_ref()].map(Self::hiding)
    }

    /// Returns how messages hide members, or `None` if they keep all members.
    fn hiding(removal: Option<&Removal<'_>>) -> Option<Hiding> {
        let removal = removal.filter(|removal| !removal.is_empty())?;
        let hidden = removal.hidden_paths();
        let mut edit = Edit::default();
        if let Some(spec) = removal.edit {
            for member in spec.remove.iter().chain(spec.set.keys()) {
                if parse_path(member).is_ok_and(|path| hidden.contains(&path)) {
                    // The policy is refused anyway if a path is invalid.
                    edit.remove(member).ok()?;
                }
            }
        }
        if let Some(body) = &removal.body {
            for names in body.omitted_members("body") {
                // A name that no path can express is still left out by `body` itself.
                let _ = edit.remove(&names.join("."));
            }
        }
        let uses = removal.member_uses().into_iter();
        let selected = uses.map(|used| used.path.into_iter().next()).collect();
        let outlasts_failures = removal.condition().is_some_and(|condition| {
            condition.has_exclusion() || !condition.member_uses("caller").is_empty()
        });
        Some(Hiding {
            edit,
            selected,
            outlasts_failures,
        })
    }

    /// Returns the declarations for requests and for responses.
    pub(crate) fn declare(&self) -> [BodyMembers; 2] {
        [&self.request, &self.response]
            .map(|removal| removal.as_ref().map(Removal::declare).unwrap_or_default())
    }

    /// Returns the groups for whose members a condition removes members.
    pub(crate) fn restricted_groups(&self) -> Vec<String> {
        let removals = self.request.iter().chain(&self.response);
        let conditions = removals
            .filter(|removal| !removal.is_empty())
            .filter_map(Removal::condition);
        conditions
            .flat_map(|condition| condition.groups_that_cause(true))
            .collect()
    }

    /// True if `new` removes all of these members too, from all of these messages.
    pub(crate) fn are_kept_by(&self, new: &Removals<'_>) -> bool {
        is_kept(self.request.as_ref(), new.request.as_ref())
            && is_kept(self.response.as_ref(), new.response.as_ref())
    }
}

fn is_kept(old: Option<&Removal<'_>>, new: Option<&Removal<'_>>) -> bool {
    let Some(old) = old.filter(|old| !old.is_empty()) else {
        return true;
    };
    new.is_some_and(|new| {
        new.covers_messages_of(old) && !new.passes_more_bodies(old) && new.hides_members_of(old)
    })
}

/// The fields of `request` or `response` that decide which members pass.
struct Removal<'s> {
    is_request: bool,
    when: Option<&'s str>,
    edit: Option<&'s EditSpec>,
    body: Option<ParsedExpression<'s>>,
    /// The members in `edit.set`, with their expressions.
    values: Vec<(Vec<Step>, ParsedExpression<'s>)>,
    reads_xml_and_forms: bool,
    max: u64,
    larger: Otherwise,
    invalid: Otherwise,
    /// `None` passes only media and downloads.
    other: Option<Otherwise>,
}

impl<'s> Removal<'s> {
    fn from_request(spec: &'s RequestSpec) -> Self {
        Self {
            is_request: true,
            when: spec.when.as_deref(),
            edit: spec.edit.as_ref(),
            body: spec.body.as_deref().and_then(ParsedExpression::new),
            values: parse_values(spec.edit.as_ref()),
            reads_xml_and_forms: spec.to.is_some() || spec.xml.is_some() || spec.form.is_some(),
            max: spec.max,
            larger: spec.larger,
            invalid: spec.invalid,
            other: spec.other.or(Some(Otherwise::Refuse)),
        }
    }

    fn from_response(spec: &'s MappingSpec) -> Self {
        let converts = !matches!(&spec.to, FormatsSpec::Several(formats) if formats.is_empty());
        Self {
            is_request: false,
            when: spec.when.as_deref(),
            edit: spec.edit.as_ref(),
            body: spec.body.as_deref().and_then(ParsedExpression::new),
            values: parse_values(spec.edit.as_ref()),
            reads_xml_and_forms: converts || spec.xml.is_some() || spec.form.is_some(),
            max: spec.max,
            larger: spec.larger,
            invalid: spec.invalid,
            other: spec.other,
        }
    }

    fn is_empty(&self) -> bool {
        self.hidden_paths().is_empty() && !self.selects_members()
    }

    /// True if `body` leaves out members, which `body.merge(…)` and `{'order': body}` don't.
    fn selects_members(&self) -> bool {
        self.body.as_ref().is_some_and(|body| {
            !self.member_uses().iter().any(MemberUse::copies_everything)
                || !body.omitted_members("body").is_empty()
        })
    }

    fn removed_paths(&self) -> Vec<Vec<Step>> {
        let members = self.edit.into_iter().flat_map(|edit| &edit.remove);
        members
            .filter_map(|member| parse_path(member).ok())
            .collect()
    }

    /// Returns the members that `edit` removes or masks. `set` runs after `rename`, so it does not
    /// mask the value that has moved.
    fn hidden_paths(&self) -> Vec<Vec<Step>> {
        let mut paths = self.removed_paths();
        let moved = self.moved_paths();
        for (member, value) in &self.values {
            let is_moved = moved.iter().any(|parent| member.starts_with(parent));
            if !is_moved && value.masks("body", &member_names(member)) {
                paths.push(member.clone());
            }
        }
        paths
    }

    /// Returns the old paths of renamed members.
    fn moved_paths(&self) -> Vec<Vec<Step>> {
        let renamed = self.edit.into_iter().flat_map(|edit| edit.rename.keys());
        renamed
            .filter_map(|member| parse_path(member).ok())
            .collect()
    }

    fn declare(&self) -> BodyMembers {
        let names = |paths: Vec<Vec<Step>>| paths.iter().map(|path| member_names(path)).collect();
        let mut members = BodyMembers {
            hidden: names(self.hidden_paths()),
            moved: names(self.moved_paths()),
            ..BodyMembers::default()
        };
        if let Some(condition) = self.condition() {
            let uses = condition.member_uses("body");
            members
                .tested
                .extend(uses.into_iter().map(|used| used.path));
        }
        if let Some(body) = &self.body {
            members.hidden.extend(body.omitted_members("body"));
        }

        let values = self.values.iter().map(|(_, value)| value);
        let in_body = self
            .body
            .iter()
            .filter(|body| !body.keeps_positions("body"));
        for expression in values.chain(in_body) {
            let uses = expression.member_uses("body");
            members.moved.extend(uses.into_iter().map(|used| used.path));
        }
        members
    }

    /// Returns the members of the original body that `body` or `edit.set` uses.
    fn member_uses(&self) -> Vec<MemberUse<'_>> {
        let values = self.values.iter().map(|(_, value)| value);
        let expressions = self.body.iter().chain(values);
        expressions
            .flat_map(|value| value.member_uses("body"))
            .collect()
    }

    /// Returns the uses that may reveal more than `old` does.
    fn added_uses(&self, old: &Removal<'_>) -> Vec<MemberUse<'_>> {
        let comparer = Comparer::default();
        let old_uses = old.member_uses();
        let mut uses = self.member_uses();
        uses.retain(|new| !old_uses.iter().any(|old| new.is_within(old, &comparer)));
        uses
    }

    /// Returns the new paths of renamed members.
    fn renamed_paths(&self) -> Vec<Vec<String>> {
        let mut paths = Vec::new();
        for (member, name) in self.edit.into_iter().flat_map(|edit| &edit.rename) {
            let mut path = member_names(&parse_path(member).unwrap_or_default());
            path.pop();
            path.push(name.clone());
            paths.push(path);
        }
        paths
    }

    /// Without `when`, members are removed from all messages, whatever their status.
    fn condition(&self) -> Option<ParsedExpression<'s>> {
        ParsedExpression::new(self.when.unwrap_or("true"))
    }

    /// True if this condition holds for all messages that `old` changes.
    fn covers_messages_of(&self, old: &Removal<'_>) -> bool {
        match (old.condition(), self.condition()) {
            (Some(old), Some(new)) => Comparer::default().implies(&old, &new),
            _ => false,
        }
    }

    /// True if a body passes unchanged that `old` changes or refuses.
    fn passes_more_bodies(&self, old: &Removal<'_>) -> bool {
        let passes_larger = self.larger == Otherwise::Pass
            && (old.larger == Otherwise::Refuse || self.max < old.max);
        let passes_invalid = self.invalid == Otherwise::Pass && old.invalid == Otherwise::Refuse;
        let passes_other_types = match (old.other, self.other) {
            (_, Some(Otherwise::Refuse)) | (None | Some(Otherwise::Pass), None) => false,
            (Some(Otherwise::Pass), Some(Otherwise::Pass)) => {
                old.reads_xml_and_forms && !self.reads_xml_and_forms
            }
            _ => true,
        };
        passes_larger || passes_invalid || passes_other_types
    }

    fn hides_members_of(&self, old: &Removal<'_>) -> bool {
        let Some(old_body) = &old.body else {
            return self.hides_removed_members(old);
        };
        let Some(new_body) = &self.body else {
            return false;
        };
        if Comparer::default().are_equal(old_body, new_body) {
            return true;
        }

        // With `merge`, an `omit` can hide a member that another use would copy.
        let new_uses = self.member_uses();
        let still_omitted = new_body.omitted_members("body");
        for member in old_body.omitted_members("body") {
            let is_used = new_uses.iter().any(|used| member.starts_with(&used.path));
            if is_used && !still_omitted.contains(&member) {
                return false;
            }
        }

        // A newly named member is no loss, like a new `allow` entry. But the old expression may
        // have hidden parts of every member that it has used.
        let old_uses = old.member_uses();
        self.added_uses(old)
            .iter()
            .all(|new| !new.path.is_empty() && !old_uses.iter().any(|old| old.overlaps(&new.path)))
    }

    /// True if no member that `edit` of `old` hides passes, also not in another field.
    fn hides_removed_members(&self, old: &Removal<'_>) -> bool {
        let added_uses = self.added_uses(old);
        // A client could send a removed member under the name that is renamed.
        let mut renamed = self.renamed_paths();
        let old_renamed = old.renamed_paths();
        renamed.retain(|path| self.is_request && !old_renamed.contains(path));

        let hidden = self.hidden_paths();
        old.hidden_paths().iter().all(|member| {
            let is_hidden =
                self.body.is_some() || hidden.iter().any(|parent| member.starts_with(parent));
            let names = member_names(member);
            let is_copied = added_uses.iter().any(|used| used.reveals(&names));
            let is_renamed = renamed
                .iter()
                .any(|path| names.starts_with(path) || path.starts_with(&names));
            is_hidden && !is_copied && !is_renamed
        })
    }
}

fn parse_values(edit: Option<&EditSpec>) -> Vec<(Vec<Step>, ParsedExpression<'_>)> {
    let values = edit.into_iter().flat_map(|edit| &edit.set);
    values
        .filter_map(|(member, text)| parse_path(member).ok().zip(ParsedExpression::new(text)))
        .collect()
}

/// Returns the names in a path, without its `[]`.
fn member_names(path: &[Step]) -> Vec<String> {
    let names = path.iter().filter_map(|step| match step {
        Step::Member(name) => Some(name.to_string()),
        Step::Each => None,
    });
    names.collect()
}

#[cfg(test)]
mod tests {
    use policy::PolicyType;
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use crate::{soap::Soap, transform::Transform};

    fn is_loss<T: PolicyType<Spec: DeserializeOwned>>(
        section: &str,
        old: &Value,
        new: &Value,
    ) -> bool {
        let old = serde_json::from_str(&json!({section: old}).to_string()).unwrap();
        let new = serde_json::from_str(&json!({section: new}).to_string()).unwrap();
        T::is_weakened(&old, &new, [&model::Config::default(); 2])
    }

    /// Returns a section that removes `ssn`, and has these other fields.
    fn removing_ssn(mut fields: Value) -> Value {
        fields["edit"]["remove"] = json!(["ssn"]);
        fields
    }

    #[test]
    fn an_absent_condition_means_all_messages() {
        let always = removing_ssn(json!({"when": "true"}));
        let successes = removing_ssn(json!({"when": "response.status < 300"}));
        let absent = removing_ssn(json!({}));
        assert!(!is_loss::<Transform>("response", &always, &absent));
        assert!(!is_loss::<Transform>("request", &always, &absent));
        assert!(!is_loss::<Transform>("response", &absent, &always));
        assert!(is_loss::<Transform>("response", &absent, &successes));
        assert!(!is_loss::<Transform>("response", &successes, &absent));
    }

    #[test]
    fn soap_keeps_its_removals_and_changes_all_responses_by_default() {
        let successes = removing_ssn(json!({"when": "response.status < 300"}));
        let absent = removing_ssn(json!({}));
        assert!(is_loss::<Soap>("response", &absent, &json!({})));
        assert!(is_loss::<Soap>("response", &absent, &successes));
        assert!(!is_loss::<Soap>("response", &successes, &absent));
    }

    #[test]
    fn passing_more_bodies_unchanged_is_a_loss() {
        for (strict, lax) in [
            (json!({}), json!({"larger": "pass"})),
            (json!({}), json!({"invalid": "pass"})),
            (json!({}), json!({"other": "pass"})),
            (
                json!({"larger": "pass"}),
                json!({"larger": "pass", "max": "1KiB"}),
            ),
            (
                json!({"other": "pass", "xml": {}}),
                json!({"other": "pass"}),
            ),
            (
                json!({"when": "body.a || body.b"}),
                json!({"when": "body.a"}),
            ),
        ] {
            let strict = removing_ssn(strict);
            let lax = removing_ssn(lax);
            for section in ["request", "response"] {
                assert!(is_loss::<Transform>(section, &strict, &lax), "{lax}");
                assert!(!is_loss::<Transform>(section, &lax, &strict), "{lax}");
            }
        }

        let refuses = removing_ssn(json!({"other": "refuse"}));
        let absent = removing_ssn(json!({}));
        assert!(is_loss::<Transform>("response", &refuses, &absent));
        assert!(!is_loss::<Transform>("request", &refuses, &absent));
    }

    #[test]
    fn a_body_expression_removes_members_unless_it_copies_the_whole_body() {
        for (body, expected) in [
            ("{'name': body.name}", true),
            ("body.omit('ssn')", true),
            ("body.is_public ? body : {}", true),
            ("body", false),
            ("{'order': body.merge({'a': 1})}", false),
        ] {
            for section in ["request", "response"] {
                let actual = is_loss::<Transform>(section, &json!({"body": body}), &json!({}));
                assert_eq!(actual, expected, "{section} {body}");
            }
        }
    }

    #[test]
    fn a_mask_hides_its_member_and_a_new_value_does_not() {
        for (value, expected) in [
            ("null", true),
            ("''", true),
            ("'***'", true),
            ("'XXX-XX-XXXX'", true),
            ("'[REDACTED]'", true),
            ("[]", true),
            ("'****' + body.card.substring(12)", true),
            ("body.card.pick('brand')", true),
            ("caller.subject", true),
            ("'app-1'", false),
            ("false", false),
            ("body.is_public ? body.card : '***'", true),
            ("has(body.card) ? body.card : 1", false),
            ("body.?card.orValue(0) * 100", false),
            ("string(math.round(body.card))", false),
            ("now", false),
            ("body.number", false),
            ("body.card", false),
            ("body.?card.orValue('none')", false),
            ("body.card.merge({'brand': 'visa'})", false),
        ] {
            let set = json!({"edit": {"set": {"card": value}}});
            let merge = json!({"body": format!("body.merge({{'card': {value}}})")});
            for old in [set, merge] {
                for section in ["request", "response"] {
                    let actual = is_loss::<Transform>(section, &old, &json!({}));
                    assert_eq!(actual, expected, "{section} {old}");
                    assert!(!is_loss::<Transform>(section, &old, &old), "{old}");
                }
            }
        }
    }

    #[test]
    fn a_mask_may_become_stricter_but_not_laxer() {
        let setting = |value: &str| json!({"edit": {"set": {"cards[].number": value}}});
        let last_digits = json!({"edit": {"set": {"card": "body.card.substring(12)"}}});
        for (old, new, expected) in [
            (setting("'***'"), setting("null"), false),
            (setting("'***'"), setting("'secret'"), true),
            (setting("'***'"), setting("body.cards"), true),
            (
                setting("'***'"),
                json!({"edit": {"remove": ["cards"]}}),
                false,
            ),
            (
                json!({"edit": {"remove": ["cards[].number"]}}),
                setting("'***'"),
                false,
            ),
            (
                last_digits.clone(),
                json!({"edit": {"set": {"card": "''"}}}),
                false,
            ),
            (
                last_digits,
                json!({"edit": {"set": {"card": "body.card"}}}),
                true,
            ),
        ] {
            let actual = is_loss::<Transform>("response", &old, &new);
            assert_eq!(actual, expected, "{old} to {new}");
        }

        let mask = json!({"cards[].number": "'***'"});
        for member in ["cards", "cards[].number"] {
            let renames = json!({"edit": {"set": mask, "rename": {member: "a"}}});
            assert!(is_loss::<Transform>(
                "response",
                &setting("'***'"),
                &renames
            ));
        }

        let masked = "body.map(i, i.merge({'ssn': '***'}))";
        assert!(is_body_edit_a_loss(
            masked,
            "body.map(i, i.merge({'a': 1}))"
        ));
        assert!(!is_body_edit_a_loss(masked, "body.map(i, i.omit('ssn'))"));
        let chained = "body.merge({'a': 1}).merge({'ssn': '***'})";
        assert!(is_body_edit_a_loss(chained, "body.merge({'a': 1})"));
    }

    #[test]
    fn a_removed_member_must_not_come_back() {
        let old = json!({"edit": {"remove": ["user.ssn"]}});
        let setting = |value: &str| json!({"edit": {"remove": ["user.ssn"], "set": {"a": value}}});
        for (new, expected) in [
            (json!({"body": "body"}), true),
            (json!({"body": "body.toJson()"}), true),
            (json!({"body": "{'a': body.user}"}), true),
            (json!({"body": "{'a': body['user'].ssn}"}), true),
            (json!({"body": "{'a': body.user.name}"}), false),
            (json!({"body": "body.user.pick('name')"}), false),
            (setting("body.user"), true),
            (setting("string(body.user.ssn)"), true),
            (setting("has(body.user.ssn) ? body.user.ssn : ''"), true),
            (setting("body.user.toJson()"), true),
            (setting("string(body.user.id)"), false),
        ] {
            for section in ["request", "response"] {
                assert_eq!(is_loss::<Transform>(section, &old, &new), expected, "{new}");
            }
        }

        let renames = json!({"edit": {"remove": ["user.ssn"], "rename": {"user.id": "ssn"}}});
        assert!(is_loss::<Transform>("request", &old, &renames));
        assert!(!is_loss::<Transform>("response", &old, &renames));
    }

    #[test]
    fn a_body_expression_may_name_more_members_but_not_copy_their_parent() {
        for (old, new, expected) in [
            ("{'a': body.a}", "{'a': body.a, 'b': body.b}", false),
            ("body.pick('a')", "body.pick(['a', 'b'])", false),
            ("body.omit('a')", "body.omit( 'a' )", false),
            ("body.omit('a')", "body.omit('b')", true),
            ("body.a.omit('b', 'c')", "body.a.omit('b')", true),
            ("body.a.omit('b')", "body.a.omit('b', 'c')", false),
            ("{'a': body.a}", "body", true),
            ("body.user.name", "body.user", true),
            ("body.items.map(item, item.id)", "body.items", true),
        ] {
            assert_eq!(is_body_edit_a_loss(old, new), expected, "{old} to {new}");
        }
    }

    fn is_body_edit_a_loss(old: &str, new: &str) -> bool {
        is_loss::<Transform>("response", &json!({"body": old}), &json!({"body": new}))
    }

    #[test]
    fn a_body_expression_may_hide_more_but_not_less() {
        for (lax, strict) in [
            ("body.omit('ssn')", "body.omit('ssn', 'got')"),
            ("body.omit('ssn')", "body.omit('ssn').omit('got')"),
            ("body.omit('ssn')", "body.pick('id')"),
            (
                "body.a.map(i, i.omit('b'))",
                "body.a.map(i, i.omit('b', 'c'))",
            ),
            ("body.a", "body.a.filter(i, i.is_public)"),
            ("body.a", "body.a.map(key, key)"),
            ("body.a", "body.a.map(i, {})"),
        ] {
            assert!(!is_body_edit_a_loss(lax, strict), "{lax} to {strict}");
            assert!(is_body_edit_a_loss(strict, lax), "{strict} to {lax}");
        }
    }

    #[test]
    fn a_hidden_member_must_not_come_back_through_a_computation() {
        for (old, new) in [
            ("body.a.map(i, i.omit('ssn'))", "body.a.map(i, i)"),
            ("body.a.map(i, i.omit('ssn'))", "body.a.map(i, i.ssn)"),
            ("body.a.map(i, {'id': i.id})", "body.a.filter(i, i.id > 0)"),
            ("body.a.map(i, i.id)", "body.a.map(i, [i].map(j, j))"),
            ("body.user.pick('id')", "has(body.path) ? body.user : {}"),
            ("body.omit('ssn')", "{'ssn': body.ssn}"),
            ("body.card.substring(12)", "body.card.substring(0)"),
            (
                "body.omit('a').merge({'b': body.b.omit('c')})",
                "body.omit('a')",
            ),
        ] {
            assert!(is_body_edit_a_loss(old, new), "{old} to {new}");
        }
    }

    #[test]
    fn named_members_may_be_added_renamed_and_dropped() {
        for (old, new) in [
            (
                "body.map(i, i.pick('id', 'a'))",
                "body.map(i, i.pick('id'))",
            ),
            (
                "body.a.map(i, {'id': i.id})",
                "body.a.map(i, {'key': i.id, 'b': i.b})",
            ),
            (
                "{'n': body.a.size()}",
                "{'count': body.a.size( ), 'b': string(body.b)}",
            ),
        ] {
            assert!(!is_body_edit_a_loss(old, new), "{old} to {new}");
        }
    }
}
