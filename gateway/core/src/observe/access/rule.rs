//! Conditions for log lines: which requests appear in the access log, a sink or a tap.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering::Relaxed},
    },
    time::Duration,
};

use base::hex;
use expression::{COST_ON_WORKER, Diagnostic, Domain, Facts, Name, Program, Scope, Value};
use model::route::AccessLog;

use super::{
    LogField,
    line::{Field, Item, Line, millis},
};
use crate::support::violations::Violations;

/// Results are cached for status codes below this number.
const STATUS_END: usize = 600;

// The states of a cached result.
const NOT_MET: u8 = 0;
const MET: u8 = 1;
const UNKNOWN: u8 = 2;

/// Which requests of a route appear in the access log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogRule {
    /// The setting of the node decides.
    OfNode,
    /// Requests are logged, unless a condition of the route excludes them.
    On,
    /// No request is logged.
    Off,
}

impl From<Option<&AccessLog>> for LogRule {
    fn from(spec: Option<&AccessLog>) -> Self {
        match spec {
            None => Self::OfNode,
            Some(AccessLog::Switch(false)) => Self::Off,
            Some(AccessLog::Switch(true) | AccessLog::When(_)) => Self::On,
        }
    }
}

/// An expression that filters log lines.
#[derive(Debug)]
pub struct Condition {
    program: Program,
    cost_max: u64,
    policy_fields: Box<[LogField]>,
    /// The cached result for each status ([`MET`], [`NOT_MET`] or [`UNKNOWN`]) if the expression
    /// reads only the status. Otherwise empty.
    by_status: Box<[AtomicU8]>,
}

impl Condition {
    /// Compiles an expression. A run may cost `cost_max`, as for [`Program::run`]. The expression
    /// can read `policy_fields` and the fields of the proxy.
    pub(crate) fn new(
        text: &str,
        policy_fields: &[LogField],
        cost_max: u64,
    ) -> Result<Self, Vec<Diagnostic>> {
        let mut scope = Scope::new();
        for field in Field::ALL {
            let domain = match field {
                Field::Timestamp | Field::Steps => continue,
                Field::Client => Domain::Address,
                Field::Method => Domain::Method,
                Field::Host => Domain::Host,
                Field::Path => Domain::Path,
                Field::Status => Domain::Status,
                Field::HedgeWon => Domain::Boolean,
                Field::Route | Field::Upstream => Domain::Name,
                Field::BytesIn
                | Field::BytesOut
                | Field::DurationMs
                | Field::TargetMs
                | Field::Retries
                | Field::Hedges
                | Field::Cost
                | Field::Revision => Domain::Number,
                Field::Reason
                | Field::Code
                | Field::Detail
                | Field::Policy
                | Field::Consumer
                | Field::Auth
                | Field::Target
                | Field::RequestId
                | Field::TraceId => Domain::Text,
            };
            scope = scope.value_in(field.name(), domain);
        }
        for field in policy_fields {
            let domain = match field {
                LogField::Text(_) => Domain::Text,
                LogField::Number(_) => Domain::Number,
            };
            scope = scope.value_in(field.name(), domain);
        }
        let program = Program::compile(text, &scope)?;

        let reads_only_status = program
            .names()
            .iter()
            .all(|name| name.as_str() == Field::Status.name());
        let statuses = if reads_only_status { STATUS_END } else { 0 };
        let by_status = (0..statuses).map(|_| AtomicU8::new(UNKNOWN)).collect();
        Ok(Self {
            program,
            cost_max,
            policy_fields: policy_fields.into(),
            by_status,
        })
    }

    /// Compiles the expression at this path of the config.
    pub fn compile(
        text: &str,
        policy_fields: &[LogField],
        path: &str,
        violations: &mut Violations,
    ) -> Option<Self> {
        let result = Self::new(text, policy_fields, COST_ON_WORKER);
        violations.report(path, result, |condition| condition.program.warnings())
    }

    /// True if a line meets the condition. An evaluation error counts as false.
    pub(crate) fn matches(&self, line: &Line<'_>) -> bool {
        let status = usize::from(line.outcome.status.as_u16());
        let Some(cached) = self.by_status.get(status) else {
            return self.evaluate(line);
        };
        match cached.load(Relaxed) {
            UNKNOWN => {
                let is_met = self.evaluate(line);
                cached.store(if is_met { MET } else { NOT_MET }, Relaxed);
                is_met
            }
            result => result == MET,
        }
    }

    fn evaluate(&self, line: &Line<'_>) -> bool {
        let facts = LineFacts {
            line,
            policy_fields: &self.policy_fields,
        };
        self.program
            .run_condition(&facts, self.cost_max)
            .unwrap_or(false)
    }
}

/// Compiles the condition that a route has for its lines.
pub fn condition(
    spec: Option<&AccessLog>,
    policy_fields: &[LogField],
    path: &str,
    violations: &mut Violations,
) -> Option<Arc<Condition>> {
    let Some(AccessLog::When(text)) = spec else {
        return None;
    };
    Condition::compile(text, policy_fields, path, violations).map(Arc::new)
}

/// The variables of a log line, for conditions. Missing fields are `''`, 0 or false.
struct LineFacts<'a, 'e> {
    line: &'a Line<'e>,
    policy_fields: &'a [LogField],
}

impl LineFacts<'_, '_> {
    fn proxy_field(&self, field: Field) -> Option<Value> {
        match (self.line.get(field), field) {
            (Some(item), _) => to_value(item),
            (None, Field::TargetMs) => to_value(Item::Millis(Duration::ZERO)),
            (None, Field::Hedges | Field::Cost) => to_value(Item::Number(0)),
            (None, Field::HedgeWon) => Some(false.into()),
            (None, _) => Some("".into()),
        }
    }

    fn policy_field(&self, name: &str) -> Option<Value> {
        let field = *self
            .policy_fields
            .iter()
            .find(|field| field.name() == name)?;
        let default = match field {
            LogField::Text(_) => Item::Text(""),
            LogField::Number(_) => Item::Number(0),
        };
        let item = self.line.details.policy_fields.get(field);
        to_value(item.unwrap_or(default))
    }
}

impl Facts for LineFacts<'_, '_> {
    fn value(&self, name: &Name) -> Option<Value> {
        match Field::from_name(name.as_str()) {
            Some(field) => self.proxy_field(field),
            None => self.policy_field(name.as_str()),
        }
    }
}

/// Converts the value of a field, or returns `None` if expressions can't represent it.
fn to_value(item: Item<'_>) -> Option<Value> {
    Some(match item {
        Item::Text(text) => text.into(),
        Item::Number(number) => i64::try_from(number).ok()?.into(),
        Item::Millis(duration) => millis(duration).into(),
        Item::True => true.into(),
        Item::Address(ip) => ip.to_string().into(),
        Item::Trace(id) => hex::encode(id).into(),
        Item::Time(_) | Item::Steps(_) => return None,
    })
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;
    use crate::observe::{Outcome, record::ExchangeRecord};

    fn matches(condition: &Condition, status: u16, bytes_in: u64) -> bool {
        let status = StatusCode::from_u16(status).unwrap();
        let outcome = Outcome {
            status,
            reason: None,
            bytes_in,
            bytes_out: 0,
            duration: Default::default(),
            cost: None,
        };
        condition.matches(&Line::at_epoch(&ExchangeRecord::example(), &outcome))
    }

    #[test]
    fn results_are_remembered_only_if_they_depend_on_nothing_but_the_status() {
        let errors = Condition::new("status >= 500", &[], 100).unwrap();
        let uploads = Condition::new("status >= 500 && bytes_in > 0", &[], 100).unwrap();
        for (status, bytes_in) in [(200, 0), (502, 0), (502, 1), (200, 1), (999, 1), (502, 0)] {
            assert_eq!(matches(&errors, status, bytes_in), status >= 500);
            assert_eq!(
                matches(&uploads, status, bytes_in),
                status >= 500 && bytes_in > 0
            );
        }
    }

    #[test]
    fn missing_fields_are_empty() {
        let text = "code == '' && trace_id == '' && cache == '' && waf == 0 && target_ms == 0 && \
                    !hedge_won && cost == 0 && revision == 7";
        let fields = [LogField::Text("cache"), LogField::Number("waf")];
        assert!(matches(
            &Condition::new(text, &fields, 100).unwrap(),
            200,
            0
        ));
    }
}
