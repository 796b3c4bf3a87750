//! Checks files as an empty cluster would at `apply`. It opens no socket, and writes no file.

use std::collections::BTreeSet;

use gateway_proxy::{Catalog, CompiledConfig};
use model::{
    Config, Kind, Name, Op, Owner, Violation, ViolationKind,
    check::{VIOLATIONS_MAX, outside_references},
    document::{self, Document},
    files::Digest,
};
use model_files::{LocalFiles, Origins};
use serde::Serialize;
use serde_json::json;

use super::Files;
use crate::{admin, cluster::admission};

/// Stands in for each secret, so that the objects that use it are compiled. It is valid as a key,
/// a header value and an htpasswd file. Violations that it causes elsewhere are ignored.
const STAND_IN: &str = "user:$2y$05$.....................................................";

/// The result of a check.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    /// All errors, each with its file and line.
    pub(crate) errors: Vec<String>,
    /// The paths of the fields that have errors.
    #[serde(skip)]
    pub(crate) refused_paths: Vec<String>,
    /// The warnings of `apply`, also if there are errors.
    pub(crate) warnings: Vec<String>,
    /// The values of `--unprotect` that a first apply needs. Empty if there are errors.
    pub(crate) unprotect: Vec<String>,
    /// The objects that the documents name, but don't contain, or contain without their files.
    pub(crate) must_exist: BTreeSet<NamedObject>,
    /// The number of objects in the documents.
    pub(crate) objects: usize,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct NamedObject {
    pub(crate) kind: Kind,
    pub(crate) name: Name,
}

impl Files {
    /// Checks the files with the policy types of `catalog`.
    pub(crate) fn check(&self, catalog: &Catalog) -> Report {
        match self.read() {
            Ok(merged) => {
                let text = merged.json.unwrap_or_default();
                let (mut report, _) =
                    check_document(&text, &merged.origins, &merged.files, catalog);
                report.warnings.extend(merged.warnings);
                report
            }
            Err(errors) => Report {
                errors,
                ..Report::default()
            },
        }
    }
}

/// Checks a document with the `files` that it names. Also returns its config, in which secrets have
/// stand-ins.
pub(crate) fn check_document(
    text: &str,
    origins: &Origins,
    files: &[LocalFiles],
    catalog: &Catalog,
) -> (Report, Config) {
    let (mut document, parse_errors) = Document::read_leniently(text, &Config::default(), catalog);
    let objects = document.objects.len();
    // Only a cluster has the files of a mere digest, so such an object counts as stored there.
    let local = BTreeSet::from_iter(files.iter().map(|local| (local.kind, &local.name)));
    document.objects.retain(|(kind, name), doc| {
        Digest::named_by(*kind, doc).is_none() || local.contains(&(*kind, name))
    });

    let mut after = Config::default();
    let ops = document.change(&Config::default()).ops;
    apply(&mut after, ops.clone());
    for local in files {
        local.assume_in(&mut after);
    }
    let mut empty = Config::default();
    empty.contents.clone_from(&after.contents);

    // Documents can't contain some objects, such as secrets. Assume that the cluster has them.
    let references = outside_references(&after, catalog);
    let must_exist: BTreeSet<NamedObject> = references
        .iter()
        .map(|reference| NamedObject {
            kind: reference.kind,
            name: reference.name.clone(),
        })
        .collect();
    let secrets = stand_in_secrets(&must_exist);
    let mut before = empty.clone();
    apply(&mut before, secrets.clone());
    apply(&mut after, secrets);

    // Ignore violations in fields that only name such an object, because the real object is
    // unknown here. An expression is still checked: it can have errors of its own.
    let ignored_fields: BTreeSet<&str> = references
        .iter()
        .filter(|reference| !reference.is_in_expression)
        .map(|reference| reference.field.as_str())
        .collect();
    let is_error = |violation: &Violation| {
        !ignored_fields.contains(violation.path.as_str()) || parse_errors.contains(violation)
    };
    let mut violations = all_violations(catalog, &before, &document, &ops, &parse_errors);

    // A field such as `path: {secret: NAME}` can have errors of its own, or refuse only the
    // stand-in. Its own errors remain if the secret is missing.
    let is_at_secret =
        |violation: &Violation| ignored_fields.contains(&*format!("{}.secret", violation.path));
    if violations.iter().any(is_at_secret) {
        let own = all_violations(catalog, &empty, &document, &ops, &parse_errors);
        violations.retain(|violation| !is_at_secret(violation) || own.contains(violation));
    }

    violations.extend(reserved_names(&document, &after));

    let mut warnings = find_warnings(catalog, &after, &ops, &parse_errors);
    // Files don't show whether the team or the platform had these requests first.
    for takeover in violations.extract_if(.., |violation| violation.kind == ViolationKind::Takeover)
    {
        warnings.push(format!(
            "{takeover}. A cluster refuses this route, unless the team has these requests \
                 already"
        ));
    }

    violations.retain(is_error);
    let errors: Vec<String> = violations
        .iter()
        .map(|violation| origins.locate_error(violation))
        .collect();

    let mut unprotect = Vec::new();
    if errors.is_empty()
        && let Err(losses) = admission::gate_first_apply(catalog, &before, &ops)
    {
        unprotect = losses.unprotect;
    }
    let report = Report {
        errors,
        refused_paths: violations.into_iter().map(|error| error.path).collect(),
        warnings,
        unprotect,
        must_exist,
        objects,
    };
    (report, after)
}

/// Returns a violation for each object that has the name of a controller which `config` lacks. The
/// objects of all other owners can be checked together, as `gwctl export --all-owners` prints them.
fn reserved_names(document: &Document, config: &Config) -> Vec<Violation> {
    let mut unowned = Document::default();
    for ((kind, name), doc) in &document.objects {
        if let Some(registry) = name.controller()
            && !config.registries.contains_key(registry)
        {
            unowned.objects.insert((*kind, name.clone()), doc.clone());
        }
    }
    model::check::foreign_objects(config, &unowned, Owner::Platform)
}

/// Returns the warnings about `ops`, which put the objects of `config`.
///
/// An upgraded cluster still serves the stored objects that are now refused, so their warnings
/// matter too. But an object with a parse error lacks its invalid fields. So a warning counts only
/// if it holds both with and without such objects.
fn find_warnings(
    catalog: &Catalog,
    config: &Config,
    ops: &[Op],
    parse_errors: &[Violation],
) -> Vec<String> {
    let compiled = CompiledConfig::new(catalog.clone());
    let mut warnings = gateway_check::warnings(&compiled, config, ops);

    let mut complete = Vec::new();
    let mut deletions = Vec::new();
    for op in ops {
        let (kind, name) = op.target();
        let object = format!("{}.{name}", kind.plural());
        let has_error = parse_errors
            .iter()
            .filter_map(|error| error.path.strip_prefix(&object))
            .any(|rest| rest.is_empty() || rest.starts_with('.'));
        if has_error {
            deletions.push(Op::Delete {
                kind,
                name: name.clone(),
            });
        } else {
            complete.push(op.clone());
        }
    }

    if !deletions.is_empty() {
        let independent =
            gateway_check::warnings(&compiled, &config.with_ops(&deletions), &complete);
        warnings.retain(|warning| independent.contains(warning));
    }
    warnings
}

/// Returns the violations of `ops`, which put the objects of `document` that `stored` lacks.
///
/// One check stops at [`VIOLATIONS_MAX`]. So with many violations, each half of the objects is
/// checked again, as if the other half were stored.
fn all_violations(
    catalog: &Catalog,
    stored: &Config,
    document: &Document,
    ops: &[Op],
    parse_errors: &[Violation],
) -> Vec<Violation> {
    let mut violations =
        admin::document_violations(catalog, stored, document, parse_errors.to_vec());
    // Follow-up errors are removed after the truncation, so a shorter list can be incomplete too.
    let is_complete = violations.len() < parse_errors.len() + VIOLATIONS_MAX / 2;
    if is_complete || ops.len() < 2 {
        return violations;
    }

    let (first, second) = ops.split_at(ops.len() / 2);
    for (half, other_half) in [(first, second), (second, first)] {
        let stored = stored.with_ops(other_half);
        violations.extend(all_violations(
            catalog,
            &stored,
            document,
            half,
            parse_errors,
        ));
    }
    violations.sort();
    violations.dedup();
    violations
}

/// Returns the operations that create each secret in `objects` with the value [`STAND_IN`].
fn stand_in_secrets(objects: &BTreeSet<NamedObject>) -> Vec<Op> {
    let doc = document::canonical(&json!({"value": STAND_IN}));
    objects
        .iter()
        .filter(|object| object.kind == Kind::Secret)
        .map(|secret| Op::Put {
            kind: Kind::Secret,
            name: secret.name.clone(),
            doc: doc.clone(),
        })
        .collect()
}

fn apply(config: &mut Config, ops: Vec<Op>) {
    config.apply(&model::Change {
        base: config.revision,
        ops,
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str) -> Report {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("index.html"), "hello").unwrap();
        let path = folder.path().join("a.yaml");
        std::fs::write(&path, text).unwrap();
        let files = Files {
            file: vec![path.display().to_string()],
            values: Default::default(),
        };
        let mut report = files.check(&policies_standard::standard());
        let prefix = format!("{}/", folder.path().display());
        for error in &mut report.errors {
            *error = error.replace(&prefix, "");
        }
        report
    }

    #[test]
    fn a_first_apply_with_an_overlap_needs_a_confirmation() {
        let overlap = "version: 1
upstreams:
  u: {targets: [{address: '10.0.0.1:80'}]}
policies:
  keys: {type: api-key}
routes:
  admin: {match: [{path: {prefix: /admin}}], policies: [keys], upstream: u}
  api: {hosts: [a.example], upstream: u}";
        let report = check(overlap);
        assert_eq!(report.errors, [""; 0]);
        assert_eq!(report.unprotect, ["admin"]);

        let corrected = overlap.replace("api: {", "api: {policies: [keys], ");
        assert_eq!(check(&corrected).unprotect, [""; 0]);
    }

    #[test]
    fn the_objects_of_a_team_are_checked_against_its_definition() {
        let errors = |uses: &str| {
            let text = format!(
                "version: 1
teams:
  pay: {{owns: [api.example], uses: {{policies: [{uses}]}}}}
policies:
  staff: {{type: api-key}}
routes:
  pay.cards: {{policies: [staff], respond: {{status: 200}}}}"
            );
            check(&text).errors.concat()
        };
        assert_eq!(errors("staff"), "");
        assert!(errors("").contains("not in its `uses.policies`"));
    }

    #[test]
    fn a_route_of_a_team_that_may_be_older_than_the_platforms_is_no_error() {
        let report = check(
            "version: 1
teams:
  pay: {owns: [pay.example], targets: [10.2.0.0/16]}
upstreams:
  pay.app: {targets: [{address: '10.2.0.1:80'}]}
policies:
  keys: {type: api-key}
routes:
  pay.all: {hosts: [pay.example], upstream: pay.app}
  orders: {match: [{path: {prefix: /orders}}], policies: [keys], respond: {status: 200}}",
        );
        assert_eq!(report.errors, [""; 0]);
        let warnings = report.warnings.concat();
        assert!(
            warnings.contains("routes.pay.all: would take"),
            "{warnings}"
        );
    }

    #[test]
    fn the_objects_of_a_controller_are_checked_if_its_registry_exists() {
        let errors = |registry: &str, upstream: &str| {
            let origin = json!({
                "kind": "HTTPRoute", "name": "shop/a", "created_s": 1, "rule": 0,
                "listeners": [{"listener": "proxy", "attached": true}],
            });
            let export = json!({
                "version": 1,
                "registries": {registry: {"type": "kubernetes", "gateway_api": {}}},
                "upstreams": {"k8s.prod.shop.a": {"targets": [{"address": "10.0.0.1:80"}]}},
                "routes": {"k8s.prod.shop.a": {"upstream": upstream, "kubernetes": origin}},
            });
            check(&format!("{export:#}")).errors.concat()
        };
        assert_eq!(errors("prod", "k8s.prod.shop.a"), "");
        assert!(errors("prod", "k8s.prod.shop.b").contains("there is no upstream"));
        assert!(errors("test", "k8s.prod.shop.a").contains("belong to controllers"));
    }

    #[test]
    fn every_error_has_its_file_and_line() {
        let report = check(
            "upstreams:
  orders: {targets: [{address: nowhere}]}
policies:
  rule: {type: authorize, deny: [{when: 'method =='}]}
routes:
  a: {upstream: order}
  b: {upstream: orders, hosts: [b.example], polices: []}
",
        );
        let locations: Vec<&str> = report
            .errors
            .iter()
            .filter_map(|error| error.split(' ').next())
            .collect();
        assert_eq!(
            locations,
            [
                "a.yaml:4:",
                "a.yaml:6:",
                "a.yaml:7:",
                "a.yaml:2:",
                "a.yaml:1:"
            ],
            "{report:?}"
        );
    }

    #[test]
    fn objects_that_no_document_can_contain_are_listed_and_are_no_errors() {
        let report = check(
            "version: 1
upstreams:
  orders: {targets: [{address: 'a.example:443'}], tls: {certificate: client}}
policies:
  users: {type: basic, users: {secret: htpasswd}}
  hooks: {type: signature, format: standard-webhooks, secrets: [hook]}
  contract: {type: validate, schema: shop}
  firewall: {type: waf, rules: crs, shadow: false}
routes:
  a: {upstream: orders, policies: [users, hooks, contract, firewall]}
",
        );
        assert_eq!(report.errors, [""; 0]);

        let names: Vec<&str> = report
            .must_exist
            .iter()
            .map(|object| object.name.as_str())
            .collect();
        assert_eq!(names, ["client", "hook", "htpasswd", "shop", "crs"]);
    }

    #[test]
    fn only_the_files_that_from_names_are_checked() {
        let report = |site: &str| {
            check(&format!(
                "version: 1\nsites: {{a: {{{site}}}}}\nroutes: {{a: {{site: a}}}}"
            ))
        };
        let local = report("from: index.html, fallback: /index.html");
        assert!(
            local.errors.is_empty() && local.must_exist.is_empty(),
            "{local:?}"
        );

        let errors = report("from: index.html, fallback: /app.html")
            .errors
            .concat();
        assert!(errors.contains("a.yaml:2: sites.a.fallback"), "{errors}");

        let exported = report(&format!("digest: {}", "a".repeat(64)));
        assert_eq!(exported.errors, [""; 0]);
        assert_eq!(exported.must_exist.len(), 1);
    }

    #[test]
    fn a_field_with_a_secret_has_only_the_errors_that_every_value_has() {
        let report = check(
            "version: 1
upstreams:
  slack: {targets: [{address: 'a.example:80'}]}
sinks:
  chat: {type: webhook, upstream: slack, format: slack, path: {secret: path}}
  text: {type: webhook, upstream: slack, path: alerts}
routes:
  r: {upstream: slack, response: {headers: {set: {key: {secret: key}}}}}",
        );
        let [route, sink] = &report.errors[..] else {
            panic!("{report:?}");
        };
        assert!(route.contains("clients would get it"), "{route}");
        assert!(sink.contains("sinks.text.path"), "{sink}");
    }

    #[test]
    fn an_old_export_gets_all_errors_and_all_open_regexes_in_one_run() {
        const PAIRS: usize = 150;
        let mut export = json!({
            "version": 1,
            "upstreams": {"app": {"targets": [{"address": "a.example:80"}]}},
            "policies": {
                "users": {"type": "basic", "users": {"secret": "htpasswd"}},
                "contract": {"type": "validate", "schema": "shop"},
                "slots": {"type": "concurrency", "by": "all", "limit": 1},
            },
        });
        for number in 0..PAIRS {
            export["routes"][format!("admin-{number}")] = json!({
                "match": [{"path": {"prefix": format!("/{number}/admin")}}],
                "policies": ["users", "contract", "slots"],
                "upstream": "app",
            });
            export["routes"][format!("open-{number}")] = json!({
                "match": [{"path": {"regex": format!("/{number}/admin/[0-9]+")}}],
                "respond": {"status": 200, "body": "$host"},
            });
        }

        let report = check(&format!("{export:#}"));
        // Each `$host` is refused.
        assert_eq!(report.errors.len(), PAIRS, "{report:?}");
        let open_regexes = report
            .warnings
            .iter()
            .filter(|warning| warning.contains("but goes to route open-"));
        assert_eq!(open_regexes.count(), PAIRS, "{report:?}");
    }

    #[test]
    fn an_object_with_a_parse_error_causes_no_warnings_or_conflicts() {
        // Without its invalid field, the route would win against `m`, or lose.
        for name in ["a", "z"] {
            for field in ["match: [{path: /x}]", "host: [a.example]"] {
                let report = check(&format!(
                    "version: 1
routes:
  m: {{respond: {{status: 200}}, access_log: status == '500'}}
  {name}: {{respond: {{status: 200}}, {field}}}"
                ));
                assert_eq!(report.errors.len(), 1, "{report:?}");
                assert_eq!(report.warnings.len(), 1, "{report:?}");
                assert!(report.warnings[0].starts_with("routes.m.access_log"));
            }
        }
    }

    #[test]
    fn errors_are_not_truncated() {
        let routes = VIOLATIONS_MAX / 10 + 1;
        let mut export = json!({"version": 1});
        for route in 0..routes {
            let matches: Vec<_> = (0..10)
                .map(|path| json!({"path": {"prefix": format!("/{route}/{path}/*")}}))
                .collect();
            export["routes"][format!("r{route}")] =
                json!({"match": matches, "respond": {"status": 200}});
        }
        assert_eq!(check(&format!("{export:#}")).errors.len(), routes * 10);
    }

    #[test]
    fn a_missing_secret_hides_no_error_of_its_expression() {
        let rule = |rest: &str| {
            let when = format!("secureEquals(request.path, secret('key')){rest}");
            check(&format!(
                "version: 1\npolicies: {{p: {{type: authorize, allow: [{{when: \"{when}\"}}]}}}}"
            ))
        };
        assert_eq!(rule("").errors, [""; 0]);
        assert_eq!(rule(" && nothing").errors.len(), 1);
    }
}
