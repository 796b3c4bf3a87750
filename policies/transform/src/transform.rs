//! Policy `transform`: changes JSON bodies, headers, queries and statuses with expressions.
//!
//! The `request` and `response` sections each compile to a [`Mapping`]. This module runs the
//! mapping of requests, and [`TransformResponse`] runs the mapping of responses.

mod body_type;
mod error;
mod format;
mod hook;
mod mapping;
mod metrics;
pub(super) mod soap;
mod spec;

use std::{borrow::Cow, sync::Arc};

use expression::COST_ON_HELPER;
use http::{HeaderValue, Method, StatusCode, header};
use model::{Code, Config, Name, policy::Reference};
use policy::{
    BodyMembers, BuildContext, BuildResult, Content, DIAGNOSTIC, Declaration, Error, Exchange,
    Policy, PolicyType, Reason, Refusal, Review, Stage, StartContext, Upload, Verdict, Violations,
    facts::{self, MessageFacts, RequestCopy},
    helper,
    message::new_body::{ChangeVersion, correct_request},
    stats::PolicyStats,
};

pub(crate) use self::spec::{MappingSpec, Removals, RequestSpec, Spec};
use self::{
    error::MappingError,
    format::Format,
    hook::TransformResponse,
    mapping::{Applicability, Changes, InputBody, Mapping},
    soap::SoapRequest,
};

/// The `Accept` header for targets whose responses are converted to another format.
const ACCEPT_CONVERTIBLE: HeaderValue =
    HeaderValue::from_static("application/json, application/xml;q=0.9, */*;q=0.8");

#[derive(Debug, Clone)]
pub(crate) struct Transform {
    name: Name,
    request: Option<Arc<Mapping>>,
    response: Option<Arc<Mapping>>,
    versions: Versions,
    /// Set if requests become SOAP envelopes.
    soap: Option<Arc<SoapRequest>>,
    is_shadow: bool,
    removes_members: bool,
    members: [BodyMembers; 2],
    stats: Arc<PolicyStats>,
}

/// The versions that mark the ETags of changed responses. Each output format has its own, because
/// different representations need different ETags.
#[derive(Debug, Clone)]
struct Versions {
    unconverted: ChangeVersion,
    json: ChangeVersion,
    xml: ChangeVersion,
    form: ChangeVersion,
}

impl Versions {
    /// Derives the versions from the policy's settings, so that they change with the settings.
    fn new(settings: &[u8]) -> Self {
        let version = |format: &str| ChangeVersion::new(&[settings, format.as_bytes()].concat());
        Self {
            unconverted: version(""),
            json: version("json"),
            xml: version("xml"),
            form: version("form"),
        }
    }

    /// Returns the version of responses that are converted to this format.
    fn for_format(&self, output_format: Option<Format>) -> ChangeVersion {
        match output_format {
            None => self.unconverted,
            Some(Format::Json) => self.json,
            Some(Format::Xml | Format::Soap) => self.xml,
            Some(Format::Form) => self.form,
        }
    }
}

impl PolicyType for Transform {
    const NAME: &'static str = "transform";
    const EXAMPLE: &'static str = "{response: {edit: {remove: [internal_id]}}}";
    const STAGE: Stage = Stage::Transform;
    const IS_FOR_TEAMS: bool = true;
    const IS_FOR_STEPS: bool = true;
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        compile(spec, None, context)
    }

    fn is_weakened(old: &Spec, new: &Spec, _: [&Config; 2]) -> bool {
        !old.removals().are_kept_by(&new.removals())
    }

    fn restricted_groups(spec: &Spec) -> Vec<String> {
        spec.removals().restricted_groups()
    }

    fn review(spec: &Spec, review: &mut Review) {
        if let Some(request) = &spec.request {
            request.review(review);
        }
        if let Some(response) = &spec.response {
            response.review(review);
        }
    }

    fn references(spec: &Spec) -> Vec<Reference> {
        spec.request
            .iter()
            .flat_map(RequestSpec::references)
            .collect()
    }

    fn start(node: &mut StartContext<'_>) -> Result<(), Error> {
        Ok(metrics::register(node)?)
    }
}

/// Compiles a policy that transforms messages. With `soap`, requests become envelopes.
pub(super) fn compile(
    spec: Spec,
    soap: Option<SoapRequest>,
    context: BuildContext<'_>,
) -> BuildResult {
    let mut violations = Violations::default();
    if spec.request.is_none() && spec.response.is_none() {
        violations.add("", "needs request, response or both".to_owned());
    }

    let removals = spec.removals();
    let removes_members = !removals.is_empty();
    let members = removals.declare();
    let [request_hiding, response_hiding] = removals.hidings();
    let secrets = context
        .config
        .map(|config| config.secrets.clone())
        .unwrap_or_default();
    let request = spec.request.and_then(|request| {
        Mapping::compile(
            request.into(),
            &context.scope_with_secrets(facts::request_scope()),
            Some(&secrets),
            "request",
            context.stats,
            &mut violations,
        )
    });
    let response = spec.response.and_then(|response| {
        let scope = facts::request_scope().clone().response();
        Mapping::compile(
            response,
            &scope,
            None,
            "response",
            context.stats,
            &mut violations,
        )
    });
    violations.into_result()?;

    Ok(Arc::new(Transform {
        name: context.name.clone(),
        request: request.map(|mapping| Arc::new(mapping.with_hiding(request_hiding))),
        response: response.map(|mapping| Arc::new(mapping.with_hiding(response_hiding))),
        versions: Versions::new(&context.fields_json()),
        soap: soap.map(Arc::new),
        is_shadow: context.is_shadow,
        removes_members,
        members,
        stats: context.stats.clone(),
    }))
}

impl Policy for Transform {
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let Some(mapping) = &self.request else {
            self.prepare_response(exchange);
            return Ok(Verdict::Pass);
        };
        match mapping.decide(&MessageFacts::head(exchange.view())) {
            Applicability::MayApply => {}
            Applicability::Skipped => {
                self.prepare_response(exchange);
                return Ok(Verdict::Pass);
            }
            Applicability::Failed => return self.finish(exchange, Ok(mapping.removals())),
        }

        let format = mapping.formats.readable_format(exchange.headers);
        if exchange.body.is_some() && mapping.refuses(format) {
            return self.finish(exchange, Err(MappingError::UnsupportedType));
        }

        let body = if mapping.reads_body && format.is_some() {
            match exchange.body_content(mapping.bytes_max) {
                Content::Unread => return Ok(Verdict::ReadBody(mapping.bytes_max)),
                Content::Whole(body) if body.is_empty() => None,
                Content::Whole(body) => Some(body),
                Content::TooLarge(_) if mapping.passes_larger => None,
                Content::TooLarge(_) => {
                    return self.finish(exchange, Err(MappingError::TooLarge(mapping.bytes_max)));
                }
            }
        } else {
            None
        };
        let output_format = mapping.formats.choose(exchange.headers);
        let input = InputBody::new(exchange.headers, format, output_format, body);

        // Try a small body on this thread first. If that is too much work, start again on a helper
        // thread.
        if !input.is_long() {
            let facts = MessageFacts::head(exchange.view());
            let outcome = helper::try_here(COST_ON_HELPER, |cost_max| {
                mapping.run(&input, facts, cost_max)
            });
            if let Some(outcome) = outcome {
                return self.finish(exchange, outcome);
            }
        }
        Ok(self.run_on_helper(exchange, mapping.clone(), input))
    }

    fn declare(&self) -> Declaration {
        let mappings = self.request.iter().chain(&self.response);
        let [request_members, response_members] = self.members.clone();
        let mut declaration = Declaration {
            variables: mappings
                .clone()
                .flat_map(|mapping| mapping.variables.clone())
                .collect(),
            dependence: mappings
                .map(|mapping| mapping.dependence)
                .max()
                .unwrap_or_default(),
            removes_members: self.removes_members,
            request_members,
            response_members,
            ..Declaration::complete()
        };
        if let Some(request) = &self.request {
            declaration.written_request_headers = request.written_headers().cloned().collect();
            declaration.removed_request_headers = request.removed_headers().to_vec();
            declaration.changed_parameters = request.query.parameters().cloned().collect();
            declaration.written_parameters = request.query.written().cloned().collect();
            declaration.added_parameters = request.query.added().cloned().collect();
            declaration.changes_request_body = request.changes_body();
            declaration.parses_request_body = request.reads_body;
            // In shadow mode, a body that can't be changed passes too.
            declaration.replaces_request_body = request.changes_all_bodies() && !self.is_shadow;
            declaration.reads_content = true;
            declaration.field_names = request.field_names;
            declaration.request_members.tested_variables = request.tested_variables();
        }
        if let Some(action) = self.soap.as_deref().and_then(SoapRequest::action_header) {
            declaration.written_request_headers.push(action.clone());
            declaration.removed_request_headers.push(action);
        }
        if let Some(response) = &self.response {
            declaration.response_headers = response.written_headers().cloned().collect();
            declaration.removed_response_headers = response.removed_headers().to_vec();
            declaration.changes_response_body = response.changes_body();
            declaration.reveals_response_body = response.head_needs_body;
            declaration.changes_status = response.changes_status();
            declaration.skips_error_responses = !response.has_condition();
            declaration.response_members.tested_variables = response.tested_variables();
        }
        declaration
    }
}

impl Transform {
    /// Maps the request on a helper thread, and then finishes it.
    fn run_on_helper(
        &self,
        exchange: &Exchange<'_>,
        mapping: Arc<Mapping>,
        input: InputBody,
    ) -> Verdict {
        let request = RequestCopy::new(&exchange.view(), mapping.facts);
        let memory = exchange.memory.clone();
        let running = helper::run_for(move |waiter| {
            mapping.run_on_helper(&input, MessageFacts::head(request.view()), memory, waiter)
        });

        // Clone the policy, because the config may change while the helper runs.
        let policy = self.clone();
        Verdict::wait(async move {
            let outcome = running.await.unwrap_or(Err(MappingError::TooMuchWork));
            move |exchange: &mut Exchange<'_>| policy.finish(exchange, outcome)
        })
    }

    /// Changes the request, or refuses it because its body can't be mapped.
    fn finish(
        &self,
        exchange: &mut Exchange<'_>,
        outcome: Result<Changes, MappingError>,
    ) -> Result<Verdict, Refusal> {
        let error = match outcome {
            Ok(changes) => return self.apply(exchange, changes),
            Err(error) => error,
        };
        tracing::debug!(
            target: DIAGNOSTIC,
            policy = %self.name,
            %error,
            "a request can't be transformed"
        );
        if self.is_shadow
            && let Some(mapping) = &self.request
        {
            // In shadow mode, the request passes despite the refusal. Headers and parameters must
            // still be removed, and the response must still be changed.
            self.apply(exchange, mapping.removals())?;
        }
        Err(refusal(error))
    }

    /// Applies the changes to the request, and registers the response hook.
    fn apply(&self, exchange: &mut Exchange<'_>, changes: Changes) -> Result<Verdict, Refusal> {
        // This comes first, so that the response's expressions see the unchanged request.
        self.prepare_response(exchange);

        let Changes {
            body,
            format,
            headers,
            query,
            ..
        } = changes;
        if let Some(body) = body {
            self.replace_body(exchange, body, format)?;
        }

        if let Some(mapping) = &self.request {
            mapping.record_secrets(&mut exchange.hooks.secrets);
        }
        exchange.remove_headers(&headers.removed);
        headers.apply(exchange.headers);
        if let Some(changed) = query.apply(exchange.query.as_deref()) {
            exchange.query = changed.map(Cow::Owned);
        }
        Ok(Verdict::Pass)
    }

    /// Replaces the request body. With `format`, the `Content-Type` changes too.
    fn replace_body(
        &self,
        exchange: &mut Exchange<'_>,
        body: Vec<u8>,
        format: Option<Format>,
    ) -> Result<(), Refusal> {
        correct_request(exchange.headers, body.len());
        if let Some(format) = format {
            exchange
                .headers
                .insert(header::CONTENT_TYPE, format.content_type());
        }
        if format == Some(Format::Soap)
            && let Some(soap) = &self.soap
        {
            soap.prepare(exchange);
        }

        match exchange.body {
            Some(upload) => upload
                .replace(body.into())
                .map_err(|_| refusal(MappingError::NoMemory))?,
            None => *exchange.body = Some(Upload::from_bytes(body.into())),
        }
        Ok(())
    }

    /// Registers the response hook, and adapts the request so that the response can be mapped.
    fn prepare_response(&self, exchange: &mut Exchange<'_>) {
        let Some(mapping) = &self.response else {
            return;
        };
        let request = RequestCopy::new(&exchange.view(), mapping.facts);
        let output_format = mapping.formats.choose(exchange.headers);
        let version = mapping
            .reads_body
            .then_some(self.versions.for_format(output_format));

        if let Some(version) = version {
            version.prepare_request(exchange.headers);
        }
        if output_format.is_some() {
            // The client gets another format than the target sends.
            exchange.headers.insert(header::ACCEPT, ACCEPT_CONVERTIBLE);
        }
        if *exchange.method == Method::HEAD && (mapping.head_needs_body || self.soap.is_some()) {
            // HEAD must get the status and the headers of GET (RFC 9110, section 9.3.2). The server
            // omits the body.
            exchange.new_method.get_or_insert(Method::GET);
        }

        let method = exchange
            .new_method
            .as_ref()
            .unwrap_or(exchange.method)
            .clone();
        let hook = TransformResponse::new(self, mapping, request, method, version, output_format);
        exchange.hooks.on_response(hook);
    }
}

/// The refusal of a request whose body can't be mapped.
fn refusal(error: MappingError) -> Refusal {
    let invalid =
        |text: &str| Refusal::new(Code::Invalid, Reason::TransformFailed, text.to_owned());
    match error {
        MappingError::TooLarge(bytes_max) => Refusal::body_too_large(bytes_max as u64),
        MappingError::Ambiguous(ambiguous) => ambiguous.refusal(),
        MappingError::NoMemory => Refusal::no_memory("to transform the request"),
        MappingError::UnsupportedType => Refusal {
            reason: Reason::TransformFailed,
            ..Refusal::not_json()
        },
        MappingError::Incomplete => invalid("The body is incomplete."),
        MappingError::Encoding => invalid(
            "The body can't be decoded: its Content-Encoding or charset is wrong or not supported.",
        ),
        MappingError::Json(error) => invalid(&format!("The body is not valid JSON: {error}.")),
        MappingError::Xml(error) => invalid(&format!("The body is not valid XML: {error}.")),
        MappingError::SoapFault(_) => invalid("The body is a fault."),
        MappingError::Form(_) => {
            invalid("The body can't become a form: it has lists or objects within others.")
        }
        MappingError::Expression(_) => {
            invalid("The request lacks a value that is needed, or has a wrong one.")
        }
        MappingError::TooMuchWork | MappingError::LargeResult => {
            let text = "This body needs more time or memory than `max` of the policy allows. Send \
                        a smaller one.";
            invalid(text).with_status(StatusCode::PAYLOAD_TOO_LARGE)
        }
    }
}

#[cfg(test)]
mod tests;
