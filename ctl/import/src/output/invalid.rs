//! Keeps the objects that the checks refuse out of the document.
//!
//! An invalid upstream, policy or TCP route becomes a comment, and the routes that need it are
//! closed. So one odd value in the old config does not hold back all other routes.

use model::{Kind, Violation, ViolationKind};
use serde_json::Value;

use super::{KINDS, Object, Output};
use crate::Effect;

/// The kind and the name of an object.
type Key = (Kind, String);

impl Output {
    /// Disables invalid objects until the document passes the checks. Reports the violations that
    /// remain, such as an invalid `match`: without that route, its requests would skip its checks.
    pub(super) fn disable_invalid_objects(&mut self) {
        loop {
            let violations = self.violations();
            let mut has_changed = false;
            for violation in &violations {
                // Closing a route does not change which requests it takes.
                if violation.kind != ViolationKind::DuplicateMatch
                    && let Some(key) = self.find_object(&violation.path)
                {
                    has_changed |= self.disable(&key, violation);
                }
            }
            if has_changed {
                continue;
            }

            for violation in violations {
                let position = self
                    .find_object(&violation.path)
                    .and_then(|key| self.objects.get(&key)?.position())
                    .unwrap_or_else(|| self.start.clone());
                let text = format!("`gwctl apply` refuses {violation}");
                self.findings.add(Effect::Invalid, &position, text);
            }
            return;
        }
    }

    /// Returns the object that contains a field, such as `routes.a.hosts`. Names can have dots, so
    /// the longest name wins.
    fn find_object(&self, path: &str) -> Option<Key> {
        let (plural, rest) = path.split_once('.')?;
        let kind = KINDS.into_iter().find(|kind| kind.plural() == plural)?;
        let shorter = rest.rmatch_indices('.').map(|(end, _)| &rest[..end]);
        std::iter::once(rest)
            .chain(shorter)
            .map(|name| (kind, name.to_owned()))
            .find(|key| self.objects.contains_key(key))
    }

    /// Disables an invalid object. Returns false if that changes nothing.
    fn disable(&mut self, key: &Key, violation: &Violation) -> bool {
        let (kind, name) = key;
        let reason = &violation.to_string();
        match kind {
            Kind::Route => {
                let route = self.rules.get(name);
                let is_open = route.is_some_and(|(rule, _)| rule.problems.is_empty());
                if is_open {
                    self.close_written_route(name, reason);
                }
                is_open
            }
            Kind::Consumer if violation.path.contains(".aliases") => {
                self.remove_aliases(key, reason)
            }
            Kind::Upstream | Kind::Policy | Kind::TcpRoute => self.reject(key, reason),
            _ => false,
        }
    }

    /// Removes the user names of a consumer, because another consumer may have the same names.
    fn remove_aliases(&mut self, key: &Key, reason: &str) -> bool {
        let Some(object) = self.objects.get_mut(key) else {
            return false;
        };
        let fields = object.value.as_object_mut();
        if fields.and_then(|fields| fields.remove("aliases")).is_none() {
            return false;
        }

        let position = object.position().unwrap_or_else(|| self.start.clone());
        let text = format!(
            "{} can log in only with that name, because of {reason}",
            key.1
        );
        self.findings.add(Effect::Breaking, &position, text);
        true
    }

    /// Turns an object into a comment, and disables the objects that need it.
    pub(super) fn reject(&mut self, key: &Key, reason: &str) -> bool {
        let (kind, name) = key;
        let Some(object) = self.objects.get_mut(key).filter(|object| object.is_valid()) else {
            return false;
        };
        object.rejection = Some(reason.to_owned());
        if *kind == Kind::TcpRoute {
            let position = object.position().unwrap_or_default();
            self.closed += 1;
            self.findings
                .add_route(Effect::Missing, &position, reason, name);
        }

        let users: Vec<Key> = self
            .objects
            .iter()
            .filter(|(_, object)| object.refers_to(*kind, name))
            .map(|(user, _)| user.clone())
            .collect();
        for user in users {
            match user.0 {
                Kind::Route => self.close_written_route(&user.1, reason),
                Kind::Group => self.edit(Kind::Group, &user.1, |group| {
                    if let Some(overrides) = group["policies"].as_object_mut() {
                        overrides.remove(name);
                    }
                }),
                _ => {
                    self.reject(&user, reason);
                }
            }
        }
        true
    }

    /// True if the document lacks one of these policies, because it is invalid.
    pub(super) fn has_rejected(&self, policies: &[String]) -> bool {
        policies.iter().any(|name| {
            let policy = self.objects.get(&(Kind::Policy, name.clone()));
            policy.is_some_and(|policy| !policy.is_valid())
        })
    }
}

impl Object {
    pub(super) fn is_valid(&self) -> bool {
        self.rejection.is_none()
    }

    /// True if the object uses or overrides this upstream or policy.
    fn refers_to(&self, kind: Kind, name: &str) -> bool {
        let items = |field: &str| self.value[field].as_array().into_iter().flatten();
        let forwards = |part: &Value| part["upstream"] == name;
        match kind {
            Kind::Upstream => {
                forwards(&self.value) || items("upstreams").chain(items("mirror")).any(forwards)
            }
            Kind::Policy => {
                items("policies").any(|policy| *policy == name)
                    || self.value["policies"].get(name).is_some()
            }
            _ => false,
        }
    }
}
