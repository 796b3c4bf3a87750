//! Evaluates expressions, and writes their results as JSON without building them in memory.

use super::Run;
use crate::{
    Failure, Value,
    code::{Code, LoopKind},
    json::RawText,
};

impl Run<'_, '_> {
    /// Appends the value of a part of an expression as JSON.
    pub(crate) fn write(&mut self, code: &Code, json: &mut Vec<u8>) -> Result<(), Failure> {
        match code {
            Code::Object(members, at)
                if members
                    .iter()
                    .all(|(key, ..)| matches!(key, Code::Constant(_))) =>
            {
                self.cost.spend(1)?;
                json.push(b'{');
                for (key, code, is_optional) in members {
                    let start = json.len();
                    if json.last() != Some(&b'{') {
                        json.push(b',');
                    }
                    if let Code::Constant(key) = key {
                        let size = key.raw_text().map_or(0, RawText::size);
                        // With its quotes, a colon and a comma.
                        self.cost.spend_memory(size + 4)?;
                        key.write_name(json);
                    }
                    json.push(b':');
                    if !is_optional {
                        self.write(code, json)?;
                    } else if let Some(value) = self.element(code, true, *at)? {
                        self.write_value(&value, json)?;
                    } else {
                        json.truncate(start);
                    }
                }
                json.push(b'}');
            }
            Code::Loop(repeat) if repeat.purpose == LoopKind::Map => {
                self.cost.spend(1)?;
                json.push(b'[');
                let mut is_first = true;
                let result = self.for_each(repeat, &mut |run, _| {
                    if !std::mem::take(&mut is_first) {
                        json.push(b',');
                    }
                    run.write(&repeat.result, json).map(|()| None)
                });
                result.map_err(|failure| failure.at(repeat.at))?;
                json.push(b']');
            }
            _ => {
                let value = self.value(code)?;
                self.write_value(&value, json)?;
            }
        }
        Ok(())
    }

    fn write_value(&mut self, value: &Value, json: &mut Vec<u8>) -> Result<(), Failure> {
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
