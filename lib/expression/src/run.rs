//! Evaluates compiled expressions.
//!
//! This is a tree-walking interpreter. Every step charges its time (in *ticks*) and its memory to
//! the run's [`Cost`], which ends the run at its limit. *Facts* are the inputs that an expression
//! reads by name.

mod chain;
mod repeat;
mod search;
mod write;

use std::{cmp::Ordering, sync::Arc};

use smallvec::SmallVec;

use crate::{
    EvalError, Facts, Name, Value,
    compiled_expr::{CompiledExpr, ListElement, ObjectMember},
    cost::Cost,
    eval_error::Span,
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
    pub(crate) variables: SmallVec<Value, 2>,
}

/// The selector of a member or element.
#[derive(Clone, Copy)]
enum Key<'k> {
    /// A fixed name, as in `a.b`.
    Name(&'k str),
    /// The result of an expression, as in `a[b]`.
    Value(&'k Value),
}

/// A logical operator.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Logical {
    And,
    Or,
}

impl Run<'_, '_> {
    /// Evaluates a part of an expression. The recursion is as deep as the expression, which has at
    /// most [`LEVELS_MAX`](crate::LEVELS_MAX) levels.
    pub(crate) fn evaluate(&mut self, expr: &CompiledExpr) -> Result<Value, EvalError> {
        self.cost.spend(1)?;
        match expr {
            CompiledExpr::Constant(value) => Ok(value.clone()),
            CompiledExpr::Variable(index) => Ok(self.variables[*index].clone()),
            CompiledExpr::Fact(index, span) => self
                .read_fact(*index)?
                .ok_or_else(|| self.missing_error(expr, *span)),
            CompiledExpr::Entry(_, _, span) => self
                .find(expr)?
                .ok_or_else(|| self.missing_error(expr, *span)),
            CompiledExpr::Member(parent, name, span) => {
                // Fast path for the most common form in loops: a member of the loop variable.
                if let CompiledExpr::Variable(index) = **parent
                    && !self.variables[index].has_strict_members()
                {
                    let search = self.variables[index].find(RawText::plain(name.as_bytes()));
                    if let Some(member) = search.member {
                        self.cost.spend(search.ticks)?;
                        return Ok(member);
                    }
                }

                let parent = self.evaluate(parent)?;
                self.member(&parent, Key::Name(name))?
                    .ok_or_else(|| self.missing_error(expr, *span))
            }
            CompiledExpr::Index(parts, span) => {
                let (parent, key) = &**parts;
                let parent = self.evaluate(parent)?;
                let key = self.evaluate(key)?;
                self.member(&parent, Key::Value(&key))?
                    .ok_or_else(|| self.missing_error(expr, *span))
            }
            CompiledExpr::Optional(member) => Ok(Value::optional(self.find(member)?)),
            CompiledExpr::Has(member) => Ok(self.find(member)?.is_some().into()),
            CompiledExpr::Not(operand, span) => {
                Ok((!self.evaluate_boolean(operand, *span)?).into())
            }
            CompiledExpr::Negative(operand, span) => self.negate(operand, *span),
            CompiledExpr::All(parts, span) => self.short_circuit(parts, Logical::And, *span),
            CompiledExpr::Any(parts, span) => self.short_circuit(parts, Logical::Or, *span),
            CompiledExpr::Chain(first, rest, span) => self.evaluate_chain(first, rest, *span),
            CompiledExpr::Compare(relation, operands, span) => {
                let (left, right) = &**operands;
                let left = self.evaluate(left)?;
                let right = self.evaluate(right)?;
                let result = compare(*relation, &left, &right, self.cost);
                result.map(Value::from).map_err(|error| error.at(*span))
            }
            CompiledExpr::Choice(parts, span) => {
                let (condition, if_true, if_false) = &**parts;
                let is_true = self.evaluate_boolean(condition, *span)?;
                self.evaluate(if is_true { if_true } else { if_false })
            }
            CompiledExpr::List(elements, span) => self.evaluate_list(elements, *span),
            CompiledExpr::Object(members, span) => self.evaluate_object(members, *span),
            CompiledExpr::Call(function, arguments, span) => self.call(function, arguments, *span),
            CompiledExpr::Matches(search, span) => self.matches(search, *span),
            CompiledExpr::Loop(repeat) => self
                .evaluate_loop(repeat)
                .map_err(|error| error.at(repeat.span)),
            CompiledExpr::Bind(parts) => {
                let (value, result) = &**parts;
                let value = self.evaluate(value)?;
                self.bind(value, result)
            }
            CompiledExpr::BindOptional(parts, is_flat, span) => {
                let (optional, result) = &**parts;
                match self.bind_optional(optional, result, *span)? {
                    // In the flat form, the result is already an optional.
                    Some(result) if *is_flat => Ok(result),
                    result => Ok(Value::optional(result)),
                }
            }
        }
    }

    fn negate(&mut self, operand: &CompiledExpr, span: Span) -> Result<Value, EvalError> {
        let operand = self.evaluate(operand)?;
        let Some(number) = operand.read_number(self.cost)? else {
            return Err(EvalError::invalid("only numbers can be negative").at(span));
        };
        number
            .negate()
            .map(Value::from)
            .map_err(|message| EvalError::invalid(message).at(span))
    }

    fn call(
        &mut self,
        function: &Function,
        arguments: &[CompiledExpr],
        span: Span,
    ) -> Result<Value, EvalError> {
        let mut values: SmallVec<Value, 3> = SmallVec::new();
        for argument in arguments {
            values.push(self.evaluate(argument)?);
        }
        (function.run)(&values, self.cost).map_err(|error| error.at(span))
    }

    /// Evaluates an expression that may use one more variable.
    fn bind(&mut self, value: Value, expr: &CompiledExpr) -> Result<Value, EvalError> {
        let outer_variables = self.variables.len();
        self.variables.push(value);
        let result = self.evaluate(expr);
        self.variables.truncate(outer_variables);
        result
    }

    /// Evaluates `result` with the content of an optional as a variable, unless the optional is
    /// empty.
    fn bind_optional(
        &mut self,
        optional: &CompiledExpr,
        result: &CompiledExpr,
        span: Span,
    ) -> Result<Option<Value>, EvalError> {
        match self.evaluate(optional)?.0 {
            Kind::Optional(None) => Ok(None),
            Kind::Optional(Some(value)) => self.bind((*value).clone(), result).map(Some),
            _ => Err(EvalError::invalid("expected an optional value, such as body.?note").at(span)),
        }
    }

    fn evaluate_boolean(&mut self, expr: &CompiledExpr, span: Span) -> Result<bool, EvalError> {
        let value = self.evaluate(expr)?;
        value.as_bool().ok_or_else(|| {
            EvalError::invalid(format!("expected true or false, not {}", value.describe())).at(span)
        })
    }

    /// Evaluates `&&` (short-circuits on false) or `||` (on true). As in all CEL implementations, a
    /// error is ignored if another operand decides the result.
    fn short_circuit(
        &mut self,
        parts: &[CompiledExpr],
        operator: Logical,
        span: Span,
    ) -> Result<Value, EvalError> {
        // An operand with this value decides the result.
        let decisive = operator == Logical::Or;
        let mut first_error = None;
        for part in parts {
            match self.evaluate_boolean(part, span) {
                Ok(value) if value == decisive => return Ok(decisive.into()),
                Ok(_) => {}
                Err(error) if error.aborts_run() => return Err(error),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }

        match first_error {
            Some(error) => Err(error),
            None => Ok((!decisive).into()),
        }
    }

    /// Returns a member or element, or `None` if it is missing. Members of an optional value are
    /// optional too.
    fn member(&mut self, parent: &Value, key: Key<'_>) -> Result<Option<Value>, EvalError> {
        match &parent.0 {
            Kind::Optional(None) => Ok(Some(Value::optional(None))),
            Kind::Optional(Some(inner)) => Ok(Some(Value::optional(self.select(inner, key)?))),
            _ => self.select(parent, key),
        }
    }

    /// Returns the error for a missing value, with the scope name that it belongs to.
    #[cold]
    fn missing_error(&self, expr: &CompiledExpr, span: Span) -> EvalError {
        let mut root = expr;
        loop {
            root = match root {
                CompiledExpr::Member(parent, ..) | CompiledExpr::Optional(parent) => parent,
                CompiledExpr::Index(parts, _) => &parts.0,
                CompiledExpr::Fact(index, _) | CompiledExpr::Entry(index, ..) => {
                    let name = std::slice::from_ref(&self.names[*index]);
                    return EvalError::missing().at(span).with_names(name);
                }
                _ => return EvalError::missing().at(span),
            };
        }
    }

    /// Like [`Self::member`], for a parent that is not an optional.
    fn select(&mut self, parent: &Value, key: Key<'_>) -> Result<Option<Value>, EvalError> {
        let key = match key {
            Key::Name(name) => {
                let name = RawText::plain(name.as_bytes());
                parent.check_member(name, self.cost)?;
                let search = parent.find(name);
                self.cost.spend(search.ticks)?;
                return Ok(search.member);
            }
            Key::Value(key) => key,
        };
        let Some(mut elements) = parent.list() else {
            return parent.entry(key, self.cost);
        };

        let index = key.read_number(self.cost)?.and_then(Number::to_int);
        let Some(index) = index.and_then(|index| usize::try_from(index).ok()) else {
            return Ok(None);
        };
        if let Kind::List(elements) = &parent.0 {
            return Ok(elements.get(index).cloned());
        }

        // A list in a JSON document has no random access.
        let element = elements.nth(index);
        let skipped_elements = if element.is_some() {
            index
        } else {
            parent.list().map_or(0, |elements| elements.size())
        };

        // Each skipped element can cause a cache miss.
        self.cost.spend(skipped_elements as u64)?;
        Ok(element)
    }

    fn read_fact(&mut self, index: usize) -> Result<Option<Value>, EvalError> {
        let value = self.facts.value(&self.names[index]);
        self.charge_new_value(value)
    }

    /// Charges the memory of a newly allocated value, such as the request path. A value that
    /// nothing else refers to was allocated for this run.
    fn charge_new_value(&mut self, value: Option<Value>) -> Result<Option<Value>, EvalError> {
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
    fn find(&mut self, expr: &CompiledExpr) -> Result<Option<Value>, EvalError> {
        self.cost.spend(1)?;
        match expr {
            CompiledExpr::Fact(index, _) => self.read_fact(*index),
            CompiledExpr::Entry(index, key, span) => {
                let key = self.evaluate(key)?;
                let Some(key) = key.read_text(self.cost)? else {
                    return Err(EvalError::invalid("names must be strings").at(*span));
                };

                let name = &self.names[*index];
                self.cost
                    .spend_reading(self.facts.search_size(name) + key.len())?;
                let entry = self
                    .facts
                    .entry(name, &key)
                    .map_err(|error| error.at(*span))?;
                self.charge_new_value(entry)
            }
            CompiledExpr::Member(parent, name, _) => {
                let parent = self.find(parent)?;
                self.find_in(parent, Key::Name(name))
            }
            CompiledExpr::Index(parts, _) => {
                let (parent, key) = &**parts;
                let parent = self.find(parent)?;
                let key = self.evaluate(key)?;
                self.find_in(parent, Key::Value(&key))
            }
            CompiledExpr::Optional(member) => self.find(member),
            _ => self.evaluate(expr).map(Some),
        }
    }

    /// Selects from a parent that may be missing or an optional. Returns `None` if the parent or
    /// its member is absent.
    fn find_in(&mut self, parent: Option<Value>, key: Key<'_>) -> Result<Option<Value>, EvalError> {
        match parent {
            None | Some(Value(Kind::Optional(None))) => Ok(None),
            Some(Value(Kind::Optional(Some(parent)))) => self.select(&parent, key),
            Some(parent) => self.select(&parent, key),
        }
    }

    fn evaluate_list(&mut self, elements: &[ListElement], span: Span) -> Result<Value, EvalError> {
        self.cost.spend_memory(size_of_val(elements))?;
        let mut values = Vec::with_capacity(elements.len());
        for element in elements {
            if let Some(value) = self.evaluate_element(&element.value, element.is_optional, span)? {
                values.push(value);
            }
        }
        Ok(values.into())
    }

    /// Evaluates an element or member. Returns `None` if it is optional and has no value.
    fn evaluate_element(
        &mut self,
        expr: &CompiledExpr,
        is_optional: bool,
        span: Span,
    ) -> Result<Option<Value>, EvalError> {
        let value = self.evaluate(expr)?;
        if !is_optional {
            return Ok(Some(value));
        }
        match value.0 {
            Kind::Optional(inner) => Ok(inner.map(|value| (*value).clone())),
            _ => {
                Err(EvalError::invalid("`?` needs an optional value, such as body.?note").at(span))
            }
        }
    }

    fn evaluate_object(
        &mut self,
        members: &[ObjectMember],
        span: Span,
    ) -> Result<Value, EvalError> {
        // Each member has a key and a value.
        self.cost
            .spend_memory(members.len() * 2 * size_of::<Value>())?;

        let mut values: Vec<(Value, Value)> = Vec::with_capacity(members.len());
        let mut computed_keys: SmallVec<Value, 2> = SmallVec::new();
        for member in members {
            let key = self.evaluate(&member.key)?;
            if !key.is_key(self.cost)? {
                return Err(EvalError::invalid("the name of a member must be a string").at(span));
            }

            // The compiler has already compared the constant keys with each other.
            if !matches!(member.key, CompiledExpr::Constant(_)) {
                let constant_keys = members.iter().filter_map(|other| match &other.key {
                    CompiledExpr::Constant(key) => Some(key),
                    _ => None,
                });
                for other_key in constant_keys.chain(computed_keys.iter()) {
                    self.cost.spend(1)?;
                    if is_same_key(other_key, &key, self.cost)? {
                        return Err(EvalError::invalid("a member occurs twice").at(span));
                    }
                }
                computed_keys.push(key.clone());
            }

            if let Some(value) = self.evaluate_element(&member.value, member.is_optional, span)? {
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
) -> Result<bool, EvalError> {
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
            Err(EvalError::invalid(message))
        }
    }
}

/// Returns true if a list contains a value, or an object has a member with this name.
fn contains(collection: &Value, wanted: &Value, cost: &mut Cost<'_>) -> Result<bool, EvalError> {
    if collection.is_object() {
        return Ok(collection.entry(wanted, cost)?.is_some());
    }
    let Some(elements) = collection.list() else {
        let hint = if collection.raw_text().is_some() {
            "; write text.contains(part)"
        } else {
            ""
        };
        let message = format!(
            "`in` needs a list or an object, not {}{hint}",
            collection.describe()
        );
        return Err(EvalError::invalid(message));
    };

    for element in elements {
        cost.spend(2)?;
        if element.equals(wanted, cost)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// True if two keys are equal, or have the same name in JSON, as `1` and `'1'` do.
fn is_same_key(left: &Value, right: &Value, cost: &mut Cost<'_>) -> Result<bool, EvalError> {
    let to_name = |key: &Value| Value::from(key.to_text().unwrap_or_default());
    match (left.raw_text(), right.raw_text()) {
        (Some(_), None) => left.equals(&to_name(right), cost),
        (None, Some(_)) => right.equals(&to_name(left), cost),
        _ => left.equals(right, cost),
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::evaluate;

    #[test]
    fn keys_with_the_same_name_in_json_occur_twice() {
        for text in [
            "{size(request.method): 1, '3': 2}",
            "{true: 1, string(request.method == 'GET'): 2}",
        ] {
            assert!(evaluate(text).contains("occurs twice"), "{text}");
        }
    }

    #[test]
    fn a_computed_key_that_occurs_twice_fails_in_any_order() {
        let computed = "request.method: 1";
        for other in ["'GET': 2", "'G' + 'ET': 2", "?'GET': body.?missing"] {
            for (first, last) in [(computed, other), (other, computed)] {
                let result = evaluate(&format!("{{{first}, 'a': 3, {last}}}"));
                assert!(result.contains("occurs twice"), "{first}, {last}: {result}");
            }
        }
    }
}
