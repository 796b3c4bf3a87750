//! Evaluates chains such as `a + b - c`.

use bytes::Bytes;

use super::Run;
use crate::{
    EvalError, Value,
    compiled_expr::CompiledExpr,
    eval_error::Span,
    value::{Kind, Operation},
};

/// The accumulated result of a chain.
enum Accumulator {
    Value(Value),
    /// A string buffer, so that concatenation copies each operand only once.
    Text(String),
}

impl Run<'_, '_> {
    pub(super) fn evaluate_chain(
        &mut self,
        first: &CompiledExpr,
        rest: &[(Operation, CompiledExpr)],
        span: Span,
    ) -> Result<Value, EvalError> {
        let mut result = Accumulator::Value(self.evaluate(first)?);
        for (operation, expr) in rest {
            let right = self.evaluate(expr)?;
            result = self
                .apply_operation(result, *operation, &right)
                .map_err(|error| error.at(span))?;
        }
        Ok(match result {
            Accumulator::Value(value) => value,
            Accumulator::Text(text) => text.into(),
        })
    }

    /// Applies one operation to the result so far.
    fn apply_operation(
        &mut self,
        left: Accumulator,
        operation: Operation,
        right: &Value,
    ) -> Result<Accumulator, EvalError> {
        let left = match (left, right.read_text(self.cost)?) {
            (Accumulator::Text(mut left), Some(right)) if operation == Operation::Add => {
                self.cost.spend_memory(right.len())?;
                left.push_str(&right);
                return Ok(Accumulator::Text(left));
            }
            (Accumulator::Text(left), _) => left.into(),
            (Accumulator::Value(left), _) => left,
        };

        if let (Some(a), Some(b)) = (left.read_number(self.cost)?, right.read_number(self.cost)?) {
            return a
                .calculate(operation, b)
                .map(|result| Accumulator::Value(result.into()))
                .map_err(EvalError::invalid);
        }
        if operation == Operation::Add
            && let Some(joined) = self.concatenate(&left, right)?
        {
            return Ok(joined);
        }
        Err(operand_mismatch(&left, operation, right))
    }

    /// Concatenates two strings, lists or byte strings. Returns `None` for other operands.
    fn concatenate(
        &mut self,
        left: &Value,
        right: &Value,
    ) -> Result<Option<Accumulator>, EvalError> {
        if let (Some(a), Some(b)) = (left.read_text(self.cost)?, right.read_text(self.cost)?) {
            self.cost.spend_memory(a.len() + b.len())?;
            return Ok(Some(Accumulator::Text([&*a, &*b].concat())));
        }
        if let (Some(a), Some(b)) = (left.list(), right.list()) {
            let count = a.size() + b.size();
            self.cost.spend_memory(count * size_of::<Value>())?;
            return Ok(Some(Accumulator::Value(a.chain(b).collect())));
        }
        if let (Kind::Bytes(a), Kind::Bytes(b)) = (&left.0, &right.0) {
            self.cost.spend_memory(a.len() + b.len())?;
            let joined = Bytes::from([&a[..], &b[..]].concat());
            return Ok(Some(Accumulator::Value(joined.into())));
        }
        Ok(None)
    }
}

/// Returns the error for operands whose types don't fit the operation.
fn operand_mismatch(left: &Value, operation: Operation, right: &Value) -> EvalError {
    let verb = match operation {
        Operation::Add => "added",
        Operation::Subtract => "subtracted",
        Operation::Multiply => "multiplied",
        Operation::Divide | Operation::Remainder => "divided",
    };
    let has_text = left.raw_text().is_some() || right.raw_text().is_some();
    let hint = if has_text && operation == Operation::Add {
        "; write string(x) for a number"
    } else {
        ""
    };
    let message = format!(
        "{} and {} can't be {verb}{hint}",
        left.describe(),
        right.describe()
    );
    EvalError::invalid(message)
}
