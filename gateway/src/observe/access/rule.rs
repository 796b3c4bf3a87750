//! Which requests of a route appear in the access log.

use std::sync::Arc;

use expression::{COST_ON_WORKER, Facts, Name, Program, Scope, Value};
use model::route::AccessLog;

use super::line::Line;
use crate::base::violations::Violations;

/// Which requests of a route appear in the access log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogRule {
    /// The setting of the node decides.
    OfNode,
    On,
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

/// The fields of a line that a condition can use, in the order of the scope.
const FIELDS: [&str; 18] = [
    "client",
    "method",
    "host",
    "path",
    "status",
    "reason",
    "policy",
    "bytes_in",
    "bytes_out",
    "duration_ms",
    "route",
    "consumer",
    "auth",
    "upstream",
    "target",
    "target_ms",
    "retries",
    "request_id",
];

/// Compiles the condition that a route has for its lines.
pub(crate) fn condition(
    spec: Option<&AccessLog>,
    path: &str,
    violations: &mut Violations,
) -> Option<Arc<Program>> {
    let Some(AccessLog::When(text)) = spec else { return None };
    compile_condition(text, path, violations)
}

/// Compiles a condition for log lines.
pub(crate) fn compile_condition(text: &str, path: &str, violations: &mut Violations) -> Option<Arc<Program>> {
    let scope = FIELDS.iter().fold(Scope::new(), |scope, field| scope.value(field));
    match Program::compile(text, &scope) {
        Ok(program) => Some(Arc::new(program)),
        Err(problems) => {
            violations.add_problems(path, &problems);
            None
        }
    }
}

/// True if a line fulfils the condition. A condition that fails counts as false.
pub(super) fn takes(condition: &Program, line: &Line<'_>) -> bool {
    condition.run_condition(line, COST_ON_WORKER).unwrap_or(false)
}

/// Fields that a line lacks are `''` or 0.
impl Facts for Line<'_> {
    fn value(&self, name: &Name) -> Option<Value> {
        let text = |text: Option<&str>| Some(text.unwrap_or_default().into());
        let number = |number: u64| i64::try_from(number).ok().map(Value::from);
        match name.as_str() {
            "client" => Some(self.client.to_string().into()),
            "method" => text(self.method),
            "host" => text(self.host.as_deref()),
            "path" => text(self.path),
            "status" => number(self.status.into()),
            "reason" => text(self.reason),
            "policy" => text(self.policy),
            "bytes_in" => number(self.bytes_in),
            "bytes_out" => number(self.bytes_out),
            "duration_ms" => Some(self.duration_ms.into()),
            "route" => text(self.route),
            "consumer" => text(self.consumer),
            "auth" => text(self.auth),
            "upstream" => text(self.upstream),
            "target" => text(self.target),
            "target_ms" => Some(self.target_ms.unwrap_or_default().into()),
            "retries" => number(self.retries.into()),
            "request_id" => text(Some(self.request_id)),
            _ => None,
        }
    }
}
