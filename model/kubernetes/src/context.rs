//! The inputs of a *step*: the translation of one route, of one BackendTLSPolicy, or of all
//! Gateways. The context records what a step reads and checks, so that the step only runs again
//! after an input has changed.

mod gaps;

use std::{collections::BTreeSet, fmt, sync::Arc};

use model::{Kind, Name, Op, Team, Violation, document, registry::GatewayApi};
use serde_json::Value;

pub use self::gaps::Gaps;
use crate::{
    key::{CORE_GROUP, ObjectKey, ResourceKind},
    names,
    objects::{Body, Object, Objects},
    status::ConditionError,
};

/// Looks up objects from gwctl, and checks generated objects.
pub trait Checker {
    /// True if an object from gwctl exists.
    fn exists(&self, kind: Kind, name: &Name) -> bool;

    /// Returns all teams.
    fn teams(&self) -> model::Objects<Team>;

    /// Returns the feature level of the cluster. Generated objects must not need a higher one.
    fn feature_level(&self) -> u32;

    /// Returns the chain with the certificate of `key` first, unless it is in order or invalid.
    fn sort_chain(&self, chain: &str, key: &str) -> Option<String>;

    /// Checks these [`Op::Put`]s alone, as `apply` would: a route with its upstreams and policies,
    /// an upstream, or a certificate.
    ///
    /// # Errors
    ///
    /// Returns all violations if an object is invalid.
    fn check(&self, ops: &[Op]) -> Result<(), Vec<Violation>>;
}

/// A config object that the translation has generated.
#[derive(Clone, PartialEq, Eq)]
pub struct Generated {
    /// The canonical document, for [`Op::Put`].
    pub doc: Arc<[u8]>,
    /// The route or Secret from which it comes. For a shared upstream, the first route that uses
    /// it.
    pub source: Arc<ObjectKey>,
}

// The document is left out because it may contain a private key.
impl fmt::Debug for Generated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes from {}", self.doc.len(), self.source)
    }
}

/// A config object that is not checked yet.
pub(crate) struct Draft {
    pub(crate) kind: Kind,
    pub(crate) name: Name,
    pub(crate) document: Value,
}

/// A config object that has passed the checks.
pub(crate) type Checked = ((Kind, Name), Generated);

/// The inputs that a step has used.
#[derive(Default)]
pub(crate) struct Trace {
    /// The keys that were looked up, even if no object had them. A key without a name records that
    /// a whole namespace was listed.
    pub(crate) reads: BTreeSet<ObjectKey>,
    /// The kind of each read that has hit a [gap](Gaps).
    pub(crate) gaps: Vec<ResourceKind>,
    /// The arguments and the result of each call of [`Checker::check`].
    checks: Vec<(Vec<Op>, Result<(), String>)>,
}

impl Trace {
    fn check_result(&self, ops: &[Op]) -> Option<Result<(), String>> {
        let (_, result) = self
            .checks
            .iter()
            .find(|(checked, _)| checked.as_slice() == ops)?;
        Some(result.clone())
    }
}

pub(crate) struct Context<'c> {
    pub(crate) registry: &'c Name,
    pub(crate) settings: &'c GatewayApi,
    pub(crate) objects: &'c Objects,
    pub(crate) gaps: &'c Gaps,
    pub(crate) checker: &'c dyn Checker,
    /// The trace of the step's last run. Its checks are not repeated.
    pub(crate) last: Trace,
    pub(crate) trace: Trace,
}

impl<'c> Context<'c> {
    /// Returns an object, and records that the step depends on it.
    pub(crate) fn get(&mut self, key: &ObjectKey) -> Option<&'c Object> {
        self.record_read(key.clone());
        self.objects.get(key)
    }

    /// Returns the objects of a namespace, oldest first. An empty namespace stands for all.
    pub(crate) fn list(
        &mut self,
        kind: ResourceKind,
        namespace: &str,
    ) -> Vec<(&'c ObjectKey, &'c Object)> {
        let scope = ObjectKey::from_parts(kind, namespace, "");
        let objects = self.objects.list(&scope);
        self.record_read(scope);
        objects
    }

    fn record_read(&mut self, key: ObjectKey) {
        if self.gaps.hides(&key) {
            self.trace.gaps.push(key.kind);
        }
        self.trace.reads.insert(key);
    }

    /// Returns the result of `read`, or `None` if it depends on a [gap](Gaps).
    pub(crate) fn unless_gap<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let before = self.trace.gaps.len();
        let result = read(self);
        (self.trace.gaps.len() == before).then_some(result)
    }

    /// Returns the name for a generated object.
    pub(crate) fn name(&self, namespace: &str, rest: &str) -> Name {
        names::generate(self.registry, namespace, rest)
    }

    /// Fails if a reference to a Service or Secret leaves its namespace without a ReferenceGrant.
    pub(crate) fn check_grant(
        &mut self,
        from: &ObjectKey,
        to: &ObjectKey,
    ) -> Result<(), ConditionError> {
        if from.namespace == to.namespace {
            return Ok(());
        }
        for (_, object) in self.list(ResourceKind::ReferenceGrant, &to.namespace) {
            if let Body::Grant(grant) = &object.body
                && grant.allows_from(from.kind.kind(), &from.namespace)
                && grant.allows_to(CORE_GROUP, to.kind.kind(), &to.name)
            {
                return Ok(());
            }
        }

        Err(ConditionError::new(
            "RefNotPermitted",
            format!("no ReferenceGrant allows {from} to use {to}"),
        ))
    }

    /// Checks objects that belong together. Returns their documents, or the messages of the checks.
    pub(crate) fn check(
        &mut self,
        source: &ObjectKey,
        drafts: &[Draft],
    ) -> Result<Vec<Checked>, String> {
        let source = Arc::new(source.clone());
        let mut ops = Vec::new();
        let mut checked = Vec::new();
        for Draft {
            kind,
            name,
            document: value,
        } in drafts
        {
            let doc = document::read_object(*kind, &format!("{}.{name}", kind.plural()), value);
            let doc = doc.map_err(|invalid| describe(&invalid.violations))?;
            if self.checker.feature_level() < document::LARGE_OBJECTS_LEVEL
                && document::is_large(*kind, &doc)
            {
                return Err(format!(
                    "the {kind} is too large for nodes of the previous release: upgrade them"
                ));
            }

            ops.push(Op::Put {
                kind: *kind,
                name: name.clone(),
                doc: doc.clone(),
            });
            checked.push((
                (*kind, name.clone()),
                Generated {
                    doc,
                    source: source.clone(),
                },
            ));
        }

        self.check_once(ops)?;
        Ok(checked)
    }

    /// Calls the checker, unless this run or the last run of the step has checked the same objects.
    fn check_once(&mut self, ops: Vec<Op>) -> Result<(), String> {
        if let Some(result) = self.trace.check_result(&ops) {
            return result;
        }

        let result = match self.last.check_result(&ops) {
            Some(result) => result,
            None => self
                .checker
                .check(&ops)
                .map_err(|violations| describe(&violations)),
        };
        self.trace.checks.push((ops, result.clone()));
        result
    }
}

fn describe(violations: &[Violation]) -> String {
    violations
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join("; ")
}
