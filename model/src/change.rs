//! Atomic transactions on a configuration.

use std::{fmt, sync::Arc};

use serde_json::Value;

use crate::{Config, Feature, Kind, Name, Revision, config::StoredObject};

/// An atomic transaction in the Raft log: either all operations are applied, or none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Change {
    /// The revision that the change was validated against. It cannot be applied to any other
    /// revision.
    pub base: Revision,
    /// The operations, in order.
    pub ops: Vec<Op>,
}

/// An operation of a [`Change`].
#[derive(Clone, PartialEq, Eq)]
pub enum Op {
    /// Create the object, or replace its document.
    Put {
        /// The kind of the object.
        kind: Kind,
        /// The name of the object.
        name: Name,
        /// The JSON document, in the form of [`crate::document::canonical`].
        doc: Arc<[u8]>,
    },
    /// Delete the object if it exists.
    Delete {
        /// The kind of the object.
        kind: Kind,
        /// The name of the object.
        name: Name,
    },
    /// Set the revision that created the object. Of two equally specific routes, the older one gets a
    /// request, so a route that is restored needs its old age.
    SetCreated {
        /// The kind of the object.
        kind: Kind,
        /// The name of the object.
        name: Name,
        /// The revision.
        created: Revision,
    },
}

// The document is left out because it may contain secrets.
impl fmt::Debug for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name) = self.target();
        match self {
            Self::Put { doc, .. } => write!(f, "Put({kind} {name}, {} bytes)", doc.len()),
            Self::Delete { .. } => write!(f, "Delete({kind} {name})"),
            Self::SetCreated { created, .. } => write!(f, "SetCreated({kind} {name}, {created})"),
        }
    }
}

/// The newest feature that an object in canonical JSON uses.
fn feature_of(kind: Kind, doc: &[u8]) -> Option<Feature> {
    // Most objects have none of these texts, so they need not be parsed.
    let marks: &[&str] = match kind {
        Kind::Route => &[
            "\"full\":\"",
            "\"compose\":",
            "\"access_log\":\"",
            "\"headers\":{",
            "\"port\":",
            "\"public_urls\":",
            "\"raw_path\":",
            "\"upstreams\":",
        ],
        Kind::Upstream => &["\"token\":{", "\"keep_alive\":", "\"names\":"],
        Kind::Policy => &["\"type\":"],
        Kind::Group => &["\"expression\":", "\"aliases\":"],
        Kind::Consumer => &["\"aliases\":"],
        Kind::Sink => &["\"audit\":", "\"buffer\":", "\"spool\":", "\"logs\":"],
        Kind::Certificate => &["\"external_account\":"],
        _ => return None,
    };
    let text = std::str::from_utf8(doc).ok()?;
    if !marks.iter().any(|mark| text.contains(mark)) {
        return None;
    }
    let doc: Value = serde_json::from_str(text).ok()?;
    match kind {
        Kind::Policy => feature_of_policy(&doc),
        Kind::Certificate => doc["acme"].get("external_account").map(|_| Feature::ExternalAccounts),
        Kind::Upstream if has_provider_options(&doc["token"]) => Some(Feature::ProviderOptions),
        // Older builds would ignore these fields, and send what must be omitted.
        Kind::Sink => {
            let has = |place: &Value, fields: &[&str]| fields.iter().any(|field| place.get(field).is_some());
            let is_new = has(&doc, &["audit", "buffer", "spool"]) || has(&doc["logs"], &["headers", "omit"]);
            is_new.then_some(Feature::SinkOptions)
        }
        // Older builds would ignore these fields.
        Kind::Upstream if doc["timeout"].get("keep_alive").or(doc["tls"].get("names")).is_some() => {
            Some(Feature::Forwarding)
        }
        // Older builds would send requests without the token.
        Kind::Upstream => doc.get("token").map(|_| Feature::Identity),
        // Older builds would ignore the aliases.
        Kind::Consumer | Kind::Group if doc.get("aliases").is_some() => Some(Feature::Identity),
        // A group can override the cost of a rate limit.
        Kind::Group => {
            let mut overrides = doc["policies"].as_object()?.values();
            overrides.any(|fields| uses_expression(&fields["cost"])).then_some(Feature::Expressions)
        }
        // Older builds would leave out the policies of steps, or install no further config if one is a
        // `cache` or `validate`. The route does not show their types.
        Kind::Route if has_step_policies(&doc) => Some(Feature::StepPolicies),
        Kind::Route if has_new_forwarding(&doc) => Some(Feature::Forwarding),
        Kind::Route => {
            let has_expressions = doc["access_log"].is_string()
                || doc["request"]["path"]["full"].as_str().is_some_and(|path| path.contains('{'))
                || ["request", "response"].iter().any(|part| changes_by_expression(&doc[part]));
            let is_composed = doc.get("compose").is_some();
            // Older builds would ignore the field `compose`, and forward the text of expressions.
            has_expressions.then_some(Feature::Expressions).or(is_composed.then_some(Feature::Compose))
        }
        _ => None,
    }
}

fn has_step_policies(route: &Value) -> bool {
    let steps = route["compose"]["steps"].as_object();
    steps.is_some_and(|steps| steps.values().any(|step| step.get("policies").is_some()))
}

/// True if older builds would match, change or redirect requests of this route differently.
fn has_new_forwarding(route: &Value) -> bool {
    let objects = |list: &str| route[list].as_array().into_iter().flatten();
    let path = |place: &Value| place["path"]["full"].as_str().unwrap_or_default().to_owned();
    let has_captures = objects("match").any(|one| one["path"].get("regex").is_some())
        && route.to_string().contains("request.params");
    route.get("raw_path").is_some()
        || route["response"].get("public_urls").is_some()
        || objects("match").any(|one| one.get("port").is_some())
        || objects("upstreams").any(|one| one.get("request").or(one.get("response")).is_some())
        || path(&route["request"]).contains('?')
        || path(&route["redirect"]).contains(['?', '{'])
        || has_captures
}

/// True if a policy or the token of an upstream says how to talk to its identity provider.
fn has_provider_options(object: &Value) -> bool {
    object.get("parameters").or(object["client"].get("method")).is_some()
}

/// The newest feature that a policy uses.
fn feature_of_policy(policy: &Value) -> Option<Feature> {
    let kind = policy["type"].as_str()?;
    let has_any = |fields: &[&str]| fields.iter().any(|field| policy.get(field).is_some());
    let has_new_fields = match kind {
        "basic" | "any-of" | "introspect" | "login" | "token-issuer" => true,
        "api-key" => has_any(&["shadow"]) || policy["in"].get("cookie").is_some(),
        "jwt" => {
            has_any(&["on_isolation", "isolation_after", "resource"])
                || policy["issuer"].is_object()
                || policy["keys"].get("secret").is_some()
        }
        "forward-auth" => has_any(&[
            "send",
            "take",
            "cache",
            "timeout",
            "consumer",
            "groups",
            "headers",
            "shadow",
            "on_isolation",
            "isolation_after",
        ]),
        _ => false,
    };
    let has_formats =
        |part: &str| ["to", "xml", "form"].iter().any(|field| policy[part].get(field).is_some());
    match kind {
        "login" | "introspect" if has_provider_options(policy) => Some(Feature::ProviderOptions),
        "soap" | "transcode" | "validate" => Some(Feature::Formats),
        "transform" if has_formats("request") || has_formats("response") => Some(Feature::Formats),
        _ if has_new_fields => Some(Feature::Identity),
        "jwt" | "authorize" => Some(Feature::Tokens),
        "transform" => Some(Feature::Expressions),
        "cache" => Some(Feature::Cache),
        "waf" => {
            let exceptions = policy["except"].as_array().into_iter().flatten();
            let is_new = has_any(&["rules", "paranoia", "responses"])
                || exceptions.into_iter().any(|exception| exception.get("target").is_none());
            Some(if is_new { Feature::WafRules } else { Feature::Waf })
        }
        _ => {
            let uses_expression = uses_expression(&policy["by"]) || uses_expression(&policy["cost"]);
            uses_expression.then_some(Feature::Expressions)
        }
    }
}

/// True for `{expression: …}`, also in a list.
fn uses_expression(value: &Value) -> bool {
    value.get("expression").is_some() || value.as_array().is_some_and(|all| all.iter().any(uses_expression))
}

/// True if the value of a header has braces. Values that are JSON have no expressions.
fn changes_by_expression(message: &Value) -> bool {
    let lists = ["set", "add"].iter().filter_map(|list| message["headers"][list].as_object());
    let mut values = lists.flat_map(|list| list.values()).filter_map(Value::as_str);
    values.any(|value| value.contains('{') && serde_json::from_str::<Value>(value).is_err())
}

impl Op {
    /// Returns the kind and name of the object.
    pub fn target(&self) -> (Kind, &Name) {
        match self {
            Self::Put { kind, name, .. }
            | Self::Delete { kind, name }
            | Self::SetCreated { kind, name, .. } => (*kind, name),
        }
    }

    /// The newest feature that these operations need; `None` if every build understands them.
    pub fn newest_feature(ops: &[Self]) -> Option<Feature> {
        ops.iter().filter_map(Self::feature).max_by_key(|feature| feature.level())
    }

    /// The newest feature that this operation needs.
    fn feature(&self) -> Option<Feature> {
        let of_kind = self.target().0.feature();
        match self {
            Self::Put { kind, doc, .. } => feature_of(*kind, doc).or(of_kind),
            Self::Delete { .. } => of_kind,
            Self::SetCreated { .. } => Some(Feature::History),
        }
    }
}

/// The result of applying a [`Change`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The change created this revision.
    Applied(Revision),
    /// The configuration already had this content, so the revision stays the same.
    Unchanged(Revision),
    /// The change was validated against another revision than the current one, which is returned.
    /// Nothing changed.
    Conflict(Revision),
}

impl Config {
    /// Applies a committed change. The result depends only on the base revision and the documents,
    /// so that nodes of different versions never diverge. Nothing changes on a conflict.
    pub fn apply(&mut self, change: &Change) -> Outcome {
        if change.base != self.revision {
            return Outcome::Conflict(self.revision);
        }
        let revision = self.revision.next();
        let mut changed = false;
        for op in &change.ops {
            changed |= match op {
                Op::Put { kind, name, doc } => self.put(*kind, name, doc, revision),
                Op::Delete { kind, name } => self.remove(*kind, name),
                Op::SetCreated { kind, name, created } => self.set_created(*kind, name, *created, revision),
            };
        }
        if changed {
            self.revision = revision;
            Outcome::Applied(revision)
        } else {
            Outcome::Unchanged(self.revision)
        }
    }

    fn put(&mut self, kind: Kind, name: &Name, doc: &Arc<[u8]>, revision: Revision) -> bool {
        let created = match self.get(kind, name) {
            Some(old) if old.doc == *doc => return false,
            Some(old) => old.created,
            None => revision,
        };
        self.insert(kind, name.clone(), StoredObject { created, changed: revision, doc: doc.clone() });
        true
    }

    fn set_created(&mut self, kind: Kind, name: &Name, created: Revision, revision: Revision) -> bool {
        match self.get(kind, name) {
            Some(old) if old.created != created => {
                self.insert(kind, name.clone(), StoredObject { created, changed: revision, ..old });
                true
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_can_get_the_age_that_it_had_before_it_was_deleted() {
        let (kind, name) = (Kind::Consumer, Name::min());
        let put = || Op::Put { kind, name: name.clone(), doc: b"{}".as_slice().into() };
        let age = |created| Op::SetCreated { kind, name: name.clone(), created: Revision(created) };
        let mut config = Config::default();
        let mut apply = |ops| {
            let outcome = config.apply(&Change { base: config.revision, ops });
            (outcome, config.get(kind, &name).map(|stored| (stored.created.0, stored.changed.0)))
        };
        assert_eq!(apply(vec![age(7)]), (Outcome::Unchanged(Revision(0)), None));
        assert_eq!(apply(vec![put()]).1, Some((1, 1)));
        apply(vec![Op::Delete { kind, name: name.clone() }]);
        assert_eq!(apply(vec![put(), age(1)]), (Outcome::Applied(Revision(3)), Some((1, 3))));
        assert_eq!(apply(vec![put(), age(1)]), (Outcome::Unchanged(Revision(3)), Some((1, 3))));
        assert_eq!(Op::newest_feature(&[put(), age(1)]), Some(Feature::History));
    }

    #[test]
    fn only_objects_with_new_forms_need_a_feature() {
        let put = |kind, doc: &str| Op::Put { kind, name: Name::min(), doc: doc.as_bytes().into() };
        let composed = put(Kind::Route, r#"{"compose":{"steps":{}}}"#);
        let others = [
            put(Kind::Route, r#"{"respond":{"body":"\"compose\":1"}}"#),
            put(Kind::Route, r#"{"match":[{"headers":{"compose":{"exact":"1"}}}]}"#),
            put(Kind::Policy, r#"{"compose":{}}"#),
            Op::Delete { kind: Kind::Route, name: Name::min() },
        ];
        assert_eq!(Op::newest_feature(&others), None);
        for (kind, doc, is_new) in [
            (Kind::Route, r#"{"request":{"headers":{"set":{"a":"{request.path}"}}}}"#, true),
            (Kind::Route, r#"{"response":{"headers":{"add":{"a":"{\"a\":1}"}}}}"#, false),
            (Kind::Route, r#"{"access_log":"status >= 500"}"#, true),
            (Kind::Route, r#"{"access_log":true,"match":[{"path":{"template":"/{id}"}}]}"#, false),
            (Kind::Group, r#"{"policies":{"p":{"cost":{"expression":{"value":"1","max":1}}}}}"#, true),
            (Kind::Policy, r#"{"type":"transform"}"#, true),
            (Kind::Policy, r#"{"type":"rate-limit","by":["route",{"expression":"now"}]}"#, true),
            (Kind::Policy, r#"{"type":"rate-limit","by":{"header":"expression"}}"#, false),
        ] {
            let feature = is_new.then_some(Feature::Expressions);
            assert_eq!(Op::newest_feature(&[put(kind, doc)]), feature, "{doc}");
        }
        assert_eq!(Op::newest_feature(&[&others[..], &[composed]].concat()), Some(Feature::Compose));
        for (kind, doc, feature) in [
            (Kind::Policy, r#"{"type":"jwt"}"#, Some(Feature::Tokens)),
            (Kind::Policy, r#"{"type":"authorize"}"#, Some(Feature::Tokens)),
            (Kind::Policy, r#"{"on_isolation":"closed","type":"jwt"}"#, Some(Feature::Identity)),
            (Kind::Policy, r#"{"issuer":{"policy":"p"},"type":"jwt"}"#, Some(Feature::Identity)),
            (Kind::Policy, r#"{"policies":["a"],"type":"any-of"}"#, Some(Feature::Identity)),
            (Kind::Policy, r#"{"in":{"cookie":"k"},"type":"api-key"}"#, Some(Feature::Identity)),
            (Kind::Policy, r#"{"in":{"header":"cookie"},"on_isolation":"closed","type":"api-key"}"#, None),
            (Kind::Policy, r#"{"type":"forward-auth","upstream":"u"}"#, None),
            (Kind::Policy, r#"{"take":["x-user"],"type":"forward-auth"}"#, Some(Feature::Identity)),
            (Kind::Policy, r#"{"type":"soap"}"#, Some(Feature::Formats)),
            (Kind::Policy, r#"{"response":{"to":"xml"},"type":"transform"}"#, Some(Feature::Formats)),
            (Kind::Policy, r#"{"by":"consumer","type":"cache"}"#, Some(Feature::Cache)),
            (Kind::Upstream, r#"{"token":{}}"#, Some(Feature::Identity)),
            (Kind::Upstream, r#"{"timeout":{"keep_alive":"4s"}}"#, Some(Feature::Forwarding)),
            (Kind::Upstream, r#"{"tls":{"names":["a"]},"token":{}}"#, Some(Feature::Forwarding)),
            (Kind::Upstream, r#"{"health":{"active":{"http":{"path":"/names"}}}}"#, None),
            (Kind::Route, r#"{"raw_path":true}"#, Some(Feature::Forwarding)),
            (Kind::Route, r#"{"match":[{"port":8443}]}"#, Some(Feature::Forwarding)),
            (Kind::Route, r#"{"redirect":{"port":8443}}"#, None),
            (Kind::Route, r#"{"response":{"public_urls":true}}"#, Some(Feature::Forwarding)),
            (Kind::Route, r#"{"upstreams":[{"request":{},"upstream":"a"}]}"#, Some(Feature::Forwarding)),
            (Kind::Route, r#"{"upstreams":[{"upstream":"a"}]}"#, None),
            (Kind::Route, r#"{"redirect":{"path":{"full":"/{request.host}"}}}"#, Some(Feature::Forwarding)),
            (
                Kind::Route,
                r#"{"match":[{"path":{"regex":"/(.*)"}}],"request":{"path":{"full":"/{request.params['1']}"}}}"#,
                Some(Feature::Forwarding),
            ),
            (Kind::Route, r#"{"compose":{"steps":{"a":{"policies":["p"]}}}}"#, Some(Feature::StepPolicies)),
            (
                Kind::Route,
                r#"{"compose":{"steps":{"a":{"policies":["p"]}}},"match":[{"port":1}]}"#,
                Some(Feature::StepPolicies),
            ),
            (Kind::Policy, r#"{"parameters":{},"type":"login"}"#, Some(Feature::ProviderOptions)),
            (Kind::Upstream, r#"{"token":{"client":{"method":"a"}}}"#, Some(Feature::ProviderOptions)),
            (Kind::Certificate, r#"{"acme":{"external_account":{}}}"#, Some(Feature::ExternalAccounts)),
            (Kind::Consumer, r#"{"aliases":["a"]}"#, Some(Feature::Identity)),
            (Kind::Consumer, r#"{"groups":["aliases"]}"#, None),
            (Kind::Group, r#"{"aliases":["a"]}"#, Some(Feature::Identity)),
        ] {
            assert_eq!(Op::newest_feature(&[put(kind, doc)]), feature, "{doc}");
        }
    }
}
