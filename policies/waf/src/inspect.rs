//! Inspects requests and responses, and decides about them.

mod body;
mod cost;
mod grpc;
mod inspection;
mod response;
mod stream;
mod turns;

use std::sync::Arc;

use http::{StatusCode, header};
use model::{
    Code,
    api::{ReportedFinding, WafOutcome},
};
use policy::{Content, Declaration, Exchange, LogField, Policy, Reason, Refusal, Verdict};
use waf_engine::{Head, Unclear, request::Request};

use self::{
    body::BodyNeed,
    inspection::{Inspection, Obstacle, Part},
    response::InspectResponse,
    stream::StreamCopy,
    turns::Turn,
};
use crate::{
    firewall::{Engine, Waf},
    log, reasons,
};

/// The log field with the first matching rule.
pub(crate) const RULE: LogField = LogField::Number("waf");
/// The log field with the score of the request.
pub(crate) const SCORE: LogField = LogField::Number("score");

impl Policy for Waf {
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        exchange.hooks.settle_charges();
        let inspection = Inspection::new(self, copy_head(exchange));
        self.inspect(exchange, inspection, Part::Head, Self::continue_with_body)
    }

    fn declare(&self) -> Declaration {
        Declaration {
            reads_content: true,
            ..Declaration::complete()
        }
    }

    fn explain(&self, exchange: &Exchange<'_>, _: Option<Reason>) -> Option<String> {
        let mut inspection = Inspection::new(self, copy_head(exchange));
        let run = |inspection: &mut Inspection, part| {
            inspection.begin(self, part);
            while !inspection.advance(self, Turn::first()) {}
        };
        run(&mut inspection, Part::Head);

        let body = exchange
            .raw_body()
            .filter(|body| !body.is_empty() && inspection.obstacle.is_none());
        let part = match body {
            Some(body) => inspection.body_part(
                self,
                exchange.headers,
                (body, true),
                exchange.memory.clone(),
            ),
            None => Part::Rest,
        };
        run(&mut inspection, part);

        let (_, findings) = inspection.findings();
        let found = findings.iter().map(|finding| match &*finding.target {
            "" => finding.rule.to_string(),
            target => format!("{} in {target}", finding.rule),
        });
        let found: Vec<String> = found.take(10).collect();
        (!found.is_empty()).then(|| format!("rules have found something: {}", found.join(", ")))
    }
}

/// Continues after a part of a request was inspected.
type Next = fn(&Waf, &mut Exchange<'_>, Inspection) -> Result<Verdict, Refusal>;

impl Waf {
    /// Inspects a part of the request, inline or on a helper thread, and then continues with
    /// `next`.
    fn inspect(
        &self,
        exchange: &mut Exchange<'_>,
        mut inspection: Inspection,
        part: Part,
        next: Next,
    ) -> Result<Verdict, Refusal> {
        let mut part = Some(part);
        if let Some(part) = part.take_if(|part| !part.is_long(&inspection.request)) {
            let turn = Turn::first();
            inspection.begin(self, part);
            let is_complete = inspection.advance(self, turn);
            self.attacks.add_time(turn.elapsed());
            if is_complete {
                return next(self, exchange, inspection);
            }
        }

        // Cloned, because the inspection may outlive the Plan that owns the policy.
        let rest = Arc::new(self.clone());
        Ok(Verdict::wait(async move {
            let outcome = inspection.complete(rest.clone(), part).await;
            move |exchange: &mut Exchange<'_>| match outcome {
                Some((inspection, took)) => {
                    rest.attacks.add_time(took);
                    next(&rest, exchange, inspection)
                }
                None => {
                    let mut inspection = Inspection::new(&rest, Request::default());
                    inspection.obstacle = Some(Obstacle::Failed);
                    rest.finish(exchange, inspection)
                }
            }
        }))
    }

    /// Continues after the head, with the body if it can be inspected.
    fn continue_with_body(
        &self,
        exchange: &mut Exchange<'_>,
        mut inspection: Inspection,
    ) -> Result<Verdict, Refusal> {
        // Skip the body of a refused request, but still run the remaining rules on its head, so
        // that the explanation has all findings.
        let is_refused =
            !self.is_shadow && (inspection.obstacle.is_some() || inspection.is_denied(self));
        if is_refused || exchange.body.is_none() {
            return self.inspect(exchange, inspection, Part::Rest, Self::finish);
        }
        if grpc::has_grpc_type(exchange.headers) {
            grpc::check_body(self, exchange);
            return self.inspect(exchange, inspection, Part::Rest, Self::finish);
        }

        // If an exception covers a `Content-Type` that is not valid, the syntax is guessed.
        if let Err(unclear) = inspection.request.body_syntax() {
            inspection.fail(self, unclear);
            if inspection.obstacle.is_some() {
                return self.inspect(exchange, inspection, Part::Rest, Self::finish);
            }
        }
        let need = BodyNeed::new(self, &inspection.request, exchange.headers);
        self.read_body(exchange, inspection, need)
    }

    /// Waits for as much of the body as is needed, and inspects it.
    fn read_body(
        &self,
        exchange: &mut Exchange<'_>,
        mut inspection: Inspection,
        need: BodyNeed,
    ) -> Result<Verdict, Refusal> {
        let is_whole = matches!(exchange.body_content(usize::MAX), Content::Whole(_));
        let bytes = exchange
            .body
            .as_ref()
            .map(|body| body.beginning().clone())
            .unwrap_or_default();
        let Some(bytes_max) = need.limit_after(&bytes).filter(|_| !is_whole) else {
            let part = inspection.body_part(
                self,
                exchange.headers,
                (bytes, is_whole),
                exchange.memory.clone(),
            );
            return self.inspect(exchange, inspection, part, Self::finish);
        };
        if self.is_shadow && stream::is_stream(exchange.content_length(), self.bytes_max) {
            self.inspect_later(exchange, inspection, need);
            self.prepare_response(exchange);
            return Ok(Verdict::Pass);
        }

        let policy = self.clone();
        Ok(Verdict::read_body(bytes_max, move |exchange| {
            policy.read_body(exchange, inspection, need)
        }))
    }

    /// Lets the body flow, and inspects a copy of it. The decision is counted afterwards.
    fn inspect_later(
        &self,
        exchange: &mut Exchange<'_>,
        mut inspection: Inspection,
        need: BodyNeed,
    ) {
        exchange.exempt_decision();
        let (score, findings) = inspection.findings();
        add_log_fields(exchange, score, &findings);
        let policy = Arc::new(self.clone());
        let record = self.record(exchange, WafOutcome::Passed, 0);
        let headers = exchange.headers.clone();
        let memory = exchange.memory.clone();
        let reserved = memory.reserve_for(exchange.client.single(), exchange.caller.is_some());
        let copy = StreamCopy::new(need, reserved, move |bytes, is_whole| async move {
            let part = inspection.body_part(&policy, &headers, (bytes, is_whole), memory);
            let Some((inspection, took)) = inspection.complete(policy.clone(), Some(part)).await
            else {
                return policy.attacks.count_uninspected();
            };
            policy.attacks.add_time(took);

            let (score, findings) = inspection.findings();
            let record = |outcome| log::Inspection {
                outcome,
                score,
                ..record
            };
            match policy.conclude(&inspection, findings, record) {
                Some(_) => policy.stats.refuse(policy.is_shadow),
                None => policy.stats.admit(),
            }
        });
        match (copy, exchange.body.as_mut()) {
            (Some(copy), Some(body)) => body.filter(copy),
            _ => self.attacks.count_uninspected(),
        }
    }

    /// Decides about a request, and records the findings.
    fn finish(
        &self,
        exchange: &mut Exchange<'_>,
        inspection: Inspection,
    ) -> Result<Verdict, Refusal> {
        let (score, findings) = inspection.findings();
        add_log_fields(exchange, score, &findings);
        let refusal = self.conclude(&inspection, findings, |outcome| {
            self.record(exchange, outcome, score)
        });
        if refusal.is_none() || self.is_shadow {
            self.prepare_response(exchange);
        }
        refusal.map_or(Ok(Verdict::Pass), Err)
    }

    /// Logs the findings of a complete inspection. Returns the refusal, unless the request is
    /// harmless.
    fn conclude(
        &self,
        inspection: &Inspection,
        findings: Vec<ReportedFinding>,
        record: impl FnOnce(WafOutcome) -> log::Inspection,
    ) -> Option<Refusal> {
        let refusal = match inspection.obstacle {
            Some(obstacle) => Some(refusal(obstacle)),
            None if inspection.is_denied(self) => {
                let text = "This request looks like an attack. If it is harmless, report its id.";
                Some(Refusal::new(Code::Denied, reasons::ATTACK_FOUND, text))
            }
            None => None,
        };
        let outcome = self.outcome(refusal.is_some());
        self.attacks.count_searches(inspection.searches());
        if inspection.is_partial {
            self.attacks.count_uninspected();
        }
        if !findings.is_empty() {
            self.attacks.add(record(outcome), findings);
        }
        refusal
    }

    /// Arranges the inspection of the response.
    fn prepare_response(&self, exchange: &mut Exchange<'_>) {
        if let (true, Engine::Rules(program)) = (self.inspects_responses, &self.engine) {
            response::ask_for_readable_text(exchange.headers);
            exchange
                .hooks
                .on_response(InspectResponse::new(self, program, exchange));
        }
    }

    /// Returns the outcome for a message that the inspection denies or accepts.
    fn outcome(&self, is_denied: bool) -> WafOutcome {
        match (is_denied, self.is_shadow) {
            (false, _) => WafOutcome::Passed,
            (true, true) => WafOutcome::WouldRefuse,
            (true, false) => WafOutcome::Refused,
        }
    }

    /// Describes the request for the log of findings.
    fn record(&self, exchange: &Exchange<'_>, outcome: WafOutcome, score: u32) -> log::Inspection {
        log::Inspection {
            id: exchange.id.clone(),
            policy: self.name.clone(),
            route: exchange.route.clone(),
            at: exchange.now,
            outcome,
            score,
            threshold: self.threshold,
        }
    }
}

fn refusal(obstacle: Obstacle) -> Refusal {
    match obstacle {
        Obstacle::TooLarge(bytes_max) => Refusal::body_too_large(bytes_max as u64),
        Obstacle::NoMemory => Refusal::no_memory("to inspect the request"),
        Obstacle::Failed => {
            let text = "The gateway could not inspect the request. Try again later.";
            Refusal::new(Code::Unavailable, Reason::Internal, text)
        }
        Obstacle::Unclear(unclear) => {
            let text = format!("The gateway can't inspect this request: {unclear}.");
            let refusal = Refusal::new(Code::Invalid, reasons::REQUEST_UNCLEAR, text);
            match unclear {
                Unclear::Malformed(_) => refusal,
                Unclear::Unsupported(_) => refusal.with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE),
            }
        }
    }
}

/// Adds the first rule and the score to the access log. If a route has several firewalls, the line
/// has the highest score.
fn add_log_fields(exchange: &mut Exchange<'_>, score: u32, findings: &[ReportedFinding]) {
    let fields = &mut exchange.hooks.log_fields;
    if let Some(first) = findings.first()
        && fields
            .number(SCORE)
            .is_none_or(|earlier| earlier < u64::from(score))
    {
        fields.set_number(RULE, first.rule.into());
        fields.set_number(SCORE, score.into());
    }
}

/// Copies the head of the request as the target will get it.
fn copy_head(exchange: &Exchange<'_>) -> Request {
    let client_address = exchange.client.nearest().to_string();
    let head = Head {
        id: exchange.id.to_str().unwrap_or_default(),
        method: exchange.method.as_str(),
        path: exchange.path,
        query: exchange.query.as_deref(),
        // HTTP/2 requests are presented to the rules as HTTP/1.1.
        protocol: "HTTP/1.1",
        client_address: &client_address,
    };
    let headers = exchange
        .headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_bytes()));

    // The gateway has removed `Transfer-Encoding`, but rules expect it.
    let is_chunked =
        exchange.body.is_some() && !exchange.headers.contains_key(header::CONTENT_LENGTH);
    Request::copy_head(
        head,
        headers.chain(is_chunked.then_some(("transfer-encoding", &b"chunked"[..]))),
    )
}

#[cfg(test)]
mod tests;
