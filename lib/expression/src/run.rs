//! Evaluates compiled expressions.

mod chain;
mod repeat;
mod write;

use std::{cmp::Ordering, sync::Arc};

use regex::Regex;
use smallvec::SmallVec;

use crate::{
    Facts, Failure, Name, Value,
    code::Code,
    cost::Cost,
    failure::Span,
    function::Function,
    json::RawText,
    syntax::Relation,
    value::{Kind, Number},
};

/// One run of an expression.
pub(crate) struct Run<'r, 'f> {
    pub(crate) facts: &'r dyn Facts,
    /// The names that the expression reads.
    pub(crate) names: &'r [Name],
    pub(crate) cost: &'r mut Cost<'f>,
    /// The variables of loops, from the outermost loop to the innermost.
    pub(crate) variables: SmallVec<[Value; 2]>,
}

/// The selector of a member or element.
#[derive(Clone, Copy)]
enum Key<'k> {
    /// A fixed name, as in `a.b`.
    Name(&'k str),
    /// The result of an expression, as in `a[b]`.
    Value(&'k Value),
}

impl Run<'_, '_> {
    /// Evaluates a part of an expression. The recursion is as deep as the expression, which has at
    /// most [`LEVELS_MAX`](crate::LEVELS_MAX) levels.
    pub(crate) fn value(&mut self, code: &Code) -> Result<Value, Failure> {
        self.cost.spend(1)?;
        match code {
            Code::Constant(value) => Ok(value.clone()),
            Code::Variable(index) => Ok(self.variables[*index].clone()),
            Code::Fact(index, at) => self.fact(*index)?.ok_or_else(|| self.missing(code, *at)),
            Code::Entry(_, _, at) => self.find(code)?.ok_or_else(|| self.missing(code, *at)),
            Code::Member(of, name, at) => {
                // Fast path for the most common form in loops: a member of the loop variable.
                if let Code::Variable(index) = **of
                    && !self.variables[index].has_strict_members()
                    && let (Some(found), ticks) =
                        self.variables[index].find(RawText::plain(name.as_bytes()))
                {
                    self.cost.spend(ticks)?;
                    return Ok(found);
                }
                let of = self.value(of)?;
                self.member(&of, Key::Name(name))?
                    .ok_or_else(|| self.missing(code, *at))
            }
            Code::Index(parts, at) => {
                let of = self.value(&parts.0)?;
                let key = self.value(&parts.1)?;
                self.member(&of, Key::Value(&key))?
                    .ok_or_else(|| self.missing(code, *at))
            }
            Code::Optional(member) => Ok(Value::optional(self.find(member)?)),
            Code::Has(member) => Ok(self.find(member)?.is_some().into()),
            Code::Not(operand, at) => Ok((!self.boolean(operand, *at)?).into()),
            Code::Negative(operand, at) => {
                let operand = self.value(operand)?;
                let number = operand
                    .read_number(self.cost)?
                    .ok_or("only numbers can be negative");
                let number = number.and_then(Number::negate);
                number
                    .map(Value::from)
                    .map_err(|message| Failure::invalid(message).at(*at))
            }
            Code::All(parts, at) => self.short_circuit(parts, false, *at),
            Code::Any(parts, at) => self.short_circuit(parts, true, *at),
            Code::Chain(first, rest, at) => self.chain(first, rest, *at),
            Code::Compare(relation, operands, at) => {
                let left = self.value(&operands.0)?;
                let right = self.value(&operands.1)?;
                let result = compare(*relation, &left, &right, self.cost);
                result.map(Value::from).map_err(|failure| failure.at(*at))
            }
            Code::Choice(parts, at) => {
                let is_yes = self.boolean(&parts.0, *at)?;
                self.value(if is_yes { &parts.1 } else { &parts.2 })
            }
            Code::List(elements, at) => self.list(elements, *at),
            Code::Object(members, at) => self.object(members, *at),
            Code::Call(function, arguments, at) => self.call(function, arguments, *at),
            Code::Matches(parts, at) => self.matches(parts, *at),
            Code::Loop(repeat) => self.repeat(repeat).map_err(|failure| failure.at(repeat.at)),
            Code::Bind(parts) => {
                let value = self.value(&parts.0)?;
                self.with(value, &parts.1)
            }
            Code::BindOptional(parts, is_flat, at) => match self.value(&parts.0)?.0 {
                Kind::Optional(None) => Ok(Value::optional(None)),
                Kind::Optional(Some(value)) => {
                    let result = self.with((*value).clone(), &parts.1)?;
                    Ok(if *is_flat {
                        result
                    } else {
                        Value::optional(Some(result))
                    })
                }
                _ => {
                    Err(Failure::invalid("expected an optional value, such as body.?note").at(*at))
                }
            },
        }
    }

    fn call(
        &mut self,
        function: &Function,
        arguments: &[Code],
        at: Span,
    ) -> Result<Value, Failure> {
        let mut values: SmallVec<[Value; 3]> = SmallVec::new();
        for argument in arguments {
            values.push(self.value(argument)?);
        }
        (function.run)(&values, self.cost).map_err(|failure| failure.at(at))
    }

    fn matches(&mut self, parts: &(Code, Regex, u64), at: Span) -> Result<Value, Failure> {
        let (text, regex, ticks_for_16_bytes) = parts;
        let value = self.value(text)?;
        let Some(text) = value.read_text(self.cost)? else {
            return Err(Failure::invalid("only texts can match a regular expression").at(at));
        };
        self.cost
            .spend((text.len() as u64).saturating_mul(*ticks_for_16_bytes) / 16)?;
        Ok(regex.is_match(&text).into())
    }

    /// Evaluates code that may use one more variable.
    fn with(&mut self, value: Value, code: &Code) -> Result<Value, Failure> {
        let before = self.variables.len();
        self.variables.push(value);
        let result = self.value(code);
        self.variables.truncate(before);
        result
    }

    fn boolean(&mut self, code: &Code, at: Span) -> Result<bool, Failure> {
        let value = self.value(code)?;
        value.as_bool().ok_or_else(|| {
            Failure::invalid(format!("expected true or false, not {}", value.describe())).at(at)
        })
    }

    /// Evaluates `&&` (short-circuits on false) or `||` (on true). As in all CEL implementations, a
    /// failure is ignored if another operand decides the result.
    fn short_circuit(
        &mut self,
        parts: &[Code],
        decisive: bool,
        at: Span,
    ) -> Result<Value, Failure> {
        let mut failure = None;
        for part in parts {
            match self.boolean(part, at) {
                Ok(value) if value == decisive => return Ok(decisive.into()),
                Ok(_) => {}
                Err(error) if error.aborts_run() => return Err(error),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok((!decisive).into()), Err)
    }

    /// Returns a member or element, or `None` if it is missing. Members of an optional value are
    /// optional too.
    fn member(&mut self, of: &Value, key: Key<'_>) -> Result<Option<Value>, Failure> {
        if let Kind::Optional(of) = &of.0 {
            let found = of.as_ref().map(|of| self.select(of, key));
            return Ok(Some(Value::optional(found.transpose()?.flatten())));
        }
        self.select(of, key)
    }

    /// Returns the failure for a missing value, with the scope name that it belongs to.
    #[cold]
    fn missing(&self, code: &Code, at: Span) -> Failure {
        let mut root = code;
        loop {
            root = match root {
                Code::Member(of, ..) | Code::Optional(of) => of,
                Code::Index(parts, _) => &parts.0,
                Code::Fact(index, _) | Code::Entry(index, ..) => {
                    let name = std::slice::from_ref(&self.names[*index]);
                    return Failure::missing().at(at).with_names(name);
                }
                _ => return Failure::missing().at(at),
            };
        }
    }

    /// Returns a member or element, or `None` if it is missing.
    fn select(&mut self, of: &Value, key: Key<'_>) -> Result<Option<Value>, Failure> {
        let key = match key {
            Key::Name(name) => {
                let name = RawText::plain(name.as_bytes());
                of.check_member(name, self.cost)?;
                let (found, ticks) = of.find(name);
                self.cost.spend(ticks)?;
                return Ok(found);
            }
            Key::Value(key) => key,
        };
        let Some(mut elements) = of.list() else {
            return of.entry(key, self.cost);
        };

        let index = key.read_number(self.cost)?.and_then(Number::to_int);
        let Some(index) = index.and_then(|index| usize::try_from(index).ok()) else {
            return Ok(None);
        };
        if let Kind::List(elements) = &of.0 {
            return Ok(elements.get(index).cloned());
        }

        let found = elements.nth(index);
        let searched = if found.is_some() {
            index
        } else {
            of.list().map_or(0, |elements| elements.size())
        };

        // Each skipped element can cause a cache miss.
        self.cost.spend(searched as u64)?;
        Ok(found)
    }

    fn fact(&mut self, index: usize) -> Result<Option<Value>, Failure> {
        let value = self.facts.value(&self.names[index]);
        self.charge_new_value(value)
    }

    /// Charges the memory of a newly allocated value, such as the request path.
    fn charge_new_value(&mut self, value: Option<Value>) -> Result<Option<Value>, Failure> {
        match value.as_ref().map(|value| &value.0) {
            Some(Kind::Long(text)) if Arc::strong_count(text) == 1 => {
                self.cost.spend_memory(text.len())?
            }
            Some(Kind::List(elements)) if Arc::strong_count(elements) == 1 => {
                self.cost
                    .spend_memory(elements.len() * size_of::<Value>())?;
            }
            _ => {}
        }
        Ok(value)
    }

    /// Returns a value, or `None` if it or any value on the way to it is missing.
    fn find(&mut self, code: &Code) -> Result<Option<Value>, Failure> {
        self.cost.spend(1)?;
        match code {
            Code::Fact(index, _) => self.fact(*index),
            Code::Entry(index, key, at) => {
                let key = self.value(key)?;
                let Some(key) = key.read_text(self.cost)? else {
                    return Err(Failure::invalid("names must be texts").at(*at));
                };
                let name = &self.names[*index];
                self.cost
                    .spend_reading(self.facts.search_size(name) + key.len())?;
                let entry = self
                    .facts
                    .entry(name, &key)
                    .map_err(|failure| failure.at(*at))?;
                self.charge_new_value(entry)
            }
            Code::Member(of, name, _) => {
                let of = self.find(of)?;
                self.find_in(of, Key::Name(name))
            }
            Code::Index(parts, _) => {
                let of = self.find(&parts.0)?;
                let key = self.value(&parts.1)?;
                self.find_in(of, Key::Value(&key))
            }
            Code::Optional(member) => self.find(member),
            _ => self.value(code).map(Some),
        }
    }

    fn find_in(&mut self, of: Option<Value>, key: Key<'_>) -> Result<Option<Value>, Failure> {
        match of {
            None | Some(Value(Kind::Optional(None))) => Ok(None),
            Some(Value(Kind::Optional(Some(of)))) => self.select(&of, key),
            Some(of) => self.select(&of, key),
        }
    }

    fn list(&mut self, elements: &[(Code, bool)], at: Span) -> Result<Value, Failure> {
        self.cost.spend_memory(size_of_val(elements))?;
        let mut values = Vec::with_capacity(elements.len());
        for (code, is_optional) in elements {
            values.extend(self.element(code, *is_optional, at)?);
        }
        Ok(values.into())
    }

    /// Evaluates an element or member. Returns `None` if it is optional and has no value.
    fn element(
        &mut self,
        code: &Code,
        is_optional: bool,
        at: Span,
    ) -> Result<Option<Value>, Failure> {
        let value = self.value(code)?;
        match (is_optional, value.0) {
            (false, kind) => Ok(Some(Value(kind))),
            (true, Kind::Optional(value)) => Ok(value.map(|value| (*value).clone())),
            (true, _) => {
                Err(Failure::invalid("`?` needs an optional value, such as body.?note").at(at))
            }
        }
    }

    fn object(&mut self, members: &[(Code, Code, bool)], at: Span) -> Result<Value, Failure> {
        self.cost
            .spend_memory(members.len() * 2 * size_of::<Value>())?;
        let mut values: Vec<(Value, Value)> = Vec::with_capacity(members.len());
        for (key, code, is_optional) in members {
            let is_fixed = matches!(key, Code::Constant(_));
            let key = self.value(key)?;
            if !key.is_key(self.cost)? {
                return Err(Failure::invalid("the name of a member must be a text").at(at));
            }

            // The compiler has already checked constant keys for duplicates.
            for (other, _) in values.iter().filter(|_| !is_fixed) {
                self.cost.spend(1)?;
                if other.equals(&key, self.cost)? {
                    return Err(Failure::invalid("a member occurs twice").at(at));
                }
            }
            if let Some(value) = self.element(code, *is_optional, at)? {
                values.push((key, value));
            }
        }
        Ok(Value::from_members(values))
    }
}

fn compare(
    relation: Relation,
    left: &Value,
    right: &Value,
    cost: &mut Cost<'_>,
) -> Result<bool, Failure> {
    let accepts: fn(Ordering) -> bool = match relation {
        Relation::Equal => return left.equals(right, cost),
        Relation::NotEqual => return left.equals(right, cost).map(|is_equal| !is_equal),
        Relation::In => return contains(right, left, cost),
        Relation::Less => Ordering::is_lt,
        Relation::LessOrEqual => Ordering::is_le,
        Relation::Greater => Ordering::is_gt,
        Relation::GreaterOrEqual => Ordering::is_ge,
    };
    match (left.sortable(cost)?, right.sortable(cost)?) {
        (Some(left), Some(right)) if left.is_comparable(&right) => {
            cost.spend_reading(left.work_to_order(&right))?;
            Ok(left.order(&right).is_some_and(accepts))
        }
        _ => {
            let message = format!(
                "{} and {} can't be compared",
                left.describe(),
                right.describe()
            );
            Err(Failure::invalid(message))
        }
    }
}

/// Returns true if a list contains a value, or an object has a member with this name.
fn contains(of: &Value, wanted: &Value, cost: &mut Cost<'_>) -> Result<bool, Failure> {
    if of.is_object() {
        return Ok(of.entry(wanted, cost)?.is_some());
    }
    let Some(elements) = of.list() else {
        let hint = if of.raw_text().is_some() {
            "; write text.contains(part)"
        } else {
            ""
        };
        let message = format!(
            "`in` needs a list or an object, not {}{hint}",
            of.describe()
        );
        return Err(Failure::invalid(message));
    };
    for element in elements {
        cost.spend(2)?;
        if element.equals(wanted, cost)? {
            return Ok(true);
        }
    }
    Ok(false)
}
