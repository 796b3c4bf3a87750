//! The responses whose usage may lower a reservation, and the bounds of a reservation.

use super::*;

const USAGE: &str = r#"{"usage":{"total_tokens":7}}"#;

#[test]
fn only_a_stream_that_has_ended_well_costs_less_than_its_reservation() {
    let node = large_node();
    for (last_event, is_broken, cost) in [
        ("data: {}", false, 7),
        ("data: [DONE]", false, 7),
        ("data: [DONE]", true, 100),
        ("event: error", false, 100),
    ] {
        let body = format!("data: {USAGE}\n\n{last_event}\n\n");
        let mut chunks = vec![Some(body.as_bytes())];
        if is_broken {
            chunks.push(None);
        }
        let found = node.finish(node.send(REQUEST), response(200, EVENTS, &chunks), 2);
        assert_eq!(found, cost, "{last_event} {is_broken}");
    }
}

#[test]
fn a_usage_that_is_read_only_in_part_costs_at_least_the_reservation() {
    let large = "a".repeat(16 << 20);
    let body = format!("data: {USAGE}\n\ndata: {{\"usage\":{{\"a\":\"{large}\"}}}}\n\n");
    let stream = response(200, EVENTS, &[Some(body.as_bytes())]);
    assert_eq!(large_node().cost(stream), 100);
}

#[test]
fn the_usage_is_read_only_from_a_whole_plain_body_of_a_known_type() {
    let node = large_node();
    for (status, name, value, cost) in [
        (200, "content-encoding", "Identity", 7),
        (200, "content-encoding", "br", 100),
        (200, "content-type", "text/plain", 7),
        (200, "content-type", "image/png", 100),
        (200, "content-range", "bytes 0-27/99", 7),
        (206, "content-range", "bytes 0-27/99", 100),
        (101, "content-type", JSON, 100),
    ] {
        let mut buffered = response(status, JSON, &[]);
        *buffered.body_mut() = ResponseBody::full(USAGE.into());
        buffered
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
        let found = node.finish(node.send(REQUEST), buffered, 0);
        assert_eq!(found, cost, "{status} {name}: {value}");
    }
}

#[test]
fn a_response_without_usage_is_free_only_from_the_status_400() {
    let node = large_node();
    for (status, cost) in [(399, 100), (400, 0)] {
        assert_eq!(node.cost(response(status, JSON, &[])), cost, "{status}");
    }
}

#[test]
fn an_error_of_the_gateway_keeps_the_reservation_of_a_request_that_a_target_has_got() {
    let node = large_node();
    for (is_failure, problem) in [(true, None), (false, Some("denied"))] {
        let error = response(504, JSON, &[]);
        let cost = node.finish_with(node.send(REQUEST), error, 1, |facts| {
            facts.is_failure = is_failure;
            facts.problem = problem;
        });
        assert_eq!(cost, 100, "{problem:?}");
    }
}

#[test]
fn a_reservation_may_take_the_whole_smallest_limit_and_is_settled_in_each_limit() {
    let node = Node::new(&json!({
        "limits": {
            "month": {"requests": 1_000, "per": "month"},
            "week": {"requests": 300, "per": "week"},
        },
        "cost": {"response_body": {"reserve": "body.n", "from": "usage", "value": VALUE}},
    }));
    for body in [r#"{"n":301}"#, r#"{"n":4294967297}"#] {
        let refusal = node.admit(body).unwrap_err();
        assert!(refusal.detail.contains("the whole limit"), "{refusal:?}");
        assert!(refusal.headers.iter().all(|(name, _)| *name != RATELIMIT));
    }

    assert_eq!(node.finish(node.send(r#"{"n":300}"#), total("7"), 2), 7);
    let mut used = Vec::new();
    let limiter = node.world.rates.as_ref().unwrap().limiter();
    limiter.for_each_key(Timestamp::now(), |_| true, |usage, _| used.push(usage.used));
    assert_eq!(used, [7, 7]);
}

#[test]
fn the_final_cost_can_depend_on_the_request() {
    let value = "request.method == 'GET' ? 2 * usage.total_tokens : 1";
    let cost = json!({"response_body": {"reserve": "1", "from": "usage", "value": value}});
    assert_eq!(Node::new(&json!({"cost": cost})).cost(total("7")), 14);
}

#[test]
fn an_exhausted_limit_asks_for_a_retry_within_a_minute() {
    let node = Node::new(&json!({
        "type": "rate-limit",
        "limits": {"day": {"requests": 100, "per": "day"}},
    }));
    let _open = node.send(REQUEST);
    let refusal = node.admit(REQUEST).unwrap_err();
    assert!(
        refusal
            .headers
            .contains(&(RETRY_AFTER, HeaderValue::from_static("60")))
    );
}
