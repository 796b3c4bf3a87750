//! The feature level that a change needs (docs/design/consensus.md#giving-a-change-its-level).

use model::{
    Config, Kind, Name, Op, PolicyFiles,
    api::ProblemKind,
    cluster::ClusterChange,
    document,
    feature::{FEATURE_LEVEL, FeatureLevel, supported_level},
    schema::Marks,
    sink::Sink,
};
use serde_json::Value;

/// Returns the level of these operations: the highest of their marks and looser checks.
pub(super) fn config_change_level(marks: &Marks, ops: &[Op]) -> FeatureLevel {
    let marked = marks.feature_level(ops);
    if ops.iter().any(passes_looser_check) {
        marked.max(FeatureLevel::from_number(4))
    } else {
        marked
    }
}

/// True if the operation puts a value that level 3 can parse, but refuses or misreads.
fn passes_looser_check(op: &Op) -> bool {
    let Op::Put { kind, name, doc } = op else {
        return false;
    };
    if document::is_large(*kind, doc) || names_new_log_field(*kind, doc) || reads_labels(*kind, doc)
    {
        return true;
    }
    match kind {
        Kind::Sink => {
            let new = [ProblemKind::UnsafeTraffic, ProblemKind::FilesDamaged];
            let is_new = |ignored: &String| new.iter().any(|kind| ignored == kind.as_str());
            serde_json::from_slice::<Sink>(doc).is_ok_and(|sink| sink.ignore.iter().any(is_new))
        }
        Kind::Policy => serde_json::from_slice::<Value>(doc)
            .is_ok_and(|policy| names_authorization(&policy["in"])),
        Kind::Schema => serde_json::from_slice(doc).is_ok_and(|files| has_lookahead(name, &files)),
        _ => false,
    }
}

/// True if a route or a sink names the log field `address_list`.
fn names_new_log_field(kind: Kind, doc: &[u8]) -> bool {
    let pointers: &[&str] = match kind {
        Kind::Route => &["/access_log"],
        Kind::Sink => &["/logs/when", "/logs/omit", "/traces/always"],
        _ => return false,
    };
    serde_json::from_slice::<Value>(doc).is_ok_and(|object| {
        let mut values = pointers.iter().filter_map(|field| object.pointer(field));
        values.any(names_address_list)
    })
}

/// True if an expression, or a list of log fields, has the name `address_list`.
fn names_address_list(value: &Value) -> bool {
    match value {
        Value::Array(fields) => fields.iter().any(names_address_list),
        Value::String(text) => text.contains("address_list"),
        _ => false,
    }
}

/// True if an object with expressions reads `caller.labels`.
fn reads_labels(kind: Kind, doc: &[u8]) -> bool {
    matches!(
        kind,
        Kind::Route | Kind::Policy | Kind::Group | Kind::Upstream
    ) && serde_json::from_slice::<Value>(doc).is_ok_and(|object| names_labels(&object))
}

/// True if any text has `caller.labels`, also as `caller.?labels` or `caller['labels']`.
fn names_labels(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(names_labels),
        Value::Object(fields) => fields.values().any(names_labels),
        Value::String(text) => text.split("caller").skip(1).any(|rest| {
            let member = rest.trim_start_matches(|sign: char| !sign.is_alphanumeric());
            member.starts_with("labels")
        }),
        _ => false,
    }
}

/// True if an operation begins to check responses by a stored description with a lookahead. Level 3
/// stores such a description if the lookahead is in a response, but can't build the policy.
pub(super) fn checks_stored_lookahead(config: &Config, ops: &[Op]) -> bool {
    let mut schemas = ops.iter().filter_map(schema_for_responses);
    schemas.any(|name| {
        let stored = config.schemas.get(&name);
        stored.is_some_and(|stored| has_lookahead(&name, &stored.spec))
    })
}

/// Returns the schema of a policy `validate` that checks responses, if the operation puts one.
fn schema_for_responses(op: &Op) -> Option<Name> {
    let Op::Put {
        kind: Kind::Policy,
        doc,
        ..
    } = op
    else {
        return None;
    };
    let policy: Value = serde_json::from_slice(doc).ok()?;
    if policy["type"] != "validate" || policy["responses"] != true {
        return None;
    }
    Name::new(policy["schema"].as_str()?).ok()
}

/// True if a packed description may have a pattern that begins with a lookahead.
fn has_lookahead(name: &Name, files: &PolicyFiles) -> bool {
    let files = Config::default()
        .read_texts(name, files)
        .unwrap_or_default();
    files
        .values()
        .any(|text| text.contains("^(?=") || text.contains("^(?!"))
}

/// True if the sources of a credential include the whole `Authorization` header.
fn names_authorization(sources: &Value) -> bool {
    if let Some(sources) = sources.as_array() {
        return sources.iter().any(names_authorization);
    }
    let header = sources["header"].as_str();
    header.is_some_and(|name| name.eq_ignore_ascii_case("authorization"))
}

/// Returns the level of a change. The match has no default, so that each new change gets a level.
pub(super) fn cluster_change_level(change: &ClusterChange) -> FeatureLevel {
    match change {
        // Debug builds can simulate a later release, in which freezing is the new feature.
        ClusterChange::Freeze { .. } if supported_level() > FEATURE_LEVEL => {
            FeatureLevel::from_number(supported_level().into())
        }
        // A new cluster has no older members, and so never waits for a member that is off.
        ClusterChange::Form { .. } => FeatureLevel::from_number(supported_level().into()),
        ClusterChange::RaiseFeatureLevel { level } => FeatureLevel::from_number((*level).into()),
        ClusterChange::Switch { .. } => FeatureLevel::from_number(4),
        ClusterChange::Admit { .. }
        | ClusterChange::Update { .. }
        | ClusterChange::Remove { .. }
        | ClusterChange::Evict { .. }
        | ClusterChange::Release { .. }
        | ClusterChange::ReplaceSecrets { .. }
        | ClusterChange::PutJoinToken { .. }
        | ClusterChange::DeleteJoinToken { .. }
        | ClusterChange::PutAdminToken { .. }
        | ClusterChange::LogIn { .. }
        | ClusterChange::DeleteAdminToken { .. }
        | ClusterChange::Order { .. }
        | ClusterChange::Freeze { .. }
        | ClusterChange::Unfreeze
        | ClusterChange::Drain { .. }
        | ClusterChange::Undrain { .. }
        | ClusterChange::Register { .. }
        | ClusterChange::Deregister { .. }
        | ClusterChange::ExpireLeases { .. }
        | ClusterChange::Confirm { .. }
        | ClusterChange::Record
        | ClusterChange::AuditDelivered { .. }
        | ClusterChange::Purge { .. }
        | ClusterChange::ResetUsage { .. }
        | ClusterChange::DeleteUsage { .. }
        | ClusterChange::ServeOnAllNodes { .. }
        | ClusterChange::SetDefaultGuard { .. }
        | ClusterChange::SetCanary { .. } => FeatureLevel::base(),
    }
}

#[cfg(test)]
mod tests {
    use model::Change;
    use serde_json::json;

    use super::*;

    #[test]
    fn of_the_switches_only_drains_work_below_level_4() {
        let drain = ClusterChange::Drain {
            upstream: Name::new("a").unwrap(),
            address: "10.0.0.1:80".to_owned(),
        };
        assert_eq!(cluster_change_level(&drain).level, 3);

        let change = model::switch::SwitchChange::DeleteExpiredBlocks;
        let switch = ClusterChange::Switch { change };
        assert_eq!(cluster_change_level(&switch).level, 4);
    }

    #[test]
    fn a_webhook_needs_level_4_only_to_ignore_a_new_problem() {
        let marks = Marks::new(&[]);
        for (ignore, level) in [("FewFiles", 3), ("UnsafeTraffic", 4), ("FilesDamaged", 4)] {
            let sink = json!({"type": "webhook", "upstream": "u", "ignore": ["DiskSlow", ignore]});
            let put = Op::Put {
                kind: Kind::Sink,
                name: Name::new("chat").unwrap(),
                doc: document::canonical(&sink),
            };
            assert_eq!(config_change_level(&marks, &[put]).level, level, "{ignore}");
        }
    }

    #[test]
    fn only_an_object_above_64_kib_needs_level_4() {
        let marks = Marks::new(&[]);
        for (networks, level) in [(4_000, 3), (5_000, 4)] {
            let deny = vec!["192.0.2.0/24"; networks];
            let put = Op::Put {
                kind: Kind::Policy,
                name: Name::new("a").unwrap(),
                doc: document::canonical(&json!({"type": "ip", "deny": deny})),
            };
            assert_eq!(config_change_level(&marks, &[put]).level, level);
        }
    }

    #[test]
    fn only_the_new_forms_of_credentials_need_level_4() {
        let marks = Marks::new(&[]);
        let jwt = |source: Value| json!({"type": "jwt", "in": source});
        for (kind, spec, level) in [
            (Kind::Policy, jwt(json!(["bearer", {"header": "x-key"}])), 3),
            (Kind::Policy, jwt(json!({"header": "Authorization"})), 4),
            (Kind::Policy, jwt(json!([{"header": "authorization"}])), 4),
        ] {
            let put = Op::Put {
                kind,
                name: Name::new("a").unwrap(),
                doc: document::canonical(&spec),
            };
            assert_eq!(config_change_level(&marks, &[put]).level, level, "{spec}");
        }
    }

    #[test]
    fn only_a_schema_with_a_lookahead_needs_level_4() {
        let marks = Marks::new(&[]);
        for (pattern, level) in [("^(?:a)b", 3), ("^(?=a)b", 4), ("^(?!a)b", 4)] {
            let schema = json!({"pattern": pattern}).to_string();
            let set = PolicyFiles::pack(&[("a.json".to_owned(), schema)].into()).unwrap();
            let put = Op::Put {
                kind: Kind::Schema,
                name: Name::new("a").unwrap(),
                doc: document::canonical(&json!(set)),
            };
            let needed = config_change_level(&marks, &[put]);
            assert_eq!(needed.level, level, "{pattern}");
        }
    }

    #[test]
    fn only_checking_responses_by_a_stored_lookahead_needs_level_4() {
        let put = |kind, spec: Value| Op::Put {
            kind,
            name: Name::new("a").unwrap(),
            doc: document::canonical(&spec),
        };
        for (pattern, responses, expected) in [
            ("^(?=a)b", true, true),
            ("^(?=a)b", false, false),
            ("^(?:a)b", true, false),
        ] {
            let schema = json!({"pattern": pattern}).to_string();
            let set = PolicyFiles::pack(&[("a.json".to_owned(), schema)].into()).unwrap();
            let mut config = Config::default();
            config.apply(&Change {
                base: config.revision,
                ops: vec![put(Kind::Schema, json!(set))],
            });

            let policy = json!({"type": "validate", "schema": "a", "responses": responses});
            let ops = [put(Kind::Policy, policy)];
            assert_eq!(
                checks_stored_lookahead(&config, &ops),
                expected,
                "{pattern}"
            );
        }
    }

    #[test]
    fn only_address_lists_and_their_log_field_need_level_4() {
        let marks = Marks::new(&policies_standard::standard().schemas());
        let sink = |logs: Value| json!({"type": "otlp", "upstream": "u", "logs": logs});
        for (kind, spec, level) in [
            (Kind::Policy, json!({"type": "ip", "deny": ["::1"]}), 3),
            (
                Kind::Policy,
                json!({"type": "ip", "deny": [{"list": "a"}]}),
                4,
            ),
            (Kind::Route, json!({"access_log": "status > 400"}), 3),
            (Kind::Route, json!({"access_log": "address_list == ''"}), 4),
            (Kind::Sink, sink(json!({"omit": ["client"]})), 3),
            (Kind::Sink, sink(json!({"omit": ["address_list"]})), 4),
        ] {
            let put = Op::Put {
                kind,
                name: Name::new("a").unwrap(),
                doc: document::canonical(&spec),
            };
            assert_eq!(config_change_level(&marks, &[put]).level, level, "{spec}");
        }
    }

    #[test]
    fn only_the_labels_of_a_caller_need_level_4() {
        let marks = Marks::new(&[]);
        for (when, level) in [
            ("caller.consumer in body.labels", 3),
            ("caller.labels.tier == 'a'", 4),
            ("caller.?labels.hasValue()", 4),
            ("'tier' in caller\n[\"labels\"]", 4),
        ] {
            for (kind, spec) in [
                (Kind::Route, json!({"upstreams": [{"when": when}]})),
                (
                    Kind::Policy,
                    json!({"type": "authorize", "deny": [{"when": when}]}),
                ),
                (Kind::Group, json!({"policies": {"plan": {"cost": when}}})),
            ] {
                let put = Op::Put {
                    kind,
                    name: Name::new("a").unwrap(),
                    doc: document::canonical(&spec),
                };
                assert_eq!(config_change_level(&marks, &[put]).level, level, "{spec}");
            }
        }
    }

    #[test]
    fn only_the_word_all_in_a_limit_needs_level_4() {
        let marks = Marks::new(&policies_standard::standard().schemas());
        for (by, level) in [(json!("all"), 4), (json!(["all"]), 4), (json!("route"), 3)] {
            let op = Op::Put {
                kind: Kind::Policy,
                name: Name::new("slots").unwrap(),
                doc: document::canonical(&json!({"type": "concurrency", "by": by, "limit": 1})),
            };
            assert_eq!(marks.feature_level(&[op]).level, level, "{by}");
        }
    }
}
