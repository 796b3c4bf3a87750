//! Policy `validate`: refuses messages that violate an API description.
//!
//! A request is checked in steps: find its operation, check the head, then read and check the body.
//! Each check starts on the worker thread, and moves to a helper thread if it takes too long.

mod budget;
mod response;

use std::{borrow::Cow, sync::Arc};

use base::media_type;
use bytes::Bytes;
use contract::{CheckBudget, Contract, Operation, Options, VIOLATIONS_MAX};
use http::{HeaderMap, HeaderName, Method, StatusCode};
use model::{Code, Config, Kind, Name, files::Texts, policy::Reference};
use policy::{
    BuildContext, BuildResult, Content, Declaration, Exchange, FieldNames, Mismatch, Policy,
    PolicyType, Purpose, Refusal, Review, Stage, Verdict, Violations, credential_source,
    message::{
        decoding::{BodyEncoding, DecodeError},
        headers,
        reading::{self, Ambiguous, Reading},
    },
    stats::PolicyStats,
};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use self::{
    budget::{Budget, Overloaded},
    response::CheckResponse,
};
use crate::{reasons, refusals::undecodable, schemas};

/// Refuses messages that the description of an API does not allow.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// The name of a schema: an OpenAPI document, or a JSON Schema
    /// for all bodies.
    schema: Name,
    /// The path before the paths of the description, such as `/v1`. The default is the path in
    /// `servers` of the operation, its path, or the document.
    #[schemars(extend("x-text" = "plain"))]
    base: Option<String>,
    /// Also check the responses of targets. A wrong one becomes 502.
    #[serde(default)]
    responses: bool,
    /// The maximum body size. Requests with a larger one get 413.
    #[serde(default = "max_default", with = "model::size::Text")]
    #[schemars(extend("x-maximum" = "16MiB"))]
    max: u64,
}

fn max_default() -> u64 {
    1 << 20
}

#[derive(Debug, Clone)]
pub(crate) struct Validate {
    name: Name,
    contract: Arc<Contract>,
    is_shadow: bool,
    checks_responses: bool,
    bytes_max: usize,
    stats: Arc<PolicyStats>,
}

impl PolicyType for Validate {
    const NAME: &'static str = "validate";
    const EXAMPLE: &'static str = "{schema: shop}";
    const STAGE: Stage = Stage::Inspect;
    const IS_FOR_TEAMS: bool = true;
    const IS_FOR_STEPS: bool = true;
    const READS_RECEIVED_REQUEST: bool = true;
    // The description is of the target's API.
    const RUNS_FOR_ENDPOINTS: bool = false;
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let options = Options {
            base: spec.base,
            has_responses: spec.responses,
        };
        let compiled = schemas::load(&spec.schema, context, &mut violations, |files, schema| {
            let contract =
                compile_files(files, &options, context.purpose).map_err(|problem| vec![problem])?;
            // Check again for unsupported operations: when the description was stored, only its
            // requests were checked, and not its responses.
            if contract.unsupported().is_empty() || schema.skip_unsupported {
                return Ok(contract);
            }
            let problems = contract.unsupported().iter().take(VIOLATIONS_MAX).cloned();
            Err(problems.chain([schemas::ADVICE.to_owned()]).collect())
        });
        let contract = violations.require(compiled)?;
        Ok(Arc::new(Validate {
            name: context.name.clone(),
            contract: Arc::new(contract),
            is_shadow: context.is_shadow,
            checks_responses: spec.responses,
            bytes_max: usize::try_from(spec.max).unwrap_or(usize::MAX),
            stats: context.stats.clone(),
        }))
    }

    fn review(spec: &Spec, review: &mut Review) {
        if spec.base.as_ref().is_some_and(|base| base.contains('*')) {
            review.refuse(
                "base",
                "`*` is not a wildcard here: write only the prefix, such as /v1",
            );
        }
    }

    fn references(spec: &Spec) -> Vec<Reference> {
        vec![Reference::new("schema", Kind::Schema, &spec.schema)]
    }

    fn check_object(kind: Kind, name: &Name, config: &Config, violations: &mut Violations) {
        let is_document = |file: &String| {
            file.to_ascii_lowercase()
                .rsplit_once('.')
                .is_none_or(|(_, extension)| matches!(extension, "json" | "yaml" | "yml"))
        };
        schemas::check(kind, name, config, violations, |files| {
            // Other files, such as `.proto`, are checked by other policy types.
            if !files.keys().all(is_document) {
                return Ok(Vec::new());
            }
            let contract = compile_files(files, &Options::default(), Purpose::Check)
                .map_err(|problem| vec![problem])?;
            Ok(contract.unsupported().to_vec())
        });
    }
}

/// Compiles an API description, which must consist of exactly one file.
fn compile_files(files: &Texts, options: &Options, purpose: Purpose) -> Result<Contract, String> {
    let [document] = files.values().collect::<Vec<_>>()[..] else {
        return Err(format!(
            "has {} files: store one OpenAPI document or JSON Schema",
            files.len()
        ));
    };
    // A stored description must still be served.
    let compiled = if purpose == Purpose::Check {
        Contract::compile_new(document.as_bytes(), options)
    } else {
        Contract::compile(document.as_bytes(), options)
    };
    compiled.map_err(|error| error.to_string())
}

impl Policy for Validate {
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let Some(operation) = self.contract.find(exchange.method.as_str(), exchange.path) else {
            return self.finish(exchange, None, Err(unknown_operation()));
        };
        if operation.is_left_out() {
            let text = "This operation is left out of the description of this API, because it \
                        can't be checked.";
            let refusal = Refusal::new(Code::NotFound, reasons::OPERATION_UNKNOWN, text);
            return self.finish(exchange, None, Err(refusal));
        }

        if let Err(ambiguous) = self.check_readings(exchange, &operation) {
            return self.finish(exchange, None, Err(ambiguous.refusal()));
        }
        if !self.is_shadow {
            remove_lookalikes(exchange, &operation);
        }

        self.check_head(exchange, operation)
    }

    fn declare(&self) -> Declaration {
        // A declared header is forwarded even if its name has an underscore. Shadow mode must not
        // change what targets get, so it declares none.
        let reads = if self.is_shadow {
            Vec::new()
        } else {
            let names = self.contract.header_names().into_iter();
            names.filter_map(|name| name.parse().ok()).collect()
        };
        Declaration {
            reads,
            reads_content: true,
            parses_request_body: true,
            field_names: FieldNames::AnySpelling,
            ..Declaration::complete()
        }
    }

    fn find_mismatch(&self, method: &Method, path: &str) -> Option<Mismatch> {
        match self.contract.find(method.as_str(), path) {
            Some(operation) if !operation.is_left_out() => {
                operation.refuses_path().then_some(Mismatch::PathParameter)
            }
            _ => Some(Mismatch::UnknownOperation),
        }
    }
}

/// Removes the headers, trailers and cookies that a target can confuse with parameters of the
/// operation. They are not refused, because browsers also send the cookies of other applications.
fn remove_lookalikes(exchange: &mut Exchange<'_>, operation: &Operation) {
    let headers: Vec<HeaderName> = operation
        .header_names()
        .filter_map(|name| name.parse().ok())
        .collect();
    credential_source::remove_header_lookalikes(exchange, &headers);
    let cookies: Vec<&str> = operation.cookie_names().collect();
    credential_source::remove_cookie_lookalikes(exchange.headers, &cookies);
}

/// Returns the headers to check. The document describes the request that clients send, so the
/// client's values count, even if the gateway has removed or replaced them. A header that only the
/// gateway sets counts too.
fn headers_as_sent<'e>(exchange: &'e Exchange<'_>, operation: &Operation) -> Cow<'e, HeaderMap> {
    let mut headers = Cow::Borrowed(&*exchange.headers);
    let Some(received) = exchange.received else {
        return headers;
    };

    let cookies: Vec<&str> = operation.cookie_names().collect();
    let cookie_header = (!cookies.is_empty()).then_some("cookie");
    let names = operation.header_names().chain(cookie_header);
    for name in names.filter_map(|name| name.parse::<HeaderName>().ok()) {
        let sent = received.headers.get_all(&name);
        if sent.iter().next().is_some() && sent != headers.get_all(&name) {
            headers::replace(
                headers.to_mut(),
                sent.iter().map(|value| (name.clone(), value.clone())),
            );
            // Restoring `Cookie` also brings back the lookalikes.
            credential_source::remove_cookie_lookalikes(headers.to_mut(), &cookies);
        }
    }
    headers
}

impl Validate {
    /// Checks that no target can read the request as another operation. A method override must
    /// not lead to an unknown operation either.
    fn check_readings(
        &self,
        exchange: &Exchange<'_>,
        operation: &Operation,
    ) -> Result<(), Ambiguous> {
        let sent_method = exchange.method.as_str();
        let query = exchange.query.as_deref();
        // Each round tries one of the ways in which targets may interpret the method and the path.
        let mut reading = Reading::default();
        loop {
            let method = reading.method(sent_method, query, exchange.headers);
            let path = reading.path(exchange.path, &[]);
            if method != sent_method || path != exchange.path {
                let is_ambiguous = match self.contract.find(&method, &path) {
                    Some(alternative) => !alternative.is_same(operation),
                    None => method != sent_method,
                };
                if is_ambiguous {
                    return Err(reading.ambiguous());
                }
            }
            if !reading.advance()? {
                return Ok(());
            }
        }
    }

    /// Checks the path, the query and the headers, and then continues with the body.
    fn check_head(
        &self,
        exchange: &mut Exchange<'_>,
        operation: Operation,
    ) -> Result<Verdict, Refusal> {
        // Check the query as the client has sent it, before other policies changed it.
        let query = match exchange.received {
            Some(received) => received.query.as_deref(),
            None => exchange.query.as_deref(),
        };
        let headers = headers_as_sent(exchange, &operation);
        let check = |budget: &Budget<'_>| {
            reject_if_violated(&operation.check_head(query, &headers, budget))
        };
        if let Some(outcome) = budget::try_here(exchange.memory, check) {
            return self.after_head(exchange, operation, outcome);
        }

        let operation_copy = operation.clone();
        let query = query.map(str::to_owned);
        let headers = headers.into_owned();
        let checking = budget::run_on_helper(exchange.memory.clone(), move |budget| {
            reject_if_violated(&operation_copy.check_head(query.as_deref(), &headers, budget))
        });

        // Clone the policy, because the config may change during the check.
        let policy = self.clone();
        Ok(Verdict::wait(async move {
            let outcome = checking.await;
            move |exchange: &mut Exchange<'_>| policy.after_head(exchange, operation, outcome)
        }))
    }

    /// Continues after the check of the path, the query and the headers.
    fn after_head(
        &self,
        exchange: &mut Exchange<'_>,
        operation: Operation,
        outcome: Outcome,
    ) -> Result<Verdict, Refusal> {
        let outcome = outcome.unwrap_or_else(overloaded);
        // A missing body is always checked, because the operation may require one.
        let skips_body = exchange.body.is_some()
            && !operation.reads_body(media_type::from_headers(exchange.headers));
        if outcome.is_err() || skips_body {
            return self.finish(exchange, Some(operation), outcome);
        }
        self.check_body(exchange, operation)
    }

    fn check_body(
        &self,
        exchange: &mut Exchange<'_>,
        operation: Operation,
    ) -> Result<Verdict, Refusal> {
        let body = match exchange.body_content(self.bytes_max) {
            Content::Unread => {
                let policy = self.clone();
                return Ok(Verdict::read_body(self.bytes_max, move |exchange| {
                    policy.check_body(exchange, operation)
                }));
            }
            Content::TooLarge(_) => {
                let refusal = Refusal::body_too_large(self.bytes_max as u64);
                return self.finish(exchange, Some(operation), Err(refusal));
            }
            Content::Whole(body) => body,
        };

        let is_unambiguous = has_unambiguous_format(&operation, exchange.headers, &body);
        let encoding = BodyEncoding::from_headers(exchange.headers);
        let content_type = media_type::from_headers(exchange.headers).map(str::to_owned);
        let bytes_max = self.bytes_max;
        let operation_copy = operation.clone();
        let is_long = encoding.is_long(body.len());
        let check = move |budget: &Budget<'_>| {
            let body = decode(&encoding, &body, bytes_max, budget)
                .map_err(|error| undecodable(error, bytes_max))?;
            // A violation comes first, because it names the allowed types.
            reject_if_violated(&operation_copy.check_body(content_type.as_deref(), &body, budget))?;
            if !is_unambiguous {
                return Err(Refusal::not_json());
            }
            Ok(())
        };

        if !is_long && let Some(outcome) = budget::try_here(exchange.memory, &check) {
            let outcome = outcome.unwrap_or_else(overloaded);
            return self.finish(exchange, Some(operation), outcome);
        }

        let policy = self.clone();
        let checking = budget::run_on_helper(exchange.memory.clone(), check);
        Ok(Verdict::wait(async move {
            let outcome = checking.await.unwrap_or_else(overloaded);
            move |exchange: &mut Exchange<'_>| policy.finish(exchange, Some(operation), outcome)
        }))
    }

    /// Turns the result of a check into the verdict. If the request passes, also registers the
    /// check of its response.
    fn finish(
        &self,
        exchange: &mut Exchange<'_>,
        operation: Option<Operation>,
        outcome: Result<(), Refusal>,
    ) -> Result<Verdict, Refusal> {
        let is_passing = outcome.is_ok() || self.is_shadow;
        if self.checks_responses
            && is_passing
            && let Some(operation) = operation
        {
            let hook = CheckResponse::new(self, operation, exchange.method);
            exchange.hooks.on_response(hook);
        }
        outcome.map(|()| Verdict::Pass)
    }
}

/// The result of a check. The outer error means that the check could not be completed.
type Outcome = Result<Result<(), Refusal>, Overloaded>;

fn overloaded(_: Overloaded) -> Result<(), Refusal> {
    Err(Refusal::no_memory("to check the request"))
}

fn reject_if_violated(violations: &[contract::Violation]) -> Result<(), Refusal> {
    if violations.is_empty() {
        Ok(())
    } else {
        Err(refusal(violations))
    }
}

/// True if all targets read the body in the format in which it is checked.
fn has_unambiguous_format(operation: &Operation, headers: &HeaderMap, body: &[u8]) -> bool {
    if body.is_empty() {
        return true;
    }
    if operation.is_always_json() {
        reading::is_json_only(headers, body)
    } else {
        reading::has_one_format(headers, body)
    }
}

/// Decompresses a body, and charges the additional bytes to the budget.
fn decode(
    encoding: &BodyEncoding,
    body: &Bytes,
    bytes_max: usize,
    budget: &Budget<'_>,
) -> Result<Bytes, DecodeError> {
    let decoded = encoding.decode(body.clone(), bytes_max)?;
    let growth = decoded.len().saturating_sub(body.len());
    if !budget.reserve(growth) {
        return Err(DecodeError::TooLarge);
    }
    Ok(decoded)
}

fn unknown_operation() -> Refusal {
    let text = "The description of this API has no such path, or not with this method.";
    Refusal::new(Code::NotFound, reasons::OPERATION_UNKNOWN, text)
}

/// The refusal of a request that violates the API description. It lists locations, but no values.
fn refusal(violations: &[contract::Violation]) -> Refusal {
    let errors = violations
        .iter()
        .map(|violation| json!({"location": violation.location, "expected": violation.expected}));
    let detail = violations
        .first()
        .map(|first| format!("{first}."))
        .unwrap_or_default();
    let mut refusal = Refusal::new(Code::Invalid, reasons::CONTRACT_BROKEN, detail);
    let form = refusal.form.get_or_insert_default();
    form.members.insert("errors".to_owned(), errors.collect());
    refusal.with_status(StatusCode::BAD_REQUEST)
}

#[cfg(test)]
mod tests;
