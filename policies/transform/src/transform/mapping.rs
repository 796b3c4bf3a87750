//! A compiled mapping of messages: pure functions, which also run on helper threads.
//!
//! A mapping is the `request` or `response` section of a `transform` policy. [`Mapping::decide`]
//! checks its condition as far as the head allows. [`Mapping::run`] then parses the body, evaluates
//! the expressions, and returns the [`Changes`], which the caller applies.

mod compile;

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use expression::{COST_ON_HELPER, COST_ON_WORKER, Edit, EvalError, Program, Reason, Value};
use http::{HeaderMap, Response, StatusCode};
use policy::{
    DIAGNOSTIC, Dependence, FieldNames, Memory,
    facts::{Decision, FactSet, MessageFacts},
    helper::{Expensive, Waiter},
    message::{
        AddedSecrets, ChangedQuery, CompiledQuery,
        changed_body::{ContentKind, OriginalType},
        changes::{CompiledHeaders, RenderedHeaders},
        decoding::BodyEncoding,
        reading,
    },
    support::ComputationBudget,
};

use super::{
    body_type::{BodyType, begins_as_json},
    error::MappingError,
    format::{Converter, Format, ParsedBody},
    metrics::MappingCounts,
    spec::{Hiding, Otherwise},
};

/// The memory budget of a mapping, per byte of its maximum body size (the setting `max`).
const MEMORY_PER_BYTE: usize = 16;
/// The lower bound on `max` when the memory budget is computed.
const BUDGET_BYTES_MIN: usize = 1 << 20;

/// The compiled changes to a request or response.
#[derive(Debug)]
pub(super) struct Mapping {
    when: Option<Condition>,
    pub(super) formats: Converter,
    body: BodyChange,
    /// Set if the mapping keeps members from the receiver.
    hiding: Option<Hiding>,
    status: Option<Program>,
    headers: CompiledHeaders,
    pub(super) query: CompiledQuery,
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
    /// The setting `other`: whether bodies of a type that the mapping can't read pass or are
    /// refused.
    other: Option<Otherwise>,
    counts: Arc<MappingCounts>,
}

/// The `when` expression of a mapping.
#[derive(Debug)]
struct Condition {
    program: Program,
    reads: Reads,
}

/// The inputs of a condition, in the order in which they become available.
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

/// Whether a mapping applies to a message, as far as its head shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Applicability {
    /// The condition is true, absent, or not decided yet. Or it has failed, and members are hidden.
    MayApply,
    /// The message passes unchanged.
    Skipped,
    /// A condition about the caller has failed. Other failures count as `Skipped`, because clients
    /// can make those conditions false anyway.
    Failed,
}

/// How a mapping changes the content of a body, apart from converting its format.
#[derive(Debug)]
enum BodyChange {
    None,
    Edit(Edit),
    Replace(Program),
}

/// What a mapping does with the body of a response, as far as its head shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Treatment {
    /// The body has a format that the mapping reads.
    Parse(Format),
    /// The body is changed if it turns out to be JSON. Otherwise it is refused, or passes.
    Probe(Otherwise),
    Refuse,
    Pass,
}

/// The input body of a mapping.
#[derive(Debug)]
pub(super) struct InputBody {
    encoding: BodyEncoding,
    /// `None` if the message has no readable body, or if the mapping does not need it.
    body: Option<Bytes>,
    format: Format,
    /// The new format, or `None` if it does not change.
    output_format: Option<Format>,
    /// True if the body is only assumed to be JSON. If parsing fails, it counts as another type.
    is_assumed_json: bool,
    /// True if the `Content-Type` is ambiguous, so that receivers could assume different formats.
    is_type_ambiguous: bool,
    /// Set if the type of the body is not JSON. It says what happens if the content isn't either.
    pub(super) unless_json: Option<Otherwise>,
    /// True if `body` is only the beginning of a body that is too large.
    pub(super) is_truncated: bool,
    /// True if the body may have members that the mapping keeps from the client.
    pub(super) may_reveal_members: bool,
    /// True if members are only hidden, and the mapping's other changes don't apply.
    pub(super) only_hides: bool,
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
        output_format: Option<Format>,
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
            output_format,
            is_assumed_json,
            is_type_ambiguous,
            unless_json: None,
            is_truncated: false,
            may_reveal_members: false,
            only_hides: false,
        }
    }

    /// True if a SOAP envelope is sent, which happens even if the request has no body.
    fn needs_envelope(&self) -> bool {
        self.output_format == Some(Format::Soap)
    }

    /// True if the mapping would take too long for a worker thread.
    pub(super) fn is_long(&self) -> bool {
        self.body
            .as_ref()
            .is_some_and(|body| self.encoding.is_long(body.len()))
    }
}

impl Mapping {
    /// Sets what hides members, if the mapping hides any.
    pub(super) fn with_hiding(self, hiding: Option<Hiding>) -> Self {
        Self { hiding, ..self }
    }

    /// True if the mapping keeps members of responses from the client.
    pub(super) fn hides_members(&self) -> bool {
        // `soap` unwraps or refuses every response anyway.
        self.hiding.is_some() && !self.formats.reads_envelopes()
    }

    /// True if messages after an upgrade, as of WebSocket, could show hidden members.
    pub(super) fn refuses_upgrades(&self) -> bool {
        self.hiding.is_some() && self.other != Some(Otherwise::Pass)
    }

    /// Records the type of a response before the mapping changes its headers.
    pub(super) fn record_type<B>(&self, response: &mut Response<B>) {
        OriginalType::record(response, &self.headers);
    }

    /// Records the secrets that the mapping adds to requests.
    pub(super) fn record_secrets(&self, added: &mut AddedSecrets) {
        added.record(&self.headers, &self.query);
    }

    /// Returns the headers that the mapping sets or adds.
    pub(super) fn written_headers(&self) -> impl Iterator<Item = &http::HeaderName> {
        self.headers.written()
    }

    /// Returns the headers that the mapping removes or sets.
    pub(super) fn removed_headers(&self) -> &[http::HeaderName] {
        self.headers.removed()
    }

    /// True if the mapping changes bodies.
    pub(super) fn changes_body(&self) -> bool {
        !matches!(self.body, BodyChange::None) || self.formats.changes_format()
    }

    /// True if the mapping refuses each body that it can't change.
    pub(super) fn changes_all_bodies(&self) -> bool {
        self.refuses(None) && !self.passes_larger && !self.passes_invalid
    }

    /// True if the mapping refuses a body because it can't change it. `format` is `None` for types
    /// that can't be read.
    pub(super) fn refuses(&self, format: Option<Format>) -> bool {
        let is_strict = self.other == Some(Otherwise::Refuse) || self.formats.reads_envelopes();
        is_strict && self.changes_body() && format.is_none()
    }

    /// Returns the treatment of a response. By default, data in another format is refused, because
    /// a client can choose it by `Accept`.
    pub(super) fn treatment(&self, headers: &HeaderMap) -> Treatment {
        if let Some(format) = self.formats.readable_format(headers) {
            return Treatment::Parse(format);
        }
        let refuses_data = self.other.is_none() && !matches!(self.body, BodyChange::None);
        let is_data = || BodyType::from_headers(headers) == BodyType::Data;
        if self.refuses(None) || (refuses_data && is_data()) {
            Treatment::Refuse
        } else {
            Treatment::Pass
        }
    }

    /// Like [`treatment`](Self::treatment), for a response that may have members to hide. By
    /// default, only media and downloads pass unchanged.
    pub(super) fn strict_treatment(
        &self,
        headers: &HeaderMap,
        original: Option<&OriginalType>,
    ) -> Treatment {
        let original = original.map(|original| &original.0);
        let mut body_type = BodyType::from_headers(headers);
        if let Some(format) = self.formats.readable_format(headers) {
            return Treatment::Parse(format);
        }
        match original {
            // A route often gives a type to the files of a target that sends none.
            Some(original) if original.is_empty() => body_type = body_type.max(BodyType::Download),
            Some(original) => match self.formats.readable_format(original) {
                Some(format) => return Treatment::Parse(format),
                None => body_type = body_type.max(BodyType::from_headers(original)),
            },
            None => {}
        }

        match (body_type, self.other) {
            (_, Some(Otherwise::Refuse)) | (BodyType::Events | BodyType::Data, None) => {
                Treatment::Refuse
            }
            (BodyType::Text, None) => Treatment::Probe(Otherwise::Refuse),
            (BodyType::Text | BodyType::Download, _) => Treatment::Probe(Otherwise::Pass),
            (BodyType::Media | BodyType::Events | BodyType::Data, _) => Treatment::Pass,
        }
    }

    pub(super) fn changes_status(&self) -> bool {
        self.status.is_some()
    }

    /// Returns the variables that the condition reads.
    pub(super) fn tested_variables(&self) -> Vec<expression::Name> {
        let names = self.when.iter().flat_map(|when| when.program.names());
        names.cloned().collect()
    }

    /// True if the mapping has a condition of its own.
    pub(super) fn has_condition(&self) -> bool {
        self.when.is_some()
    }

    /// Evaluates the condition if the facts so far are enough for that.
    pub(super) fn decide(&self, facts: &MessageFacts<'_>) -> Applicability {
        let available = if facts.response.is_some() {
            Reads::Response
        } else {
            Reads::Request
        };
        let Some(when) = self.when.as_ref().filter(|when| when.reads <= available) else {
            return Applicability::MayApply;
        };

        // The outer error is an ambiguous request, and the inner one a failed expression.
        match Decision::new(&when.program, facts.request).condition(facts, COST_ON_WORKER) {
            Ok(Ok(true)) => Applicability::MayApply,
            Ok(Ok(false)) => Applicability::Skipped,
            Ok(Err(failure)) if !failure.is_cost() && self.hiding_after_failure().is_none() => {
                tracing::debug!(target: DIAGNOSTIC, %failure, "a condition has failed");
                let names = when.program.names();
                if names.iter().any(|name| name.root() == "caller") {
                    Applicability::Failed
                } else {
                    Applicability::Skipped
                }
            }
            // Defer to `run`, which has a larger budget, hides members after a failure, and refuses
            // an ambiguous request.
            _ => Applicability::MayApply,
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
    /// If the body can't be read, or an expression for the body fails. Other expressions cause no
    /// error: the header, parameter or status of a failed one is left out, and a failed condition
    /// results in the [removals](Self::removals), and hides members.
    pub(super) fn run(
        &self,
        input: &InputBody,
        facts: MessageFacts<'_>,
        cost_max: u64,
    ) -> Result<Changes, MappingError> {
        let began = Instant::now();
        let outcome = self.compute_changes(input, facts, cost_max);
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
        let memory_max = self.bytes_max.max(BUDGET_BYTES_MIN) * MEMORY_PER_BYTE;
        let budget = ComputationBudget::new(memory, memory_max, waiter);
        let facts = MessageFacts {
            budget: Some(&budget),
            ..facts
        };
        let outcome = self.run(input, facts, COST_ON_HELPER);

        // A condition that has failed for lack of memory must not let the body pass unchanged.
        match budget.shortage() {
            Some(shortage) => Err(shortage.into()),
            None => outcome,
        }
    }

    fn compute_changes(
        &self,
        input: &InputBody,
        facts: MessageFacts<'_>,
        cost_max: u64,
    ) -> Result<Changes, MappingError> {
        let body = self.parse_body(input, facts.budget)?;
        let value = body.as_ref().map(|body| &body.value);
        let is_request = facts.response.is_none();

        // If the body can stay unchanged, the target must read it as the expressions do.
        let is_ambiguous = value.is_some() && input.is_type_ambiguous;
        if is_request && is_ambiguous && self.may_keep_body(input) {
            return Err(MappingError::UnsupportedType);
        }

        let facts = MessageFacts {
            body: value,
            ..facts
        };
        if input.only_hides {
            return self.hide_members(input, body.as_ref(), &facts, cost_max);
        }
        if let Some(when) = &self.when {
            let result = Decision::new(&when.program, facts.request).condition(&facts, cost_max);
            match result.map_err(MappingError::Ambiguous)? {
                Ok(true) => {}
                // A client must not bypass the changes by making its message large.
                Err(failure) if failure.is_cost() => return Err(MappingError::TooMuchWork),
                Ok(false) => return Ok(Changes::default()),
                Err(failure) => {
                    tracing::debug!(target: DIAGNOSTIC, %failure, "a condition has failed");
                    let failures = vec![failure.reason()];
                    let hidden =
                        self.hide_after_failure(failure, input, body.as_ref(), &facts, cost_max)?;
                    return Ok(Changes {
                        body: hidden,
                        failures,
                        ..self.removals()
                    });
                }
            }
        }

        let has_output = body.is_some() || input.needs_envelope();
        let new_format = input
            .output_format
            .filter(|format| has_output && *format != input.format);
        let new_body = self.new_body(input, body.as_ref(), new_format, &facts, cost_max)?;

        // A JSON string can smuggle form fields, so the target must not guess the type.
        let needs_type = is_request && (input.is_type_ambiguous || input.is_assumed_json);
        Ok(Changes {
            body: new_body,
            format: new_format.or(needs_type.then_some(input.format)),
            ..self.head_changes(&facts, cost_max)?
        })
    }

    fn hiding_after_failure(&self) -> Option<&Hiding> {
        self.hiding
            .as_ref()
            .filter(|hiding| hiding.outlasts_failures)
    }

    /// Returns the body without the hidden members, if the condition has failed. The other changes
    /// don't apply, because they may grant something.
    fn hide_after_failure(
        &self,
        failure: EvalError,
        input: &InputBody,
        original: Option<&ParsedBody>,
        facts: &MessageFacts<'_>,
        cost_max: u64,
    ) -> Result<Option<Vec<u8>>, MappingError> {
        let Some((Hiding { edit, .. }, parsed)) = self.hiding_after_failure().zip(original) else {
            return Ok(None);
        };
        let json = match &self.body {
            BodyChange::Replace(program) if facts.response.is_some() => {
                program.run_json(facts, cost_max)?
            }
            _ if facts.response.is_some() => edit.apply(&parsed.value, facts, cost_max)?,
            BodyChange::Edit(_) if !input.needs_envelope() => {
                edit.apply_untrusted(&parsed.value, input.format.spelling(), facts, cost_max)?
            }
            // `body` may also add members, and in a client's own envelope they have other paths.
            _ => return Err(MappingError::Expression(failure)),
        };
        self.formats
            .write(input.format, json, original, self.bytes_max, facts.budget)
            .map(Some)
    }

    /// Hides members of a body, which keeps its format.
    fn hide_members(
        &self,
        input: &InputBody,
        original: Option<&ParsedBody>,
        facts: &MessageFacts<'_>,
        cost_max: u64,
    ) -> Result<Changes, MappingError> {
        let Some((hiding, parsed)) = self.hiding.as_ref().zip(original) else {
            return Ok(Changes::default());
        };
        let selected = match &self.body {
            BodyChange::Replace(program) if hiding.is_meant_for(&parsed.value) => {
                match program.run_json(facts, cost_max) {
                    Ok(json) => Some(json),
                    Err(failure) if failure.is_cost() => return Err(MappingError::TooMuchWork),
                    // Nothing names the members that `body` would leave out.
                    Err(failure) if hiding.has_named_member(&parsed.value) => {
                        return Err(failure.into());
                    }
                    Err(_) => None,
                }
            }
            _ => None,
        };
        let json = match selected {
            Some(json) => json,
            None => hiding.edit.apply(&parsed.value, facts, cost_max)?,
        };
        let body =
            self.formats
                .write(input.format, json, original, self.bytes_max, facts.budget)?;
        Ok(Changes {
            body: Some(body),
            ..Changes::default()
        })
    }

    /// True if the mapping may forward the bytes of the body unchanged.
    fn may_keep_body(&self, input: &InputBody) -> bool {
        let is_converted = input
            .output_format
            .is_some_and(|format| format != input.format);
        self.when.is_some() || (matches!(self.body, BodyChange::None) && !is_converted)
    }

    /// Changes and converts the body. Returns `None` if the body stays unchanged.
    fn new_body(
        &self,
        input: &InputBody,
        original: Option<&ParsedBody>,
        new_format: Option<Format>,
        facts: &MessageFacts<'_>,
        cost_max: u64,
    ) -> Result<Option<Vec<u8>>, MappingError> {
        let document: Option<&Value> = original.map(|body| &body.value);
        let is_request = facts.response.is_none();
        let json = match (&self.body, document) {
            (BodyChange::Replace(program), _) if document.is_some() || input.needs_envelope() => {
                program.run_json(facts, cost_max)?
            }
            (BodyChange::Edit(edit), Some(document)) if is_request => {
                // A client could spell a name differently, so edit all spellings that the target
                // accepts.
                let spelling = input.output_format.unwrap_or(input.format).spelling();
                edit.apply_untrusted(document, spelling, facts, cost_max)?
            }
            (BodyChange::Edit(edit), Some(document)) => edit.apply(document, facts, cost_max)?,
            _ if new_format.is_none() => return Ok(None),
            // Only the format changes.
            (_, Some(document)) => document.to_json(),
            // An envelope for a request without a body.
            (_, None) => b"{}".to_vec(),
        };

        let format = new_format.unwrap_or(input.format);
        self.formats
            .write(format, json, original, self.bytes_max, facts.budget)
            .map(Some)
    }

    /// Returns the changes to the status, the headers and the query.
    fn head_changes(
        &self,
        facts: &MessageFacts<'_>,
        cost_max: u64,
    ) -> Result<Changes, MappingError> {
        let status = self
            .status
            .as_ref()
            .map(|status| run_status(status, facts, cost_max));
        let headers = self.headers.render(facts, cost_max);
        let query = self.query.render(facts, cost_max);

        let mut failures = [&*headers.failures, &*query.failures].concat();
        if let Some(Err(reason)) = status {
            failures.push(reason);
        }
        // On a worker thread, this error makes the caller try again on a helper thread.
        if failures.contains(&Reason::Cost) && cost_max < COST_ON_HELPER {
            return Err(MappingError::TooMuchWork);
        }
        Ok(Changes {
            body: None,
            format: None,
            status: status.and_then(Result::ok),
            headers,
            query,
            failures,
        })
    }

    /// True if a body without a `Content-Type` passes if it is not JSON.
    fn passes_untyped(&self, input: &InputBody) -> bool {
        if input.may_reveal_members {
            self.other == Some(Otherwise::Pass)
        } else {
            !self.refuses(None)
        }
    }

    /// Parses the body. Returns `None` if there is none, or if it can't be read and may pass. The
    /// other changes still apply then, so that clients can't bypass them.
    fn parse_body(
        &self,
        input: &InputBody,
        budget: Option<&ComputationBudget>,
    ) -> Result<Option<ParsedBody>, MappingError> {
        let Some(body) = &input.body else {
            return Ok(None);
        };

        let unless_json = input.unless_json;
        let is_json_download = || begins_as_json(&input.encoding, body);
        let passes_larger =
            || self.passes_larger || (unless_json == Some(Otherwise::Pass) && !is_json_download());
        let passes_invalid = || match unless_json {
            Some(otherwise) => {
                otherwise == Otherwise::Pass
                    && (self.other == Some(Otherwise::Pass) || !is_json_download())
            }
            None => self.passes_invalid || (input.is_assumed_json && self.passes_untyped(input)),
        };
        let parsed = if input.is_truncated {
            Err(MappingError::TooLarge(self.bytes_max))
        } else {
            self.formats.read(
                input.format,
                &input.encoding,
                body.clone(),
                self.bytes_max,
                budget,
            )
        };
        match parsed {
            Ok(body) => Ok(Some(body)),
            Err(MappingError::TooLarge(_)) if passes_larger() => Ok(None),
            Err(MappingError::Encoding | MappingError::Json(_) | MappingError::Xml(_))
                if passes_invalid() =>
            {
                Ok(None)
            }
            Err(MappingError::Encoding | MappingError::Json(_))
                if input.may_reveal_members && (unless_json.is_some() || input.is_assumed_json) =>
            {
                Err(MappingError::UnsupportedType)
            }
            Err(error) => Err(error),
        }
    }
}

/// Evaluates the status expression. Returns the reason if it yields no valid status.
fn run_status(
    program: &Program,
    facts: &MessageFacts<'_>,
    cost_max: u64,
) -> Result<StatusCode, Reason> {
    let value = program
        .run(facts, cost_max)
        .map_err(|failure| failure.reason())?;
    match value.as_int().and_then(|code| u16::try_from(code).ok()) {
        // A 206 response would need a `Content-Range`.
        Some(206) => Err(Reason::Invalid),
        Some(code @ 200..=599) => StatusCode::from_u16(code).map_err(|_| Reason::Invalid),
        _ => Err(Reason::Invalid),
    }
}
