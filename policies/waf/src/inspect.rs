//! Inspects requests and responses, and decides about them.

mod grpc;
mod inspection;
mod response;
mod turns;

use std::sync::Arc;

use ::waf::{
    Head, Unclear,
    request::{Request, Syntax},
};
use gateway_core::{client::upload::BEGINNING_MAX, message::decoding::BodyEncoding};
use http::{HeaderMap, StatusCode, header};
use model::{Code, Name, api::WafOutcome};
use policy::{
    Content, LogField, Policy, Reason, Refusal, Upload,
    exchange::{Exchange, Verdict},
    stats::PolicyStats,
};

use self::{
    inspection::{Inspection, Obstacle, Part},
    response::InspectResponse,
    turns::Turn,
};
use crate::{
    firewall::{Engine, Waf},
    log,
};

/// Request headers that are stripped, because ranges or charsets could hide a leak from the rules.
const HIDING_HEADERS: [header::HeaderName; 3] = [header::RANGE, header::IF_RANGE, header::ACCEPT_CHARSET];

/// The log field with the first matching rule.
pub(crate) const RULE: LogField = LogField::Number("waf");
/// The log field with the score of the request.
pub(crate) const SCORE: LogField = LogField::Number("score");

impl Policy for Waf {
    fn name(&self) -> &Name {
        &self.name
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        exchange.hooks.settle_charges();
        let inspection = Inspection::new(self, copy_head(exchange));
        self.inspect(exchange, inspection, Part::Head, Self::continue_with_body)
    }

    fn stats(&self) -> Option<&Arc<PolicyStats>> {
        Some(&self.stats)
    }

    fn explain(&self, exchange: &Exchange<'_>, _: Option<Reason>) -> Option<String> {
        let mut inspection = Inspection::new(self, copy_head(exchange));
        for part in [Part::Head, Part::Rest] {
            inspection.begin(self, part);
            while !inspection.advance(self, Turn::first()) {}
        }
        let (_, findings) = inspection.into_findings();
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
        let is_refused = !self.is_shadow && (inspection.obstacle.is_some() || inspection.is_denied(self));
        if is_refused || exchange.body.is_none() {
            return self.inspect(exchange, inspection, Part::Rest, Self::finish);
        }
        if grpc::has_grpc_type(exchange.headers) {
            grpc::check_body(self, exchange);
            return self.inspect(exchange, inspection, Part::Rest, Self::finish);
        }
        let part = exchange.body.as_ref().map(|upload| self.body_part(exchange, upload, &mut inspection));
        match part.unwrap_or(Ok(Part::Rest)) {
            Ok(part) => self.inspect(exchange, inspection, part, Self::finish),
            Err(bytes_max) => {
                let policy = self.clone();
                Ok(Verdict::read_body(bytes_max, move |exchange| {
                    policy.continue_with_body(exchange, inspection)
                }))
            }
        }
    }

    /// Returns the part to inspect after the head, or `Err` with the number of body bytes needed to
    /// decide.
    fn body_part(
        &self,
        exchange: &Exchange<'_>,
        upload: &Upload,
        inspection: &mut Inspection,
    ) -> Result<Part, usize> {
        let headers = &*exchange.headers;
        let is_hidden = match inspection.request.body_syntax() {
            Ok(Syntax::None) if is_compressed(headers) => true,
            Ok(Syntax::None) if upload.content(0) == Content::Unread => return Err(0),
            Ok(Syntax::None) if Syntax::needs_more(upload.beginning()) => {
                if upload.content(BEGINNING_MAX) == Content::Unread {
                    return Err(BEGINNING_MAX);
                }
                true
            }
            Ok(Syntax::None) => match Syntax::guess(upload.beginning()) {
                Syntax::None => return Ok(Part::Rest),
                _ => true,
            },
            Ok(_) => false,
            Err(unclear) => {
                inspection.fail(self, unclear);
                return Ok(Part::Rest);
            }
        };
        let bytes = match upload.content(self.bytes_max) {
            Content::Unread => return Err(self.bytes_max),
            Content::TooLarge(_) => {
                inspection.record_too_large(self);
                return Ok(Part::Rest);
            }
            Content::Whole(bytes) => bytes,
        };
        let memory = exchange.memory.clone();
        // Frameworks don't decode other encodings, such as the `snappy` of Prometheus.
        if is_hidden && !is_compressed(headers) {
            return Ok(Part::Body { encoding: BodyEncoding::default(), bytes, is_hidden, memory });
        }
        if headers.get_all(header::CONTENT_ENCODING).iter().count() > 1 {
            inspection.fail(self, Unclear::Unsupported("it has two Content-Encoding headers"));
            return Ok(Part::Rest);
        }
        if let Some(unclear) = check_compression(headers, upload, &inspection.request) {
            inspection.fail(self, unclear);
            // If an exception covers this, there is no obstacle and the content is still inspected.
            if inspection.obstacle.is_some() {
                return Ok(Part::Rest);
            }
        }
        Ok(Part::Body { encoding: BodyEncoding::from_headers(headers), bytes, is_hidden, memory })
    }

    /// Decides about a request, and records the findings.
    fn finish(&self, exchange: &mut Exchange<'_>, inspection: Inspection) -> Result<Verdict, Refusal> {
        let refusal = match inspection.obstacle {
            Some(obstacle) => Some(self.refusal(obstacle)),
            None if inspection.is_denied(self) => {
                let text = "This request looks like an attack. If it is harmless, report its id.";
                Some(Refusal::new(Code::Denied, Reason::AttackFound, text))
            }
            None => None,
        };
        let outcome = self.outcome(refusal.is_some());
        self.attacks.count_searches(inspection.searches());
        if inspection.is_partial {
            self.attacks.count_uninspected();
        }
        let (score, findings) = inspection.into_findings();
        if let Some(first) = findings.first() {
            // If a route has several firewalls, the log line has the highest score.
            let fields = &mut exchange.hooks.log_fields;
            if fields.number(SCORE).is_none_or(|earlier| earlier < u64::from(score)) {
                fields.set_number(RULE, first.rule.into());
                fields.set_number(SCORE, score.into());
            }
            self.attacks.add(self.record(exchange, outcome, score), findings);
        }
        match (refusal, outcome) {
            (Some(refusal), WafOutcome::Refused) => {
                self.stats.refuse();
                return Err(refusal);
            }
            (_, WafOutcome::WouldRefuse) => self.stats.would_refuse(),
            _ => self.stats.admit(),
        }
        if let (true, Engine::Rules(program)) = (self.inspects_responses, &self.engine) {
            HIDING_HEADERS.iter().for_each(|name| drop(exchange.headers.remove(name)));
            exchange.hooks.on_response(InspectResponse::new(self, program, exchange));
        }
        Ok(Verdict::Pass)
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
            at_us: exchange.now_us,
            outcome,
            score,
            threshold: self.threshold,
        }
    }

    fn refusal(&self, obstacle: Obstacle) -> Refusal {
        match obstacle {
            Obstacle::TooLarge => Refusal::body_too_large(self.bytes_max as u64),
            Obstacle::NoMemory => {
                let text = "The gateway has no memory left to inspect the request. Try again later.";
                Refusal::new(Code::Unavailable, Reason::Overloaded, text)
            }
            Obstacle::Failed => {
                let text = "The gateway could not inspect the request. Try again later.";
                Refusal::new(Code::Unavailable, Reason::Internal, text)
            }
            Obstacle::Unclear(unclear) => {
                let text = format!("The gateway can't inspect this request: {unclear}.");
                let refusal = Refusal::new(Code::Invalid, Reason::RequestUnclear, text);
                match unclear {
                    Unclear::Malformed(_) => refusal,
                    Unclear::Unsupported(_) => refusal.with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE),
                }
            }
        }
    }
}

/// True if `Content-Encoding` names a compression that web frameworks decode. Only the decoded body shows
/// whether it is a form, JSON or XML.
fn is_compressed(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::CONTENT_ENCODING).iter();
    let mut names = values.flat_map(|value| value.as_bytes().split(|byte| !byte.is_ascii_alphanumeric()));
    names.any(|name| {
        ["gzip", "deflate", "br", "zstd"].iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
    })
}

/// Returns the reason to refuse a compressed body, even though it could be decompressed.
fn check_compression(headers: &HeaderMap, upload: &Upload, request: &Request) -> Option<Unclear> {
    let encoding = headers.get(header::CONTENT_ENCODING).filter(|_| is_compressed(headers))?;
    // A few bytes of Brotli can take more than 5 ms, in which the decoder can't yield.
    if encoding.as_bytes().trim_ascii().eq_ignore_ascii_case(b"br") {
        return Some(Unclear::Unsupported("its body is compressed with Brotli; use gzip or zstd"));
    }
    // Many frameworks ignore `Content-Encoding`, and would parse a field hidden in a gzip comment.
    let has_two_readings = match request.body_syntax().ok()? {
        Syntax::Form | Syntax::Multipart => true,
        Syntax::None => Syntax::guess(upload.beginning()) != Syntax::None,
        Syntax::Json | Syntax::Xml => false,
    };
    has_two_readings.then_some(Unclear::Unsupported(
        "its compressed body can also be read as a form, JSON or XML; send it uncompressed",
    ))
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
    let headers = exchange.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    // The gateway has removed `Transfer-Encoding`, but rules expect it.
    let is_chunked = exchange.body.is_some() && !exchange.headers.contains_key(header::CONTENT_LENGTH);
    Request::copy_head(head, headers.chain(is_chunked.then_some(("transfer-encoding", &b"chunked"[..]))))
}

#[cfg(test)]
mod tests;
