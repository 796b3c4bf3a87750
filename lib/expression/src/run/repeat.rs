//! Evaluates loops such as `map` and `exists`.

use super::Run;
use crate::{
    EvalError, Value,
    compiled_expr::{Loop, LoopKind},
    function::sort_by_keys,
    value::{Elements, Index, Members},
};

/// The cost of an error that `all` or `exists` puts aside. It takes more time than a value.
const DEFERRED_FAILURE_TICKS: u64 = 4;

/// The items of a loop: the values of its one or two variables.
enum Items<'v> {
    Elements(Elements<'v>),
    /// Elements with their index.
    Numbered(i64, Elements<'v>),
    Keys(Members<'v>),
    Members(Members<'v>),
}

impl Iterator for Items<'_> {
    type Item = (Value, Option<Value>);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Elements(elements) => elements.next().map(|element| (element, None)),
            Self::Numbered(next, elements) => {
                let index = *next;
                *next += 1;
                elements.next().map(|element| (index.into(), Some(element)))
            }
            Self::Keys(members) => members.next().map(|(key, _)| (key, None)),
            Self::Members(members) => members.next().map(|(key, value)| (key, Some(value))),
        }
    }
}

fn items(collection: &Value, has_pairs: bool) -> Result<Items<'_>, EvalError> {
    if let Some(elements) = collection.list() {
        return Ok(if has_pairs {
            Items::Numbered(0, elements)
        } else {
            Items::Elements(elements)
        });
    }
    match collection.object_members() {
        Some(members) if has_pairs => Ok(Items::Members(members)),
        Some(members) => Ok(Items::Keys(members)),
        None => Err(EvalError::invalid(format!(
            "expected a list or an object, not {}",
            collection.describe()
        ))),
    }
}

/// The results of a loop so far.
#[derive(Default)]
struct Results {
    values: Vec<Value>,
    members: Vec<(Value, Value)>,
    /// The names of the members that `transformMapEntry` has made.
    names: Index,
    /// The number of true results.
    true_count: usize,
    /// The first error in `all` or `exists`. It is ignored if an element decides the result.
    error: Option<EvalError>,
}

/// Handles one element of a loop. Returning a boolean ends the loop with that result.
type ElementHandler<'e, 'r, 'f> =
    dyn FnMut(&mut Run<'r, 'f>, Value) -> Result<Option<bool>, EvalError> + 'e;

impl<'r, 'f> Run<'r, 'f> {
    /// Calls `each` with the first variable's value for every element that passes the loop's
    /// condition. Stops as soon as `each` returns a boolean.
    pub(super) fn iterate(
        &mut self,
        repeat: &Loop,
        each: &mut ElementHandler<'_, 'r, 'f>,
    ) -> Result<Option<bool>, EvalError> {
        let collection = self.evaluate(&repeat.over)?;
        collection.check_all_members(self.cost)?;

        let outer_variables = self.variables.len();
        let needs_element = matches!(
            repeat.kind,
            LoopKind::Filter | LoopKind::SortBy | LoopKind::Values
        );
        let mut result = Ok(None);
        for (first, second) in items(&collection, repeat.has_pairs)? {
            self.variables.truncate(outer_variables);
            // The other loops ignore this argument, which saves a clone.
            let element = if needs_element {
                first.clone()
            } else {
                Value::null()
            };
            self.variables.push(first);
            self.variables.extend(second);

            let is_wanted = match &repeat.condition {
                Some(condition) => self.evaluate_boolean(condition, repeat.span),
                None => Ok(true),
            };
            result = match is_wanted {
                Ok(true) => each(self, element),
                Ok(false) => continue,
                Err(error) => Err(error),
            };
            if !matches!(result, Ok(None)) {
                break;
            }
        }

        self.variables.truncate(outer_variables);
        result
    }

    pub(super) fn evaluate_loop(&mut self, repeat: &Loop) -> Result<Value, EvalError> {
        let mut results = Results::default();
        let early_result = self.iterate(repeat, &mut |run, element| {
            run.step(repeat, element, &mut results)
        })?;
        if let Some(result) = early_result {
            return Ok(result.into());
        }
        if let Some(error) = results.error {
            return Err(error);
        }

        Ok(match repeat.kind {
            LoopKind::All => true.into(),
            LoopKind::Exists => false.into(),
            LoopKind::ExistsOne => (results.true_count == 1).into(),
            LoopKind::Filter | LoopKind::Map => results.values.into(),
            LoopKind::Values | LoopKind::Entries => Value::from_members(results.members),
            LoopKind::SortBy => sort_by_keys(&results.members, self.cost)?,
        })
    }

    /// Evaluates the result for one element. Returns a boolean if it decides the whole loop.
    fn step(
        &mut self,
        repeat: &Loop,
        element: Value,
        results: &mut Results,
    ) -> Result<Option<bool>, EvalError> {
        let expr = &repeat.result;
        match repeat.kind {
            LoopKind::All | LoopKind::Exists => {
                // `exists` ends at the first true, and `all` at the first false.
                let decisive = repeat.kind == LoopKind::Exists;
                match self.evaluate_boolean(expr, repeat.span) {
                    Ok(value) if value == decisive => return Ok(Some(decisive)),
                    Ok(_) => {}
                    Err(error) if error.aborts_run() => return Err(error),
                    Err(error) => {
                        self.cost.spend(DEFERRED_FAILURE_TICKS)?;
                        results.error.get_or_insert(error);
                    }
                }
            }
            LoopKind::ExistsOne => {
                if self.evaluate_boolean(expr, repeat.span)? {
                    results.true_count += 1;
                }
            }
            LoopKind::Filter => {
                if self.evaluate_boolean(expr, repeat.span)? {
                    self.cost.spend_memory(size_of::<Value>())?;
                    results.values.push(element);
                }
            }
            LoopKind::Map => {
                self.cost.spend_memory(size_of::<Value>())?;
                results.values.push(self.evaluate(expr)?);
            }
            LoopKind::Values | LoopKind::SortBy => {
                self.cost.spend_memory(2 * size_of::<Value>())?;
                let value = self.evaluate(expr)?;
                if repeat.kind == LoopKind::SortBy {
                    // The result is the sort key.
                    results.members.push((value, element));
                } else {
                    results.members.push((element, value));
                }
            }
            LoopKind::Entries => {
                let value = self.evaluate(expr)?;
                self.add_entries(&value, results)?;
            }
        }
        Ok(None)
    }

    /// Adds the members of one result of `transformMapEntry`.
    fn add_entries(&mut self, value: &Value, results: &mut Results) -> Result<(), EvalError> {
        let Some(members) = value.object_members() else {
            return Err(EvalError::invalid(
                "the result of `transformMapEntry` must be an object",
            ));
        };

        self.cost
            .spend_memory(members.size() * 2 * size_of::<Value>())?;
        for (key, value) in members {
            if results.names.find(&key, self.cost)?.is_some() {
                return Err(EvalError::invalid("a member occurs twice"));
            }
            results.names.add(key.clone(), self.cost)?;
            results.members.push((key, value));
        }
        Ok(())
    }
}
