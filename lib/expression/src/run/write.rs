//! Evaluates expressions, and writes their results as JSON without building them in memory.

use super::Run;
use crate::{
    EvalError, Value,
    compiled_expr::{CompiledExpr, Loop, LoopKind, ObjectMember},
    eval_error::Span,
    json::RawText,
};

impl Run<'_, '_> {
    /// Appends the value of a part of an expression as JSON.
    pub(crate) fn write(
        &mut self,
        expr: &CompiledExpr,
        json: &mut Vec<u8>,
    ) -> Result<(), EvalError> {
        match expr {
            CompiledExpr::Object(members, span) if has_constant_keys(members) => {
                self.write_object(members, *span, json)
            }
            CompiledExpr::Loop(repeat) if repeat.kind == LoopKind::Map => {
                self.write_map(repeat, json)
            }
            _ => {
                let value = self.evaluate(expr)?;
                self.write_value(&value, json)
            }
        }
    }

    /// Appends an object whose keys are constants, so they need no check for duplicates.
    fn write_object(
        &mut self,
        members: &[ObjectMember],
        span: Span,
        json: &mut Vec<u8>,
    ) -> Result<(), EvalError> {
        self.cost.spend(1)?;

        json.push(b'{');
        for member in members {
            let start = json.len();
            let is_first = json.last() == Some(&b'{');
            if !is_first {
                json.push(b',');
            }
            if let CompiledExpr::Constant(key) = &member.key {
                let size = key.raw_text().map_or(0, RawText::size);
                // With its quotes, a colon and a comma.
                self.cost.spend_memory(size + 4)?;
                key.write_name(json);
            }
            json.push(b':');

            if !member.is_optional {
                self.write(&member.value, json)?;
            } else if let Some(value) =
                self.evaluate_element(&member.value, member.is_optional, span)?
            {
                self.write_value(&value, json)?;
            } else {
                // An empty optional: take back the comma and the name.
                json.truncate(start);
            }
        }
        json.push(b'}');
        Ok(())
    }

    /// Appends the results of a `map` loop as a list.
    fn write_map(&mut self, repeat: &Loop, json: &mut Vec<u8>) -> Result<(), EvalError> {
        self.cost.spend(1)?;

        json.push(b'[');
        let mut is_first = true;
        let result = self.iterate(repeat, &mut |run, _| {
            if !is_first {
                json.push(b',');
            }
            is_first = false;
            run.write(&repeat.result, json)?;
            Ok(None)
        });
        result.map_err(|error| error.at(repeat.span))?;
        json.push(b']');
        Ok(())
    }

    fn write_value(&mut self, value: &Value, json: &mut Vec<u8>) -> Result<(), EvalError> {
        if let Some(view) = value.view() {
            let raw = view.raw();
            self.cost.spend_memory(raw.len())?;
            json.extend_from_slice(raw);
            return Ok(());
        }

        let size = value.measure(self.cost)?;
        self.cost.spend_memory(size)?;
        value.write_json(json);
        Ok(())
    }
}

fn has_constant_keys(members: &[ObjectMember]) -> bool {
    members
        .iter()
        .all(|member| matches!(member.key, CompiledExpr::Constant(_)))
}
