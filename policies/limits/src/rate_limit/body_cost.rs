//! The cost `response_body`: its config and its expressions.

use std::sync::{Arc, LazyLock, Once};

use expression::{COST_ON_WORKER, EvalError, Facts, Name, Program, Scope, Value};
use model::Code;
use policy::{
    Exchange, OneOrList, Reason, Refusal, Violations,
    facts::{self, FactSet, MessageFacts, RequestCopy},
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::usage::{Sources, Usage};

/// The maximum number of paths in `from`.
const PATHS_MAX: usize = 8;
/// The variable with the usage of the response.
const USAGE: &str = "usage";

static VALUE_SCOPE: LazyLock<Scope> = LazyLock::new(|| facts::head_scope().clone().value(USAGE));

/// A cost that the response reports in its body, such as the tokens of an LLM.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub(super) struct BodyCostSpec {
    /// An expression about the request. Its value, a whole number, is charged at admission.
    #[schemars(extend("x-text" = "expression"))]
    reserve: String,
    /// The objects with the usage in a JSON response or in each server-sent event, as
    /// `message.usage`.
    #[schemars(extend("minItems" = 1, "x-text" = "plain"))]
    from: OneOrList<String, PATHS_MAX>,
    /// An expression for the final cost. It can read `usage`, `request` and `caller`.
    #[schemars(extend("x-text" = "expression"))]
    value: String,
}

/// The compiled form of `response_body`.
#[derive(Debug)]
pub(super) struct BodyCost {
    pub(super) reserve: Program,
    pub(super) sources: Arc<Sources>,
    pub(super) value: Program,
    /// The parts of the request that `value` reads.
    facts: FactSet,
    /// The path of the cost in the config.
    path: String,
    /// Logs the first failure of `value`.
    warning: Once,
}

impl BodyCostSpec {
    /// Compiles the cost. Errors are reported below this path.
    pub(super) fn compile(self, path: &str, violations: &mut Violations) -> Option<BodyCost> {
        let reserve_path = format!("{path}.reserve");
        let reserve = violations.compile_program(&reserve_path, &self.reserve, facts::body_scope());
        let value_path = format!("{path}.value");
        let value = violations.compile_program(&value_path, &self.value, &VALUE_SCOPE);

        let mut sources = Sources::default();
        for source in &self.from.0 {
            if let Err(message) = sources.add(source) {
                violations.add(format!("{path}.from"), format!("{source:?}: {message}"));
            }
        }

        let reserve = reserve?;
        let value = value?;
        Some(BodyCost {
            reserve,
            sources: sources.into(),
            facts: FactSet::of(value.names()),
            value,
            path: path.to_owned(),
            warning: Once::new(),
        })
    }
}

impl BodyCost {
    /// Returns the amount to reserve for a request.
    ///
    /// # Errors
    /// 400 if the request is ambiguous, or if `reserve` gives no whole number of at least 0.
    pub(super) fn reservation(&self, exchange: &Exchange<'_>) -> Result<u32, Refusal> {
        let amount = exchange
            .measure(&self.reserve, |amount| u64::try_from(amount.as_int()?).ok())
            .map_err(|ambiguous| ambiguous.refusal())?;
        let Some(amount) = amount else {
            let text =
                "The cost of the request can't be estimated. Check the fields that limit its size.";
            return Err(Refusal::new(Code::Invalid, Reason::Invalid, text));
        };
        Ok(u32::try_from(amount).unwrap_or(u32::MAX))
    }

    /// Copies the parts of the request that [`of_usage`](Self::of_usage) needs.
    pub(super) fn copy_request(&self, exchange: &Exchange<'_>) -> RequestCopy {
        RequestCopy::new(&exchange.view(), self.facts)
    }

    /// Returns `value`, rounded up. `None` if it gives no number of at least 0.
    pub(super) fn of_usage(&self, usage: &Usage, request: &RequestCopy) -> Option<u32> {
        let facts = UsageFacts {
            head: MessageFacts::head(request.view()),
            usage: usage.to_value(),
        };
        let result = self.value.run(&facts, COST_ON_WORKER);
        if let Err(error) = &result
            && !usage.is_empty()
        {
            self.warning.call_once(|| {
                let field = format!("{}.value", self.path);
                let members = usage.names().join(", ");
                tracing::warn!(
                    field,
                    failure = %error,
                    members,
                    "a cost can't be calculated from the usage of a response, so the reservation \
                     stays; check the expression"
                );
            });
        }

        let cost = result.ok()?.as_double()?;
        #[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
        let rounded = cost.ceil() as u32;
        (cost >= 0.0).then_some(rounded)
    }
}

/// The values that `value` can read.
struct UsageFacts<'r> {
    head: MessageFacts<'r>,
    usage: Value,
}

impl Facts for UsageFacts<'_> {
    fn value(&self, name: &Name) -> Option<Value> {
        if name.as_str() == USAGE {
            Some(self.usage.clone())
        } else {
            self.head.value(name)
        }
    }

    fn entry(&self, name: &Name, key: &str) -> Result<Option<Value>, EvalError> {
        self.head.entry(name, key)
    }

    fn search_size(&self, name: &Name) -> usize {
        self.head.search_size(name)
    }
}
