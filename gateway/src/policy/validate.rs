//! Policy `validate`: refuses messages that the description of an API does not allow.

mod response;

use std::sync::Arc;

use contract::{Contract, Operation, Options, VIOLATIONS_MAX};
use http::{HeaderMap, StatusCode, header};
use model::{Code, Name};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use self::response::CheckResponse;
use super::{Context, Policy, figures::Figures};
use crate::{
    base::{helper, packed, violations::Violations},
    client::upload::Content,
    message::{
        decoding::{BodyEncoding, DecodeError},
        reason::Reason,
        refusal::{Form, Refusal},
    },
    policy::exchange::{Exchange, Verdict},
};

/// The `type` of the policy in a config.
pub(crate) const KIND: &str = "validate";

/// The largest `max`.
const BYTES_MAX: u64 = 16 << 20;

/// Refuses messages that the description of an API does not allow.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Spec {
    /// The description, which `gwctl schema set` has stored: an OpenAPI document, or a JSON Schema for all
    /// bodies.
    schema: Name,
    /// The path before the paths of the description, such as `/v1`. By default, its `servers` name it.
    base: Option<String>,
    /// Only count the messages that would be refused.
    #[serde(default)]
    shadow: bool,
    /// Also check the responses of targets. A wrong one becomes 502.
    #[serde(default)]
    responses: bool,
    /// The largest body, at most 16MiB. Requests with a larger one are refused.
    #[serde(default = "max_default", with = "model::size::Text")]
    max: u64,
}

fn max_default() -> u64 {
    1 << 20
}

#[derive(Debug, Clone)]
struct Validate {
    name: Name,
    contract: Arc<Contract>,
    is_shadow: bool,
    checks_responses: bool,
    bytes_max: usize,
    figures: Arc<Figures>,
}

pub(super) fn build(name: &Name, policy: &model::Policy, context: Context<'_>) -> super::BuildResult {
    let spec: Spec = super::parse_spec(name, policy)?;
    let mut violations = Violations::default();
    if spec.max > BYTES_MAX {
        let message = "may be at most 16MiB: the whole body is kept in memory";
        violations.add(format!("policies.{name}.max"), message.to_owned());
    }
    let options = Options { base: spec.base, has_responses: spec.responses };
    let contract = compile(&spec.schema, &options, context).unwrap_or_else(|problems| {
        for problem in problems {
            violations.add(format!("policies.{name}.schema"), problem);
        }
        None
    });
    let Some(contract) = contract.filter(|_| violations.len() == 0) else {
        return Err(violations.into_vec());
    };
    Ok(Arc::new(Validate {
        name: name.clone(),
        contract: Arc::new(contract),
        is_shadow: spec.shadow,
        checks_responses: spec.responses,
        bytes_max: usize::try_from(spec.max).unwrap_or(usize::MAX),
        figures: context.figures.cloned().unwrap_or_default(),
    }))
}

/// Compiles the description with this name. Returns `None` if there is none, which is reported elsewhere.
fn compile(schema: &Name, options: &Options, context: Context<'_>) -> Result<Option<Contract>, Vec<String>> {
    let Some(set) = context.config.and_then(|config| config.schemas.get(schema)) else { return Ok(None) };
    let files = packed::unpack(&set.spec).map_err(|problem| vec![format!("{schema} {problem}")])?;
    let [document] = files.values().collect::<Vec<_>>()[..] else {
        let count = files.len();
        return Err(vec![format!("{schema} has {count} files: store one OpenAPI document or JSON Schema")]);
    };
    Contract::compile(document.as_bytes(), options).map(Some).map_err(|mut problems| {
        problems.truncate(VIOLATIONS_MAX);
        problems.iter().map(|problem| format!("{schema}: {problem}")).collect()
    })
}

impl Policy for Validate {
    fn name(&self) -> &Name {
        &self.name
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let Some(operation) = self.contract.find(exchange.method.as_str(), exchange.path) else {
            return self.finish(exchange, None, Err(unknown_operation()));
        };
        let violations = operation.check_head(exchange.query.as_deref(), exchange.headers);
        if !violations.is_empty() {
            return self.finish(exchange, Some(operation), Err(refusal(&violations)));
        }
        if exchange.body.is_some() && !operation.reads_body(content_type(exchange.headers)) {
            return self.finish(exchange, Some(operation), Ok(()));
        }
        let body = match exchange.body_content(self.bytes_max) {
            Content::Unread => return Ok(Verdict::ReadBody(self.bytes_max)),
            Content::TooLarge(_) => {
                let refusal = Refusal::body_too_large(self.bytes_max as u64);
                return self.finish(exchange, Some(operation), Err(refusal));
            }
            Content::Whole(body) => body,
        };
        let encoding = BodyEncoding::from_headers(exchange.headers);
        let (content_type, bytes_max) = (content_type(exchange.headers).map(str::to_owned), self.bytes_max);
        let is_long = encoding.is_long(body.len());
        let checked = operation.clone();
        let check = move || match encoding.decode(body, bytes_max) {
            Ok(body) => match &*checked.check_body(content_type.as_deref(), &body) {
                [] => Ok(()),
                violations => Err(refusal(violations)),
            },
            Err(DecodeError::Larger) => Err(Refusal::body_too_large(bytes_max as u64)),
            Err(DecodeError::Invalid) => Err(Refusal::new(
                Code::Invalid,
                Reason::ContractBroken,
                "The body can't be decoded: its Content-Encoding or charset is wrong or not supported.",
            )),
        };
        if !is_long {
            return self.finish(exchange, Some(operation), check());
        }
        // The policy lives as long as its Plan, and the computation may live longer.
        let (policy, checking) = (self.clone(), helper::run(check));
        Ok(Verdict::wait(async move {
            let outcome = checking.await.unwrap_or_else(|| {
                let text = "The gateway could not check the request. Try again later.";
                Err(Refusal::new(Code::Unavailable, Reason::Internal, text))
            });
            move |exchange: &mut Exchange<'_>| policy.finish(exchange, Some(operation), outcome)
        }))
    }

    fn figures(&self) -> Option<&Arc<Figures>> {
        Some(&self.figures)
    }
}

impl Validate {
    /// Decides about a request after its check.
    fn finish(
        &self,
        exchange: &mut Exchange<'_>,
        operation: Option<Operation>,
        outcome: Result<(), Refusal>,
    ) -> Result<Verdict, Refusal> {
        match outcome {
            Ok(()) => self.figures.admit(),
            Err(refusal) if self.is_shadow => {
                tracing::debug!(policy = %self.name, reason = %refusal.detail, "a request would be refused");
                self.figures.would_refuse();
            }
            Err(refusal) => {
                self.figures.refuse();
                return Err(refusal);
            }
        }
        if let Some(operation) = operation.filter(|_| self.checks_responses) {
            exchange.hooks.on_response(CheckResponse::new(self, operation, exchange.method));
        }
        Ok(Verdict::Pass)
    }
}

fn content_type(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::CONTENT_TYPE)?.to_str().ok()
}

fn unknown_operation() -> Refusal {
    let text = "The description of this API has no such path, or not with this method.";
    Refusal::new(Code::NotFound, Reason::OperationUnknown, text)
}

/// The refusal of a request that breaks the description. It names the places, but never the values.
fn refusal(violations: &[contract::Violation]) -> Refusal {
    let errors: Vec<_> = violations
        .iter()
        .map(|violation| json!({"place": violation.place, "expected": violation.expected}))
        .collect();
    let members = [("errors".to_owned(), errors.into())].into_iter().collect();
    let form = Form { status: Some(StatusCode::BAD_REQUEST), members, ..Form::default() };
    let detail = violations.first().map(|first| format!("{first}.")).unwrap_or_default();
    Refusal {
        detail: detail.into(),
        form: Some(Box::new(form)),
        ..Refusal::new(Code::Invalid, Reason::ContractBroken, "")
    }
}

#[cfg(test)]
mod tests;
