//! Runs an expression that decides about a request in every [`Reading`] of the request.
//!
//! A reading is one way in which a target may interpret a request: in `?role=user&role=admin`, some
//! servers see the first value, and others the last. A decision holds only if all readings agree.

use std::net::IpAddr;

use expression::{COST_ON_WORKER, EvalError, Facts, Name, Program, Template, Value};
use gateway_core::message::{
    path,
    reading::{Ambiguous, Reading},
};
use smallvec::SmallVec;

use super::{Fact, MessageFacts, RequestView, fact};
use crate::{BodyUse, Exchange};

/// Up to this many readings each get the full cost limit. More readings share the same total.
const FULL_COST_READINGS: u64 = 8;
/// An expression that uses the body gets one more unit of cost for this many bytes of it, which is
/// enough to copy and hash them.
const BODY_BYTES_PER_UNIT: usize = 16;
/// Larger bodies don't raise the cost limit further, because the expression runs on the worker.
const BODY_BYTES_PAID_MAX: usize = 1 << 20;

/// The result of an expression, or an error if it differs between readings.
pub(crate) type UnambiguousResult<T> = Result<Result<T, EvalError>, Ambiguous>;

/// An expression with the request that it decides about.
pub struct Decision<'r> {
    program: &'r Program,
    request: RequestView<'r>,
    method: &'r str,
    /// True if only the path's fully normalised spelling is used.
    uses_decoded_path: bool,
    /// True if regexes also search the path in another case, and without its last slash.
    decides_access: bool,
    reading: Reading,
}

impl<'r> Decision<'r> {
    /// Prepares a decision about this request.
    pub fn new(program: &'r Program, request: RequestView<'r>) -> Self {
        let method = request.method.as_str();
        Self {
            program,
            request,
            method,
            uses_decoded_path: false,
            decides_access: false,
            reading: Reading::default(),
        }
    }

    /// Evaluates a condition. `facts` has the values that are not part of the request's head.
    ///
    /// # Errors
    /// The result differs between the readings of the request. The inner error is a failure of the
    /// expression itself.
    pub fn condition(&mut self, facts: &dyn Facts, cost_max: u64) -> UnambiguousResult<bool> {
        self.run_in_all_readings(facts, cost_max, |program, facts, cost_max| {
            program.run_condition(facts, cost_max)
        })
    }

    /// Runs the expression in each reading, and returns the result if all readings agree.
    fn run_in_all_readings<T: PartialEq>(
        &mut self,
        facts: &dyn Facts,
        cost_max: u64,
        run: impl Fn(&Program, &dyn Facts, u64) -> Result<T, EvalError>,
    ) -> UnambiguousResult<T> {
        let first = run(self.program, &self.reading_facts(facts), cost_max);
        reject_ambiguous_body(&first)?;
        if has_failed_with(&first, expression::Reason::Cost) {
            // Further readings would only spend more on an expression that is already too
            // expensive.
            return Ok(first);
        }

        while self.reading.advance()? {
            let cost_share = share_cost(cost_max, &self.reading);
            let result = run(self.program, &self.reading_facts(facts), cost_share);
            reject_ambiguous_body(&result)?;
            // Two failures agree, whatever their reasons.
            if result.as_ref().ok() != first.as_ref().ok() {
                return Err(self.reading.ambiguous());
            }
        }
        Ok(first)
    }

    /// Returns the facts in the current reading.
    fn reading_facts<'d>(&'d self, facts: &'d dyn Facts) -> ReadingFacts<'d, 'r> {
        ReadingFacts {
            decision: self,
            facts,
        }
    }

    /// Returns the string literals that look like path fragments, such as `'/admin'`, `':drop'` and
    /// `'.php'`. For a regular expression, only the literal prefix after `^` counts.
    fn path_literals(&self) -> SmallVec<&str, 8> {
        // Splitting at quotes also yields the code between the literals. The filter drops most of
        // it.
        self.program
            .text()
            .split(['\'', '"'])
            .map(literal_prefix)
            .filter(|text| text.contains('/') || text.starts_with([':', '.']))
            .collect()
    }
}

/// Returns the cost limit for each reading after the first.
fn share_cost(cost_max: u64, reading: &Reading) -> u64 {
    cost_max / (reading.count() as u64).div_ceil(FULL_COST_READINGS)
}

/// Returns the literal beginning of a regular expression with `^`, and any other text unchanged.
fn literal_prefix(text: &str) -> &str {
    let Some(regex) = text.strip_prefix('^') else {
        return text;
    };
    let is_special = |letter: char| r"\.[(|*+?{$".contains(letter);
    regex.split(is_special).next().unwrap_or(regex)
}

fn has_failed_with<T>(result: &Result<T, EvalError>, reason: expression::Reason) -> bool {
    matches!(result, Err(error) if error.reason() == reason)
}

/// Fails if a run has used an ambiguous member of the body.
fn reject_ambiguous_body<T>(result: &Result<T, EvalError>) -> Result<(), Ambiguous> {
    if has_failed_with(result, expression::Reason::Ambiguous) {
        return Err(Ambiguous::in_body(
            "a member of the body is there twice, or in another case",
        ));
    }
    Ok(())
}

impl Exchange<'_> {
    /// Evaluates a condition for the request, as if it had this method and no override. If it
    /// uses the body, call [`load_body`](Self::load_body) first.
    ///
    /// # Errors
    /// See [`Decision::condition`].
    pub fn condition(&self, program: &Program, method: &str) -> UnambiguousResult<bool> {
        self.decide(Decision {
            method,
            ..Decision::new(program, self.view())
        })
    }

    /// Like [`Self::condition`], for a rule that admits or refuses requests. Its regexes also read
    /// the other spellings of the path. `address` is the value of `request.address`.
    ///
    /// # Errors
    /// See [`Decision::condition`].
    pub fn access_condition(
        &self,
        address: Option<IpAddr>,
        program: &Program,
        method: &str,
    ) -> UnambiguousResult<bool> {
        let request = RequestView {
            address,
            ..self.view()
        };
        self.decide(Decision {
            method,
            decides_access: true,
            ..Decision::new(program, request)
        })
    }

    fn decide(&self, mut decision: Decision<'_>) -> UnambiguousResult<bool> {
        decision.reading = Reading::new(self.body.is_some()).with_one_method();
        let cost_max = self.cost_max(decision.program);
        let facts = ExchangeFacts {
            head: MessageFacts::head(decision.request),
            exchange: self,
        };
        let outcome = decision.condition(&facts, cost_max);
        self.withhold_trailers(&mut decision.reading);
        outcome
    }

    /// Evaluates an expression that determines how the request is counted, and converts its value.
    /// All spellings of a path are treated as the same path. Returns `None` if the expression or
    /// the conversion fails.
    ///
    /// # Errors
    /// The value differs between the readings of the request, or the body is ambiguous or too
    /// expensive to evaluate.
    pub fn measure<T: PartialEq>(
        &self,
        program: &Program,
        convert: impl Fn(Value) -> Option<T>,
    ) -> Result<Option<T>, Ambiguous> {
        let reading = Reading::new(self.body.is_some());
        let mut decision = Decision {
            uses_decoded_path: true,
            reading,
            ..Decision::new(program, self.view())
        };
        let facts = ExchangeFacts::new(self);
        let outcome = decision.run_in_all_readings(
            &facts,
            self.cost_max(program),
            |program, facts, cost_max| match program.run(facts, cost_max) {
                // Such a failure refuses the request. Any other failure only means that there is no
                // value.
                Err(error) if is_caused_by_body(&error, program) => Err(error),
                result => Ok(result.ok().and_then(&convert)),
            },
        );
        self.withhold_trailers(&mut decision.reading);
        outcome?.map_err(|_| Ambiguous::in_body("the body has too many parts to be counted"))
    }

    /// Renders a text by which another service decides about the request. The method and the path
    /// stay unchanged in `request`, because the service is asked about each of their readings.
    ///
    /// # Errors
    /// The text differs between the readings of a parameter, cookie, header or path variable. The
    /// inner error is a failure of an expression.
    pub fn render_for_decision(
        &self,
        template: &Template,
        request: RequestView<'_>,
    ) -> UnambiguousResult<String> {
        let mut facts = EntryFacts {
            head: MessageFacts::head(request),
            reading: Reading::new(self.body.is_some()),
        };
        let first = template.render(&facts, COST_ON_WORKER);
        if has_failed_with(&first, expression::Reason::Cost) {
            return Ok(first);
        }

        while facts.reading.advance()? {
            let text = template.render(&facts, share_cost(COST_ON_WORKER, &facts.reading));
            if text.as_ref().ok() != first.as_ref().ok() {
                return Err(facts.reading.ambiguous());
            }
        }
        self.withhold_trailers(&mut facts.reading);
        Ok(first)
    }

    /// Returns the cost limit, which grows with the body if the expression uses the body.
    fn cost_max(&self, program: &Program) -> u64 {
        let size = self.body.as_ref().map_or(0, |body| body.beginning().len());
        if size == 0 || BodyUse::of(program.names()) == BodyUse::None {
            return COST_ON_WORKER;
        }
        COST_ON_WORKER + (size.min(BODY_BYTES_PAID_MAX) / BODY_BYTES_PER_UNIT) as u64
    }

    /// Withholds trailers from the target if a header with the same name was read.
    fn withhold_trailers(&self, reading: &mut Reading) {
        if let Some(body) = &*self.body {
            body.withhold_trailers(&reading.take_headers());
        }
    }
}

/// True for a failure that a client can cause at will with its body, to escape a limit.
fn is_caused_by_body(error: &EvalError, program: &Program) -> bool {
    let is_forcible = matches!(
        error.reason(),
        expression::Reason::Ambiguous | expression::Reason::Cost
    );
    is_forcible && BodyUse::of(program.names()) != BodyUse::None
}

/// The head of a request, and its body if that is loaded.
struct ExchangeFacts<'e, 'a> {
    head: MessageFacts<'e>,
    exchange: &'e Exchange<'a>,
}

impl<'e, 'a> ExchangeFacts<'e, 'a> {
    fn new(exchange: &'e Exchange<'a>) -> Self {
        Self {
            head: MessageFacts::head(exchange.view()),
            exchange,
        }
    }
}

impl Facts for ExchangeFacts<'_, '_> {
    fn value(&self, name: &Name) -> Option<Value> {
        match BodyUse::of([name]) {
            BodyUse::None => self.head.value(name),
            BodyUse::Raw => self.exchange.raw_body().map(Value::from),
            BodyUse::Json => self.exchange.json_body(),
        }
    }

    fn entry(&self, name: &Name, key: &str) -> Result<Option<Value>, EvalError> {
        self.head.entry(name, key)
    }

    fn search_size(&self, name: &Name) -> usize {
        self.head.search_size(name)
    }
}

/// The head of a request, with one reading of its parameters, cookies, headers and path variables.
struct EntryFacts<'r> {
    head: MessageFacts<'r>,
    reading: Reading,
}

impl Facts for EntryFacts<'_> {
    fn value(&self, name: &Name) -> Option<Value> {
        self.head.value(name)
    }

    fn entry(&self, name: &Name, key: &str) -> Result<Option<Value>, EvalError> {
        match fact(name) {
            // A request has only one `Host`, and a reading would strip its port.
            Some(Fact::Headers) if key.eq_ignore_ascii_case("host") => self.head.entry(name, key),
            Some(fact) => self.head.request.entry_in(&self.reading, fact, key),
            None => Ok(None),
        }
    }

    fn search_size(&self, name: &Name) -> usize {
        self.head.search_size(name)
    }
}

/// The facts in one reading of the request.
struct ReadingFacts<'d, 'r> {
    decision: &'d Decision<'r>,
    facts: &'d dyn Facts,
}

impl Facts for ReadingFacts<'_, '_> {
    fn value(&self, name: &Name) -> Option<Value> {
        let Decision {
            request,
            method,
            uses_decoded_path,
            reading,
            ..
        } = self.decision;
        let text = match fact(name) {
            Some(Fact::Method) => reading.method(method, request.query, request.headers),
            Some(Fact::Path) if *uses_decoded_path => path::fully_decoded(request.path),
            Some(Fact::Path) => reading.path(request.path, &self.decision.path_literals()),
            _ => return self.facts.value(name),
        };
        Some(text.into())
    }

    fn entry(&self, name: &Name, key: &str) -> Result<Option<Value>, EvalError> {
        match fact(name) {
            Some(fact @ (Fact::Query | Fact::Headers | Fact::Params | Fact::Cookies)) => self
                .decision
                .request
                .entry_in(&self.decision.reading, fact, key),
            _ => self.facts.entry(name, key),
        }
    }

    fn search_size(&self, name: &Name) -> usize {
        self.facts.search_size(name)
    }

    fn is_path_loose(&self) -> bool {
        self.decision.decides_access && self.decision.reading.is_path_loose()
    }

    fn is_cancelled(&self) -> bool {
        self.facts.is_cancelled()
    }

    fn reserve(&self, bytes: usize) -> bool {
        self.facts.reserve(bytes)
    }
}
