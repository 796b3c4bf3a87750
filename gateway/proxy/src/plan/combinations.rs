//! Refuses combinations of policies that can't work, by their declarations.

use std::collections::BTreeSet;

use gateway_core::support::violations::Violations;
use model::{Config, Kind, Name, PolicyCatalog, Route};
use policy::{Declaration, Stage, credential_source::CredentialSource};

use crate::plan::{affected::Affected, install, needs};

/// Checks the routes that a change of the config `before` affects.
pub(super) fn check(before: &Config, affected: &Affected<'_>, violations: &mut Violations) {
    for &(name, entry) in &affected.routes {
        let is_changed = before
            .routes
            .get(name)
            .is_none_or(|stored| stored.spec != entry.spec);
        if is_changed || entry.spec.kubernetes.is_none() {
            affected.check_route(name, &entry.spec, violations);
        }
        // Other routes only get a warning, so that none of them can block a revocation.
        if is_changed {
            needs::check(affected, name, &entry.spec, violations);
        }
    }
}

/// Returns a warning for each unchanged route from Kubernetes that no longer passes the checks.
pub(super) fn closed_routes(
    affected: &Affected<'_>,
    changed: &BTreeSet<(Kind, &Name)>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for &(name, entry) in &affected.routes {
        if entry.spec.kubernetes.is_none() || changed.contains(&(Kind::Route, name)) {
            continue;
        }
        let mut violations = Violations::default();
        affected.check_route(name, &entry.spec, &mut violations);
        if let Err(more) =
            install::compile_route(affected.kinds.catalog, name, entry, affected.kinds.config)
        {
            violations.extend(more);
        }
        if let Some(first) = violations.into_vec().first() {
            warnings.push(format!(
                "route {name} will answer 500 until it changes in Kubernetes: {first}"
            ));
        }
    }
    warnings
}

impl Affected<'_> {
    fn check_route(&self, name: &Name, route: &Route, violations: &mut Violations) {
        let policies = self.kinds.config.policies_of(route);
        let names = self.kinds.sort(policies.names());
        let in_stage = |stage| -> Vec<&Name> {
            names
                .iter()
                .filter(|name| self.kinds.get(name).is_some_and(|kind| kind.stage == stage))
                .collect()
        };
        let authenticating = in_stage(Stage::Authenticate);
        let at_edge = in_stage(Stage::Edge);
        for (at, first) in authenticating.iter().enumerate() {
            for second in authenticating[at + 1..]
                .iter()
                .filter(|second| policies.can_meet(first, second))
            {
                if let Some(problem) = self.compete_for_credential(first, second) {
                    let first = policies.describe(first);
                    let second = policies.describe(second);
                    let message = format!(
                        "{first} and {second} would refuse every request: {problem}. To accept \
                         either credential, combine them with a policy of type any-of"
                    );
                    violations.add(format!("routes.{name}.policies"), message);
                }
            }
        }

        let changes = &route.response.headers;
        for (field, headers) in [("set", &changes.set), ("add", &changes.add)] {
            for header in headers.keys() {
                // These policies change a response last.
                for policy in at_edge.iter().filter(|policy| policies.always_runs(policy)) {
                    let written = self.declaration(policy).response_headers;
                    if written
                        .iter()
                        .any(|own| own.as_str().eq_ignore_ascii_case(header))
                    {
                        let message = format!(
                            "has no effect, because policy {} writes this header",
                            policies.describe(policy)
                        );
                        violations.add(
                            format!("routes.{name}.response.headers.{field}.{header}"),
                            message,
                        );
                    }
                }
            }
        }
    }

    /// Says why no request can pass both policies. `first` runs before `second`.
    fn compete_for_credential(&self, first: &Name, second: &Name) -> Option<String> {
        let one = self.declaration(first);
        let other = self.declaration(second);
        let source = other
            .credentials
            .first()
            .filter(|_| other.requires_credential)?;
        let is_covered = other
            .credentials
            .iter()
            .all(|source| one.credentials.contains(source));
        let issuer = |name: &Name| {
            self.kinds
                .catalog
                .credentials(name, &self.kinds.config.policies.get(name)?.spec)?
                .issuer
        };
        if is_covered
            && one.requires_credential
            && issuer(first)
                .zip(issuer(second))
                .is_some_and(|(a, b)| a != b)
        {
            return Some(format!(
                "both need their token in {source}, but from different issuers"
            ));
        }

        if is_covered && one.hides_credential {
            return Some(format!(
                "{first} removes the credential in {source} that {second} needs, unless it has \
                 `hide: false`"
            ));
        }

        let is_other_scheme = matches!(
            (&one.credentials[..], &other.credentials[..]),
            ([CredentialSource::Basic], [CredentialSource::Bearer])
                | ([CredentialSource::Bearer], [CredentialSource::Basic])
        );
        (is_other_scheme && one.requires_credential)
            .then(|| "both need the header `Authorization`, but with different schemes".to_owned())
    }

    /// An invalid policy declares nothing. It is reported elsewhere.
    fn declaration(&self, name: &Name) -> Declaration {
        self.policy(name)
            .map(|policy| policy.declaration().clone())
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use model::{Config, document::Document};
    use serde_json::{Value, json};

    fn check(policies: &Value, response: &Value) -> String {
        let names: Vec<&String> = policies.as_object().unwrap().keys().collect();
        let route = json!({"policies": names, "respond": {"status": 200}, "response": response});
        let document = json!({"version": 1, "policies": policies, "routes": {"r": route}});
        let change = Document::read(&document.to_string())
            .unwrap()
            .change(&Config::default(), false);
        let violations = crate::check(&policies_standard::standard(), &Config::default(), &change);
        violations.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn policies_that_need_the_same_credential_are_refused_with_the_reason() {
        let jwt = |issuer: &str, hide: bool| {
            json!({
                "type": "jwt",
                "issuer": issuer,
                "audience": ["a"],
                "hide": hide,
            })
        };
        let one = "https://one.example";
        let other = "https://other.example";
        for (a, b, expected) in [
            (
                json!({"type": "basic"}),
                jwt(one, true),
                "different schemes",
            ),
            (jwt(one, false), jwt(other, false), "different issuers"),
            (
                jwt(one, true),
                jwt(one, true),
                "a removes the credential in `Authorization: Bearer` that b needs",
            ),
            (
                json!({"type": "api-key", "in": "bearer"}),
                jwt(one, true),
                "removes the credential",
            ),
            (jwt(one, false), jwt(one, true), ""),
            (json!({"type": "api-key"}), jwt(one, true), ""),
            (json!({"type": "basic", "shadow": true}), jwt(one, true), ""),
        ] {
            let found = check(&json!({"a": a, "b": b}), &json!({}));
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{a} {b}: {found}"
            );
        }
    }

    #[test]
    fn a_response_header_that_a_policy_replaces_is_refused() {
        let response =
            json!({"headers": {"set": {"Access-Control-Allow-Origin": "*", "x-a": "1"}}});
        assert_eq!(
            check(
                &json!({"a": {"type": "cors", "origins": ["https://a.example"]}}),
                &response
            ),
            "routes.r.response.headers.set.Access-Control-Allow-Origin: has no effect, because \
             policy a writes this header"
        );
    }
}
