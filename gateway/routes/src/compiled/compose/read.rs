//! Compiles the expressions of a composition, and records which values they read.

use expression::{Name, Program, Scope, Template};
use gateway_core::{
    message::{changes::HeaderText, secrets},
    support::violations::Violations,
};
use http::HeaderName;
use model::{Compose, SecretText, TextOrSecret};
use policy::host::Fact;

use super::{
    ClientBodyUse,
    absent::Absences,
    graph::StepSet,
    names::{Names, Source, Variables, are_client_controlled, source},
};
use crate::compiled::route::PolicyKinds;

/// Compiles expressions, and collects their errors and the variables that they read.
pub(super) struct Reader<'r, 'k> {
    names: &'r Names,
    variables: &'r Variables,
    spec: &'r Compose,
    /// The scope with the current element, in a step with `each`.
    item_scope: Option<Scope>,
    /// The steps whose values may be absent where the current expressions run.
    absences: Absences<'r>,
    kinds: &'r PolicyKinds<'k>,
    /// The steps that the current step's expressions reference.
    pub(super) needs: StepSet,
    pub(super) uses: Uses,
    violations: &'r mut Violations,
}

/// Whether an expression may evaluate to null.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Null {
    Allowed,
    Forbidden,
}

/// The inputs that a composition's expressions read.
#[derive(Debug, Default)]
pub(super) struct Uses {
    pub(super) client_body: ClientBodyUse,
    /// The variables of the client's request, except its body.
    pub(super) request: Vec<Name>,
    /// The response headers of steps.
    pub(super) step_headers: Vec<Name>,
}

impl<'r, 'k> Reader<'r, 'k> {
    pub(super) fn new(
        names: &'r Names,
        variables: &'r Variables,
        spec: &'r Compose,
        kinds: &'r PolicyKinds<'k>,
        violations: &'r mut Violations,
    ) -> Self {
        Self {
            names,
            variables,
            spec,
            item_scope: None,
            absences: Absences::new(spec, &names.sources, None),
            kinds,
            needs: StepSet::EMPTY,
            uses: Uses::default(),
            violations,
        }
    }

    /// Starts compiling the expressions of this step, or of the response if `step` is `None`.
    pub(super) fn begin(&mut self, step: Option<usize>) {
        self.needs = StepSet::EMPTY;
        self.item_scope = None;
        self.absences = Absences::new(self.spec, &self.names.sources, step);
    }

    /// Binds the current `each` item to the variable `item` for the following expressions.
    pub(super) fn begin_items(&mut self, item: &str) {
        self.item_scope = Some(self.names.scope.clone().value(item));
    }

    /// True if an expression outside of `each` reads only client-controlled values.
    pub(super) fn is_client_controlled(&self, program: &Program) -> bool {
        let is_item_client_controlled = false;
        are_client_controlled(
            &self.names.sources,
            program.names(),
            is_item_client_controlled,
        )
    }

    /// Reports a violation at this path in the config.
    pub(super) fn add(&mut self, path: String, message: impl Into<String>) {
        self.violations.add(path, message.into());
    }

    /// Compiles an expression. `path` is its path in the config.
    pub(super) fn program(&mut self, path: &str, text: &str) -> Option<Program> {
        let program = self.compile(path, text)?;
        self.check_absent(path, &program, Null::Allowed);
        Some(program)
    }

    /// Compiles an expression whose value must not be null.
    pub(super) fn program_not_null(&mut self, path: &str, text: &str) -> Option<Program> {
        let program = self.compile(path, text)?;
        self.check_absent(path, &program, Null::Forbidden);
        Some(program)
    }

    /// Compiles the condition of a step. It counts as false if it fails, and the other expressions
    /// of the step can rely on it.
    pub(super) fn condition(&mut self, path: &str, text: &str) -> Option<Program> {
        let program = self.compile(path, text)?;
        if let Some(value) = program.as_constant()
            && value.as_bool().is_none()
        {
            self.add(
                path.to_owned(),
                "is always the same value, but must be true or false",
            );
        }
        self.absences.rely_on(&program);
        Some(program)
    }

    /// Compiles a string template. If it consists of a single expression, the value may be null.
    pub(super) fn template(&mut self, path: &str, text: &str) -> Option<Template> {
        let template = self.compile_template(path, text)?;
        let null = match template.as_program() {
            Some(_) => Null::Allowed,
            None => Null::Forbidden,
        };
        for program in template.programs() {
            self.check_absent(path, program, null);
        }
        Some(template)
    }

    /// Compiles a string template whose values must not be null.
    pub(super) fn template_not_null(&mut self, path: &str, text: &str) -> Option<Template> {
        let template = self.compile_template(path, text)?;
        for program in template.programs() {
            self.check_absent(path, program, Null::Forbidden);
        }
        Some(template)
    }

    /// Compiles a header of the step or response at `path`.
    pub(super) fn header(
        &mut self,
        path: &str,
        name: &str,
        value: &TextOrSecret,
    ) -> Option<(HeaderName, HeaderText)> {
        let path = format!("{path}.headers.{name}");
        // The name is checked with the other rules for routes.
        let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
        let text = match value {
            TextOrSecret::Text(text) => {
                let template = self.template(&path, text)?;
                HeaderText::from_template(template, &path, self.violations)?
            }
            TextOrSecret::Secret(secret) => {
                let stored = &self.kinds.config.secrets;
                let value = secrets::header_value(secret, stored, &path, self.violations)?;
                HeaderText::Fixed(value)
            }
        };
        Some((name, text))
    }

    pub(super) fn stored_secrets(&self) -> &secrets::Secrets {
        &self.kinds.config.secrets
    }

    /// Returns the prefix and the value of a secret. `path` is its path in the config.
    pub(super) fn secret(&mut self, path: &str, secret: &SecretText) -> Option<String> {
        secrets::text(secret, &self.kinds.config.secrets, path, self.violations)
    }

    /// Returns the policies of a step in the order in which they run.
    pub(super) fn policies(&mut self, path: &str, names: &[model::Name]) -> Box<[model::Name]> {
        for (index, name) in names.iter().enumerate() {
            // An unknown type is reported as a violation of the policy.
            if let Some(policy_type) = self.kinds.get(name)
                && !policy_type.is_for_steps
            {
                let kind = policy_type.name;
                let allowed = self.kinds.catalog.iter().filter(|kind| kind.is_for_steps);
                let allowed: Vec<&str> = allowed.map(|kind| kind.name).collect();
                let message = format!(
                    "{name} has the type {kind}, but steps can only have {}: write {name} in the \
                     policies of the route",
                    allowed.join(", ")
                );
                self.add(format!("{path}[{index}]"), message);
            }
        }

        self.kinds.check_list(names, path, self.violations);
        self.kinds.sort(names.iter().collect())
    }

    fn scope(&self) -> &Scope {
        self.item_scope.as_ref().unwrap_or(&self.names.scope)
    }

    fn compile(&mut self, path: &str, text: &str) -> Option<Program> {
        let scope = self.scope().clone();
        let program = self.violations.compile_program(path, text, &scope)?;
        self.record_reads(path, program.names());
        Some(program)
    }

    fn compile_template(&mut self, path: &str, text: &str) -> Option<Template> {
        let scope = self.scope().clone();
        let template = self.violations.compile_template(path, text, &scope)?;
        self.record_reads(path, template.names());
        Some(template)
    }

    /// Reports an expression that would fail if a step that it reads has no value.
    fn check_absent(&mut self, path: &str, program: &Program, null: Null) {
        let must_not_be_null = null == Null::Forbidden;
        for message in self.absences.check(program, must_not_be_null) {
            self.violations.add(path.to_owned(), message);
        }
    }

    /// Records the variables that an expression reads.
    fn record_reads(&mut self, path: &str, names: &[Name]) {
        for name in names {
            match source(&self.names.sources, name) {
                Source::Variable(variable) => {
                    if let Some(index) = self.variables.match_without(variable) {
                        let message = format!(
                            "{name:?} is not a variable of match[{index}]: write {{{name}}} in its \
                             path template, or use another route for it",
                            name = name.as_str()
                        );
                        self.violations.add(path.to_owned(), message);
                    }
                }
                Source::Step(step) | Source::StepStatus(step) => {
                    self.needs.insert(step);
                }
                Source::StepHeaders(step) => {
                    self.needs.insert(step);
                    self.uses.step_headers.push(name.clone());
                }
                Source::Request(Fact::Body) => self.uses.client_body.is_json = true,
                Source::Request(_) => self.uses.request.push(name.clone()),
                _ => {}
            }
        }
    }
}
