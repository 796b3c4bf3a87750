//! The cost of a request: how much of a limit the request uses.

use std::sync::Arc;

use expression::Program;
use http::HeaderName;
use policy::{
    Declaration, Exchange, Refusal, Review, Violations, facts::body_scope, message::reading,
    parse_part,
};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};

use super::{
    body_cost::{BodyCost, BodyCostSpec},
    charges::CostHeader,
};

/// What a request costs: a number, or a header or an expression that provides it.
#[derive(JsonSchema)]
#[schemars(untagged, inline)]
pub(super) enum CostSpec {
    Fixed(#[schemars(range(min = 1))] u32),
    Dynamic(CostSource),
}

impl Default for CostSpec {
    fn default() -> Self {
        Self::Fixed(1)
    }
}

/// A header with the cost of a request.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[schemars(inline)]
pub(super) enum CostSource {
    /// A header of the request.
    RequestHeader(CostFrom),
    /// A header of the upstream's response.
    ResponseHeader(CostFrom),
    /// An expression about the request.
    Expression(CostComputed),
    /// The usage in the body of the upstream's response.
    ResponseBody(BodyCostSpec),
}

/// An expression for the cost of a request.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub(super) struct CostComputed {
    /// The expression. Its value must be an integer.
    #[schemars(extend("x-text" = "expression"))]
    value: String,
    /// The cost if the expression fails.
    #[serde(default = "cost_default")]
    default: u32,
    /// The highest cost. Higher values count as this one.
    max: u32,
}

/// A header with the cost of a request.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub(super) struct CostFrom {
    /// The name of the header.
    #[schemars(extend("x-text" = "plain"))]
    name: String,
    /// The cost if the header is missing or not a number.
    #[serde(default = "cost_default")]
    default: u32,
    /// The highest cost. Higher numbers in the header count as this one.
    max: u32,
}

fn cost_default() -> u32 {
    1
}

/// Reads a cost. Unlike an untagged enum, this keeps the error message of the variant.
pub(super) fn read_cost<'de, D: Deserializer<'de>>(from: D) -> Result<CostSpec, D::Error> {
    let value = serde_json::Value::deserialize(from)?;
    if value.is_number() {
        parse_part(&value).map(CostSpec::Fixed)
    } else {
        parse_part(&value).map(CostSpec::Dynamic)
    }
}

impl CostSpec {
    /// Refuses a default cost that `max` would lower.
    pub(super) fn review(&self, review: &mut Review) {
        let Self::Dynamic(source) = self else {
            return;
        };
        let (default, max) = match source {
            CostSource::RequestHeader(header) | CostSource::ResponseHeader(header) => {
                (header.default, header.max)
            }
            CostSource::Expression(computed) => (computed.default, computed.max),
            CostSource::ResponseBody(_) => return,
        };
        if default > max {
            review.refuse(
                "cost",
                format!("the default of {default} would count as {max}: raise `max`"),
            );
        }
    }

    /// Compiles the cost. Errors are reported at this path.
    pub(super) fn compile(self, path: &str, violations: &mut Violations) -> Option<Cost> {
        match self {
            Self::Fixed(cost) => Some(Cost::Fixed(cost)),
            Self::Dynamic(source) => source.compile(path, violations),
        }
    }
}

impl CostSource {
    fn compile(self, path: &str, violations: &mut Violations) -> Option<Cost> {
        let cost = match self {
            Self::RequestHeader(header) => Cost::Request(header.compile(path, violations)?),
            Self::ResponseHeader(header) => {
                Cost::Response(Arc::new(header.compile(path, violations)?))
            }
            Self::Expression(computed) => Cost::Expression(CostExpression {
                program: violations.compile_program(path, &computed.value, body_scope())?,
                default: computed.default,
                max: computed.max,
            }),
            Self::ResponseBody(body) => {
                let path = format!("{path}.response_body");
                Cost::Body(Arc::new(body.compile(&path, violations)?))
            }
        };
        Some(cost)
    }
}

impl CostFrom {
    fn compile(self, path: &str, violations: &mut Violations) -> Option<CostHeader> {
        let Ok(name) = HeaderName::from_bytes(self.name.as_bytes()) else {
            violations.add(
                path.to_owned(),
                format!("{:?} is not a header name", self.name),
            );
            return None;
        };
        Some(CostHeader {
            name,
            default: self.default,
            max: self.max,
        })
    }
}

/// The cost of a request.
#[derive(Debug)]
pub(super) enum Cost {
    Fixed(u32),
    /// A request header has the cost.
    Request(CostHeader),
    /// A response header has the cost. Its default is charged until the response arrives.
    Response(Arc<CostHeader>),
    Expression(CostExpression),
    /// The response body reports the usage.
    Body(Arc<BodyCost>),
    /// The tokens of an LLM. The module `tokens` estimates them.
    Tokens,
}

impl Cost {
    /// Returns the cost to charge when the request arrives. An ambiguous header costs the maximum.
    ///
    /// # Errors
    /// If the body is ambiguous, or if no reservation can be calculated.
    pub(super) fn of_request(&self, exchange: &Exchange<'_>) -> Result<u32, Refusal> {
        match self {
            Self::Fixed(cost) => Ok(*cost),
            Self::Request(header) => {
                let is_ambiguous =
                    reading::header(exchange.headers, header.name.as_str()).len() > 1;
                if is_ambiguous {
                    Ok(header.max)
                } else {
                    Ok(header.read(exchange.headers))
                }
            }
            Self::Expression(expression) => expression.evaluate(exchange),
            Self::Response(header) => Ok(header.default.min(header.max)),
            Self::Body(cost) => cost.reservation(exchange),
            // The caller reserves an estimate of the tokens instead.
            Self::Tokens => Ok(0),
        }
    }

    /// Declares the inputs of the cost.
    pub(super) fn declare(&self) -> Declaration {
        let mut inputs = Declaration::complete();
        match self {
            Self::Fixed(_) | Self::Response(_) | Self::Tokens => {}
            Self::Request(header) => inputs.reads = vec![header.name.clone()],
            Self::Expression(expression) => inputs.variables = expression.program.names().to_vec(),
            Self::Body(cost) => {
                inputs.variables = [cost.reserve.names(), cost.value.names()].concat()
            }
        }
        inputs
    }

    /// Returns the response header with the final cost, if the target decides it.
    pub(super) fn response_header(&self) -> Option<Arc<CostHeader>> {
        if let Self::Response(header) = self {
            Some(header.clone())
        } else {
            None
        }
    }

    /// Returns the highest possible cost, if there is one.
    pub(super) fn max(&self) -> Option<u32> {
        match self {
            Self::Fixed(cost) => Some(*cost),
            Self::Request(header) => Some(header.max),
            Self::Response(header) => Some(header.max),
            Self::Expression(expression) => Some(expression.max),
            Self::Body(_) | Self::Tokens => None,
        }
    }
}

/// A cost that an expression calculates from the request.
#[derive(Debug)]
pub(super) struct CostExpression {
    program: Program,
    /// The cost if the expression gives no integer.
    default: u32,
    max: u32,
}

impl CostExpression {
    fn evaluate(&self, exchange: &Exchange<'_>) -> Result<u32, Refusal> {
        let cost = match exchange.measure(&self.program, |cost| cost.as_int()) {
            Ok(Some(cost)) => u32::try_from(cost.max(0)).unwrap_or(u32::MAX),
            Ok(None) => self.default,
            Err(ambiguous) if ambiguous.is_in_body() => return Err(ambiguous.refusal()),
            // Targets may read the request's head in several ways, so assume the worst.
            Err(_) => self.max,
        };
        Ok(cost.min(self.max))
    }
}
