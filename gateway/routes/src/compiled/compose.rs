//! A compiled composition: the requests of a route to several upstreams, their order, and the
//! response.

mod absent;
pub mod counts;
mod explain;
pub mod graph;
pub mod names;
mod read;
mod step;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use expression::Program;
use gateway_core::{message::changes::HeaderText, support::violations::Violations};
use http::{HeaderName, StatusCode};
use model::{
    Compose, Route,
    compose::{ComposedResponse, Status},
};
use policy::Dependence;

use self::{
    counts::Counts,
    graph::{OrderError, StepConstraints, StepSet},
    names::{Names, Source, Variables},
    read::Reader,
};
use crate::compiled::route::PolicyKinds;
pub use step::{Each, PlannedStep, RequestBody, Target};

/// A compiled composition. Steps are identified by their index when sorted by name.
#[derive(Debug)]
pub struct Composition {
    /// The steps, sorted by name.
    pub steps: Box<[PlannedStep]>,
    /// For each step, the steps that must finish before it starts.
    pub waits: Box<[StepSet]>,
    /// How the client's response is built from the steps.
    pub respond: Respond,
    /// The maximum size of the client's body and all responses together, in bytes.
    pub bytes_max: usize,
    /// How the client's body is used.
    pub client_body: ClientBodyUse,
    /// The names of the variables in path templates of the route.
    pub variables: Box<[Box<str>]>,
    /// The source of each variable in expressions.
    pub sources: Box<[Source]>,
    /// The variables of the client's request that expressions read, except its body.
    pub(crate) reads: Box<[expression::Name]>,
    /// The response headers of steps that expressions read.
    pub step_headers: Box<[expression::Name]>,
    /// What the response depends on, besides the URL and `vary`.
    pub dependence: Dependence,
    /// The request headers on which the response depends.
    pub vary: Box<[HeaderName]>,
    /// The outcomes of requests and steps, for metrics.
    pub counts: Arc<Counts>,
}

/// How the client's body is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClientBodyUse {
    /// A step forwards the body unchanged.
    pub is_forwarded: bool,
    /// An expression reads the body as JSON.
    pub is_json: bool,
}

/// The compiled response.
#[derive(Debug, Default)]
pub struct Respond {
    /// The status for the client.
    pub status: RespondStatus,
    /// The headers for the client.
    pub headers: Box<[(HeaderName, HeaderText)]>,
    /// If `None`, the body is an object that maps step names to their values.
    pub body: Option<Program>,
}

/// The status of the response.
#[derive(Debug)]
pub enum RespondStatus {
    /// The same status for all requests.
    Fixed(StatusCode),
    /// A status that depends on the steps.
    Expression(Program),
}

impl Default for RespondStatus {
    fn default() -> Self {
        Self::Fixed(StatusCode::OK)
    }
}

impl Composition {
    /// Compiles the composition of a route. `path` is the path of `spec` in the config, and `kinds`
    /// returns the types of policies. Returns `None` if there are violations.
    pub fn compile(
        spec: &Compose,
        route: &Route,
        path: &str,
        kinds: &PolicyKinds<'_>,
        violations: &mut Violations,
    ) -> Option<Self> {
        let earlier_violations = violations.len();
        if spec.steps.len() > StepSet::STEPS_MAX {
            let count = spec.steps.len();
            let max = StepSet::STEPS_MAX;
            violations.add(
                format!("{path}.steps"),
                format!("has {count} items, but at most {max} are allowed"),
            );
            return None;
        }

        let variables = Variables::new(route);
        let names = Names::new(spec, &variables);
        let mut reader = Reader::new(&names, &variables, spec, kinds, violations);
        let mut steps = Vec::with_capacity(spec.steps.len());
        let mut constraints = Vec::new();
        for (index, (name, step)) in spec.steps.iter().enumerate() {
            let step_path = format!("{path}.steps.{name}");
            reader.begin(Some(index));
            steps.extend(PlannedStep::compile(name, step, &step_path, &mut reader));

            let mut needs = reader.needs;
            for (other_index, other_name) in spec.steps.keys().enumerate() {
                if step.after.contains(other_name) {
                    needs.insert(other_index);
                }
            }
            constraints.push(StepConstraints {
                needs,
                writes: !step.is_safe(),
                optional: step.optional,
            });
        }

        reader.begin(None);
        let respond = spec
            .respond
            .as_ref()
            .map(|respond| Respond::compile(respond, &format!("{path}.respond"), &mut reader));
        let uses = reader.uses;
        let waits = order_steps(spec, &constraints, path, violations);

        // The response depends on the client's headers that steps forward. A credential makes it
        // specific to the caller, and the other headers go into `Vary`.
        let (credentials, mut vary): (Vec<HeaderName>, Vec<HeaderName>) = steps
            .iter()
            .flat_map(|step| step.send.iter().cloned())
            .partition(|name| model::credential::is_credential(name.as_str()));
        vary.sort_unstable_by(|a, b| a.as_str().cmp(b.as_str()));
        vary.dedup();
        let header_dependence = if credentials.is_empty() {
            Dependence::None
        } else {
            Dependence::Caller
        };

        let counts = Arc::new(Counts::new(steps.len()));
        let compiled = Self {
            steps: steps.into(),
            waits: waits.unwrap_or_default().into(),
            respond: respond.unwrap_or_default(),
            bytes_max: usize::try_from(spec.bytes_max).unwrap_or(usize::MAX),
            client_body: uses.client_body,
            variables: variables.names,
            sources: names.sources.into(),
            dependence: Dependence::from_names(&uses.request).max(header_dependence),
            reads: uses.request.into(),
            step_headers: uses.step_headers.into(),
            vary: vary.into(),
            counts,
        };
        // A step can also fail to compile because of a violation that only `model` reports.
        (violations.len() == earlier_violations && compiled.steps.len() == spec.steps.len())
            .then_some(compiled)
    }

    /// Reuses the counters of an earlier version that has the same steps.
    pub(crate) fn keep_counts(&mut self, old: &Self) {
        let names = self.steps.iter().map(|step| &step.name);
        let old_names = old.steps.iter().map(|step| &step.name);
        if names.eq(old_names) {
            self.counts = old.counts.clone();
        }
    }
}

impl Respond {
    fn compile(spec: &ComposedResponse, path: &str, reader: &mut Reader<'_, '_>) -> Self {
        let status = match &spec.status {
            None => RespondStatus::default(),
            Some(Status::Fixed(status)) => {
                // The range is checked with the other rules for routes.
                RespondStatus::Fixed(StatusCode::from_u16(*status).unwrap_or_default())
            }
            Some(Status::Expression(text)) => {
                let path = format!("{path}.status");
                let program = reader.program_not_null(&path, text);
                let constant = program.as_ref().and_then(Program::as_constant);
                if constant.is_some_and(|value| !matches!(value.as_int(), Some(200..=599))) {
                    reader.add(path, "must be from 200 to 599, or an expression for it");
                }
                program.map(RespondStatus::Expression).unwrap_or_default()
            }
        };

        let mut headers = Vec::new();
        for (name, text) in &spec.headers {
            headers.extend(reader.header(path, name, &model::TextOrSecret::Text(text.clone())));
        }
        let body = spec
            .body
            .as_ref()
            .and_then(|text| reader.program(&format!("{path}.body"), text));
        Self {
            status,
            headers: headers.into(),
            body,
        }
    }
}

/// Returns the execution order of the steps. Adds a violation if no valid order exists.
fn order_steps(
    spec: &Compose,
    constraints: &[StepConstraints],
    path: &str,
    violations: &mut Violations,
) -> Option<Vec<StepSet>> {
    let names: Vec<&str> = spec.steps.keys().map(String::as_str).collect();
    match graph::order(constraints) {
        Ok(waits) => Some(waits),
        Err(OrderError::Cycle(steps)) => {
            // The first step is repeated at the end: `a → b → a`.
            let cycle: Vec<&str> = steps
                .iter()
                .chain(steps.first())
                .map(|step| names[*step])
                .collect();
            let first = cycle.first().copied().unwrap_or_default();
            let message = format!(
                "needs itself: {}. Remove one of these references",
                cycle.join(" → ")
            );
            violations.add(format!("{path}.steps.{first}"), message);
            None
        }
        Err(OrderError::Writes(first, second)) => {
            let first = names[first];
            let second = names[second];
            let message = format!(
                "writes, as {first} does, but nothing says which is first: write after: \
                 [{first}], or safe: true if it changes nothing"
            );
            violations.add(format!("{path}.steps.{second}"), message);
            None
        }
    }
}
