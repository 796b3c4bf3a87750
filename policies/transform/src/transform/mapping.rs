//! A compiled mapping of messages: pure functions, which also run on helper threads.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use expression::{COST_ON_HELPER, COST_ON_WORKER, Edit, Problem, Program, Reason, Scope, Value};
use http::{HeaderMap, StatusCode};
use policy::{
    DIAGNOSTIC, Dependence, FieldNames, Memory, Violations,
    facts::{Decision, FactSet, MessageFacts},
    helper::{Expensive, Waiter},
    message::{
        AddedSecrets, ChangedQuery, CompiledQuery, Secrets,
        changed_body::ContentKind,
        changes::{CompiledHeaders, RenderedHeaders},
        decoding::BodyEncoding,
        reading,
    },
    stats::PolicyStats,
    support::Budget,
};

use super::{
    error::MappingError,
    format::{Converter, Format, ReadBody, is_data},
    metrics::MappingCounts,
    spec::{EditSpec, MappingSpec, Otherwise},
};

/// The memory budget of a mapping, per byte of `max`.
const MEMORY_PER_BYTE: usize = 16;
/// The lower bound on `max` when the memory budget is computed.
const BUDGET_BYTES_MIN: usize = 1 << 20;

/// The compiled changes to a request or response.
#[derive(Debug)]
pub(super) struct Mapping {
    when: Option<Condition>,
    pub(super) formats: Converter,
    body: BodyChange,
    status: Option<Program>,
    headers: CompiledHeaders,
    query: CompiledQuery,
    /// True if the body is changed, or an expression reads it.
    pub(super) reads_body: bool,
    /// True if the status, the headers or the condition read the body.
    pub(super) head_needs_body: bool,
    /// The request facts that the expressions read.
    pub(super) facts: FactSet,
    /// What the changes depend on, besides the URL.
    pub(super) dependence: Dependence,
    /// The variables that the expressions read.
    pub(super) variables: Vec<expression::Name>,
    pub(super) field_names: FieldNames,
    pub(super) bytes_max: usize,
    /// True if larger bodies pass unchanged.
    pub(super) passes_larger: bool,
    /// True if bodies that don't match their `Content-Type` pass unchanged.
    passes_invalid: bool,
    other: Option<Otherwise>,
    counts: Arc<MappingCounts>,
}

#[derive(Debug)]
struct Condition {
    program: Program,
    reads: Reads,
}

/// The inputs of a condition, which determine when it can be evaluated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reads {
    Request,
    Response,
    Body,
}

impl From<Program> for Condition {
    fn from(program: Program) -> Self {
        let reads = program.names().iter().map(|name| match name.root() {
            "body" => Reads::Body,
            "response" => Reads::Response,
            _ => Reads::Request,
        });
        Self {
            reads: reads.max().unwrap_or(Reads::Request),
            program,
        }
    }
}

#[derive(Debug)]
enum BodyChange {
    None,
    Edit(Edit),
    Replace(Program),
}

/// The input body of a mapping.
#[derive(Debug)]
pub(super) struct InputBody {
    encoding: BodyEncoding,
    /// `None` if the message has no readable body, or if the mapping does not need it.
    body: Option<Bytes>,
    format: Format,
    /// The new format, or `None` if it does not change.
    to: Option<Format>,
    /// True if the body is only assumed to be JSON. If parsing fails, it counts as another type.
    is_assumed_json: bool,
    /// True if the `Content-Type` is ambiguous, so that receivers could assume different formats.
    is_type_ambiguous: bool,
}

/// The changes that a mapping makes to one message.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) body: Option<Vec<u8>>,
    /// The format of the new body, if the `Content-Type` must change.
    pub(super) format: Option<Format>,
    pub(super) status: Option<StatusCode>,
    pub(super) headers: RenderedHeaders,
    pub(super) query: ChangedQuery,
    /// Why expressions have failed.
    failures: Vec<Reason>,
}

impl InputBody {
    /// Creates the input for a message with these headers. `format` is `None` if the body can't be
    /// read.
    pub(super) fn new(
        headers: &HeaderMap,
        format: Option<Format>,
        to: Option<Format>,
        body: Option<Bytes>,
    ) -> Self {
        let is_assumed_json = ContentKind::from_headers(headers) == ContentKind::Unknown;
        let is_type_ambiguous = body
            .as_ref()
            .is_some_and(|body| !reading::has_one_format(headers, body));
        let format = format.unwrap_or(Format::Json);
        Self {
            encoding: BodyEncoding::from_headers(headers),
            body,
            format,
            to,
            is_assumed_json,
            is_type_ambiguous,
        }
    }

    /// True if the mapping would take too long for a worker thread.
    pub(super) fn is_long(&self) -> bool {
        self.body
            .as_ref()
            .is_some_and(|body| self.encoding.is_long(body.len()))
    }
}

impl Mapping {
    /// Compiles a mapping. Mappings of responses get no `secrets`.
    pub(super) fn compile(
        spec: MappingSpec,
        scope: &Scope,
        secrets: Option<&Secrets>,
        path: &str,
        stats: &PolicyStats,
        violations: &mut Violations,
    ) -> Option<Self> {
        let before = violations.len();
        let mut program = |field: &str, text: &Option<String>| {
            let text = text.as_deref()?;
            compile(text, scope, &format!("{path}.{field}"), violations)
        };
        let when = program("when", &spec.when);
        let body = program("body", &spec.body);
        let status = program("status", &spec.status);
        if spec.body.is_some() && spec.edit.is_some() {
            violations.add(
                format!("{path}.edit"),
                "can't be combined with body: remove one of them".to_owned(),
            );
        }

        let edit = spec
            .edit
            .map(|edit| compile_edit(edit, scope, &format!("{path}.edit"), violations));
        let formats = Converter::compile(
            spec.xml,
            spec.form,
            spec.to.into_vec(),
            spec.soap,
            path,
            violations,
        );
        let headers = CompiledHeaders::compile(
            &spec.headers,
            scope,
            secrets,
            &format!("{path}.headers"),
            violations,
        );
        let query = secrets.map_or_else(CompiledQuery::default, |secrets| {
            CompiledQuery::compile(
                &spec.query,
                scope,
                secrets,
                &format!("{path}.query"),
                violations,
            )
        });
        let head_needs_body = [&when, &status]
            .into_iter()
            .flatten()
            .flat_map(Program::names)
            .chain(headers.names())
            .any(|name| name.as_str() == "body");
        let (reads_body, field_names, variables) = {
            let programs = [&when, &status, &body]
                .into_iter()
                .flatten()
                .flat_map(Program::names);
            let names = programs.chain(headers.names()).chain(query.names());
            let names: Vec<_> = names
                .chain(edit.iter().flat_map(Edit::names))
                .cloned()
                .collect();
            let reads_body = names.iter().any(|name| name.as_str() == "body");
            let changes_body = body.is_some() || edit.is_some() || formats.changes_format();

            // Edits cover all spellings of a name, but an expression reads exactly one member.
            let field_names = if reads_body {
                FieldNames::Exact
            } else {
                FieldNames::AnySpelling
            };
            (reads_body || changes_body, field_names, names)
        };
        let body = match (edit, body) {
            (Some(edit), _) => BodyChange::Edit(edit),
            (None, Some(body)) => BodyChange::Replace(body),
            (None, None) => BodyChange::None,
        };
        (violations.len() == before).then_some(Self {
            when: when.map(Condition::from),
            formats,
            body,
            status,
            headers,
            query,
            reads_body,
            head_needs_body,
            facts: FactSet::of(&variables),
            dependence: Dependence::from_names(&variables),
            variables,
            field_names,
            bytes_max: usize::try_from(spec.max).unwrap_or(usize::MAX),
            passes_larger: spec.larger == Otherwise::Pass,
            passes_invalid: spec.invalid == Otherwise::Pass,
            other: spec.other,
            counts: stats.extension(),
        })
    }

    /// Records the secrets that the mapping adds to requests.
    pub(super) fn record_secrets(&self, added: &mut AddedSecrets) {
        added.record(&self.headers, &self.query);
    }

    /// Returns the headers that the mapping sets or adds.
    pub(super) fn written_headers(&self) -> impl Iterator<Item = &http::HeaderName> {
        self.headers.written()
    }

    /// True if the mapping changes bodies.
    pub(super) fn changes_body(&self) -> bool {
        !matches!(self.body, BodyChange::None) || self.formats.changes_format()
    }

    /// True if the mapping refuses a body because it can't change it. `format` is `None` for types
    /// that can't be read.
    pub(super) fn refuses(&self, format: Option<Format>) -> bool {
        let passes = self.other != Some(Otherwise::Refuse) && !self.formats.reads_envelopes();
        !passes && self.changes_body() && format.is_none()
    }

    /// Like [`refuses`](Self::refuses), for a response. By default, data in another format is
    /// refused, because a client can choose it by `Accept` to get the members that the mapping
    /// hides.
    pub(super) fn refuses_response(&self, headers: &HeaderMap) -> bool {
        let format = self.formats.readable(headers);
        let refuses_data = self.other.is_none() && !matches!(self.body, BodyChange::None);
        self.refuses(format) || (refuses_data && format.is_none() && is_data(headers))
    }

    /// True if the mapping has a condition of its own.
    pub(super) fn has_condition(&self) -> bool {
        self.when.is_some()
    }

    /// Evaluates the condition if the facts so far are enough for that. Returns `false` if the
    /// message passes unchanged, and `None` if a condition about the caller fails. Clients can make
    /// other conditions false anyway.
    pub(super) fn decide(&self, facts: &MessageFacts<'_>) -> Option<bool> {
        let known = if facts.response.is_some() {
            Reads::Response
        } else {
            Reads::Request
        };
        let Some(when) = self.when.as_ref().filter(|when| when.reads <= known) else {
            return Some(true);
        };

        let reads_caller = || {
            when.program
                .names()
                .iter()
                .any(|name| name.root() == "caller")
        };
        match Decision::new(&when.program, facts.request).condition(facts, COST_ON_WORKER) {
            Ok(Ok(applies)) => Some(applies),
            Ok(Err(failure)) if !failure.is_cost() => {
                tracing::debug!(target: DIAGNOSTIC, %failure, "a condition has failed");
                (!reads_caller()).then_some(false)
            }
            // Defer to `run`, which has a larger budget and refuses an ambiguous request.
            _ => Some(true),
        }
    }

    /// Returns the changes to apply if the condition fails to evaluate. It is then unknown whether
    /// headers and parameters must be set, so the sender's values are removed.
    pub(super) fn removals(&self) -> Changes {
        Changes {
            headers: self.headers.removals(),
            query: self.query.removals(),
            ..Changes::default()
        }
    }

    /// Returns the changes to a message.
    ///
    /// # Errors
    /// If the body can't be read, or an expression for the body fails. If others fail, their
    /// header, parameter or status is left out, and a condition counts as false.
    pub(super) fn run(
        &self,
        input: &InputBody,
        facts: MessageFacts<'_>,
        cost_max: u64,
    ) -> Result<Changes, MappingError> {
        let began = Instant::now();
        let outcome = self.changes(input, facts, cost_max);
        let failures: &[Reason] = match &outcome {
            Ok(changes) => &changes.failures,
            // The mapping will be retried on a helper thread.
            Err(MappingError::TooMuchWork) if cost_max < COST_ON_HELPER => return outcome,
            Err(MappingError::TooMuchWork) => &[Reason::Cost],
            Err(MappingError::Expression(failure)) => &[failure.reason()],
            Err(_) => &[],
        };
        self.counts.count(began.elapsed(), failures);
        outcome
    }

    /// As [`run`](Self::run), on a helper thread. The mapping charges its memory to `memory`.
    pub(super) fn run_on_helper(
        &self,
        input: &InputBody,
        facts: MessageFacts<'_>,
        memory: Arc<Memory>,
        waiter: &Waiter,
    ) -> Result<Changes, MappingError> {
        let budget = Budget::new(
            memory,
            self.bytes_max.max(BUDGET_BYTES_MIN) * MEMORY_PER_BYTE,
            waiter,
        );
        let outcome = self.run(
            input,
            MessageFacts {
                budget: Some(&budget),
                ..facts
            },
            COST_ON_HELPER,
        );
        // A condition that has failed for lack of memory must not let the body pass unchanged.
        budget
            .shortage()
            .map_or(outcome, |shortage| Err(shortage.into()))
    }

    fn changes(
        &self,
        input: &InputBody,
        facts: MessageFacts<'_>,
        cost_max: u64,
    ) -> Result<Changes, MappingError> {
        let body = match self.read(input, facts.budget) {
            Ok(body) => body,
            // Only the body passes unchanged: clients must not bypass the other changes.
            Err(MappingError::Larger(_)) if self.passes_larger => None,
            Err(MappingError::Encoding | MappingError::Json(_) | MappingError::Xml(_))
                if self.passes_invalid || (input.is_assumed_json && !self.refuses(None)) =>
            {
                None
            }
            Err(error) => return Err(error),
        };
        let value = body.as_ref().map(|body| &body.value);
        let is_request = facts.response.is_none();

        // If the body can stay as it is, the target must read it as the expressions do.
        let is_converted = input.to.is_some_and(|to| to != input.format);
        let may_stay =
            self.when.is_some() || (matches!(self.body, BodyChange::None) && !is_converted);
        if is_request && may_stay && value.is_some() && input.is_type_ambiguous {
            return Err(MappingError::Type);
        }

        let facts = MessageFacts {
            body: value,
            ..facts
        };
        if let Some(when) = &self.when {
            let agreed = Decision::new(&when.program, facts.request).condition(&facts, cost_max);
            match agreed.map_err(MappingError::Ambiguous)? {
                Ok(true) => {}
                // A client must not bypass the changes by making its message large.
                Err(failure) if failure.is_cost() => return Err(MappingError::TooMuchWork),
                Ok(false) => return Ok(Changes::default()),
                Err(failure) => {
                    tracing::debug!(target: DIAGNOSTIC, %failure, "a condition has failed");
                    return Ok(Changes {
                        failures: vec![failure.reason()],
                        ..self.removals()
                    });
                }
            }
        }

        // An envelope is sent even if the request has no body.
        let is_new = input.to == Some(Format::Soap);
        let changed = match (&self.body, value) {
            (BodyChange::Replace(program), _) if value.is_some() || is_new => {
                Some(program.run_json(&facts, cost_max)?)
            }
            (BodyChange::Edit(edit), Some(document)) if is_request => {
                let spelling = input.to.unwrap_or(input.format).spelling();
                Some(edit.apply_untrusted(document, spelling, &facts, cost_max)?)
            }
            (BodyChange::Edit(edit), Some(document)) => {
                Some(edit.apply(document, &facts, cost_max)?)
            }
            _ => None,
        };
        let format = input
            .to
            .filter(|to| *to != input.format && (body.is_some() || is_new));
        let unchanged = || value.map_or_else(|| b"{}".to_vec(), Value::to_json);
        let changed = changed.or_else(|| format.map(|_| unchanged()));
        let to = format.unwrap_or(input.format);
        let write = |json| {
            self.formats
                .write(to, json, body.as_ref(), self.bytes_max, facts.budget)
        };
        let body = changed.map(write).transpose()?;

        // A JSON string can smuggle form fields.
        let needs_type = is_request && (input.is_type_ambiguous || input.is_assumed_json);
        let format = format.or(needs_type.then_some(input.format));
        let status = self
            .status
            .as_ref()
            .map(|status| run_status(status, &facts, cost_max));
        let headers = self.headers.render(&facts, cost_max);
        let query = self.query.render(&facts, cost_max);
        let mut failures = [&*headers.failures, &*query.failures].concat();
        let status = status.and_then(|status| status.map_err(|reason| failures.push(reason)).ok());
        if failures.contains(&Reason::Cost) && cost_max < COST_ON_HELPER {
            return Err(MappingError::TooMuchWork);
        }
        Ok(Changes {
            body,
            format,
            status,
            headers,
            query,
            failures,
        })
    }

    /// Returns the body as a value.
    fn read(
        &self,
        input: &InputBody,
        budget: Option<&Budget>,
    ) -> Result<Option<ReadBody>, MappingError> {
        let body = input.body.clone();
        body.map(|body| {
            self.formats
                .read(input.format, &input.encoding, body, self.bytes_max, budget)
        })
        .transpose()
    }
}

/// Evaluates the status expression. Returns the reason if it yields no valid status.
fn run_status(
    program: &Program,
    facts: &MessageFacts<'_>,
    cost_max: u64,
) -> Result<StatusCode, Reason> {
    let status = program
        .run(facts, cost_max)
        .map_err(|failure| failure.reason())?
        .as_int();
    // A 206 response would need a `Content-Range`.
    let status = status.filter(|status| (200..=599).contains(status) && *status != 206);
    status
        .and_then(|status| StatusCode::from_u16(u16::try_from(status).ok()?).ok())
        .ok_or(Reason::Invalid)
}

/// Compiles an expression of the config.
fn compile(text: &str, scope: &Scope, path: &str, violations: &mut Violations) -> Option<Program> {
    Program::compile(text, scope)
        .map_err(|problems| violations.add_problems(path, &problems))
        .ok()
}

fn compile_edit(spec: EditSpec, scope: &Scope, path: &str, violations: &mut Violations) -> Edit {
    let mut edit = Edit::default();
    let mut add = |path: String, edited: Result<(), Problem>| {
        if let Err(problem) = edited {
            violations.add(path, problem.to_string());
        }
    };
    for (index, member) in spec.remove.iter().enumerate() {
        add(format!("{path}.remove[{index}]"), edit.remove(member));
    }
    for (member, name) in &spec.rename {
        let path = format!("{path}.rename.{member}");
        match name.rsplit_once('.') {
            Some((_, last)) => {
                let message = format!("write only the new last name: {last}");
                add(path, Err(Problem { column: 1, message }));
            }
            None => add(path, edit.rename(member, name)),
        }
    }

    for (member, text) in &spec.set {
        let path = format!("{path}.set.{member}");
        match Program::compile(text, scope) {
            Ok(program) => add(path, edit.set(member, program)),
            Err(problems) => {
                for problem in problems {
                    add(path.clone(), Err(problem));
                }
            }
        }
    }
    edit
}
