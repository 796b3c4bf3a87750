//! The spans of a composition: one for each step, and below it one for each of its first requests.

use std::time::Instant;

use traffic::otlp::{Attribute, CLIENT, ERROR, INTERNAL, Span, Status};

use super::{Now, int, state, text};
use crate::observe::{
    access::{Entry, StepLine, steps::StepRequest},
    trace::Trace,
};

pub(super) fn spans(entry: &Entry, trace: &Trace, now: &Now) -> Vec<Span> {
    let steps = entry.steps.iter().enumerate().filter_map(|(at, step)| span_of_step(at, step, trace, now));
    let requests = entry.step_requests.borrow();
    steps.chain(requests.iter().map(|request| span_of_request(request, entry, trace, now))).collect()
}

fn span_of_step(at: usize, step: &StepLine, trace: &Trace, now: &Now) -> Option<Span> {
    let traced = step.trace.as_ref()?;
    let attributes = [
        text("phalanx.step", Some(&step.step)),
        text("phalanx.step.outcome", Some(step.outcome)),
        text("phalanx.step.failure", traced.failure.as_deref()),
        int("phalanx.step.requests", step.requests.into()),
        text("phalanx.upstream", Some(step.upstream.as_str())),
        text("error.type", step.reason),
    ];
    Some(Span {
        span_id: trace.span_of_step(at, None).into(),
        parent_span_id: trace.request.into(),
        name: format!("step {}", step.step),
        kind: INTERNAL,
        status: step.reason.map(|_| Status { code: ERROR }),
        ..span(trace, now, traced.began, traced.ended, attributes)
    })
}

fn span_of_request(request: &StepRequest, entry: &Entry, trace: &Trace, now: &Now) -> Span {
    let end = request.end.as_ref();
    let target = end.and_then(|end| end.target.as_deref());
    let target = target.map(|target| target.rsplit_once(':').unwrap_or((target, "")));
    let error = end.and_then(|end| match end.outcome {
        Ok(status) => (status >= 500).then(|| status.to_string()),
        Err(reason) => Some(reason.to_owned()),
    });
    let attributes = [
        text("http.request.method", Some(request.method.as_str())),
        text("server.address", target.map(|(host, _)| host)),
        target.and_then(|(_, port)| int("server.port", port.parse().ok()?)),
        end.and_then(|end| int("http.response.status_code", end.outcome.ok()?.into())),
        end.filter(|end| end.retries > 0)
            .and_then(|end| int("http.request.resend_count", end.retries.into())),
        text("error.type", error.as_deref()),
    ];
    // If the client has left, the steps were dropped without a report.
    let parent = if entry.steps.is_empty() { trace.request } else { trace.span_of_step(request.step, None) };
    Span {
        span_id: request.span.into(),
        parent_span_id: parent.into(),
        name: request.method.to_string(),
        kind: CLIENT,
        status: error.is_some().then_some(Status { code: ERROR }),
        ..span(trace, now, request.began, end.map(|end| end.at), attributes)
    }
}

/// Returns the common fields. Work that was dropped has no end, so its span ends with the request.
fn span(
    trace: &Trace,
    now: &Now,
    began: Instant,
    ended: Option<Instant>,
    attributes: impl IntoIterator<Item = Option<Attribute>>,
) -> Span {
    Span {
        trace_id: trace.id.into(),
        trace_state: state(trace),
        start_ns: now.unix_ns_of(began),
        end_ns: ended.map_or(now.unix_ns, |ended| now.unix_ns_of(ended)),
        attributes: attributes.into_iter().flatten().collect(),
        ..Span::default()
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderValue, Method};
    use model::{Name, hexadecimal::format as hex};

    use super::*;
    use crate::observe::access::{Note, StepTrace};

    /// Returns the spans of a step with 25 requests, and the `traceparent` of each request.
    fn traced(steps: Vec<StepLine>) -> (Vec<Span>, Vec<String>) {
        let entry = Entry::new([127, 0, 0, 1].into(), HeaderValue::from_static("id"));
        let mut note = Note(Some(Box::new(entry)));
        note.trace(Trace::begin(&mut HeaderMap::new(), false, 100.0));
        let send = |_| {
            let mut headers = HeaderMap::new();
            if let Some(span) = note.begin_step_request(0, &Method::GET, &mut headers) {
                note.end_step_request(span, &Note::default(), Ok(500));
            }
            headers["traceparent"].to_str().unwrap().to_owned()
        };
        let parents = (0..25).map(send).collect();
        note.steps(steps);
        let entry = note.take().unwrap();
        let now = Now { instant: Instant::now(), unix_ns: 1 << 60 };
        (spans(&entry, entry.trace.as_ref().unwrap(), &now), parents)
    }

    #[test]
    fn every_target_gets_a_parent_that_is_in_the_trace() {
        let step = StepLine {
            step: "orders".into(),
            upstream: Name::new("u").unwrap(),
            outcome: "failed",
            reason: Some("status"),
            status: Some(500),
            ms: 1.0,
            bytes: 0,
            requests: 25,
            retries: 0,
            trace: Some(StepTrace { began: Instant::now(), ended: None, failure: None }),
        };
        let (spans, parents) = traced(vec![step.clone(), StepLine { trace: None, ..step }]);
        let [step, requests @ ..] = &*spans else { panic!() };
        assert_eq!((&*step.name, requests.len()), ("step orders", 20));
        assert!(spans.iter().all(|span| span.status.is_some()));
        assert!(requests.iter().all(|request| request.parent_span_id == step.span_id));
        for (at, parent) in parents.iter().enumerate() {
            let span = requests.get(at).unwrap_or(step);
            assert_eq!(*parent, format!("00-{}-{}-01", hex(&span.trace_id), hex(&span.span_id)));
        }
    }

    #[test]
    fn requests_keep_their_spans_if_the_client_leaves() {
        assert_eq!(traced(Vec::new()).0.len(), 20);
    }
}
