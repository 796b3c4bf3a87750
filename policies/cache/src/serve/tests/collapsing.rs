//! Which requests wait for the fetch of another one, and which responses they may get from it.

use super::*;

/// True if the second request waits for the first one.
fn waits(rig: &Rig, first: &str, second: &str) -> bool {
    let _fetching = rig.send(first);
    rig.send(second).state() == State::Waiting
}

#[test]
fn a_waiting_request_gets_only_a_response_that_a_hit_could_be() {
    let by_plan = format!("{PUBLIC}\nvary: x-plan");
    let no_cache = format!("{PUBLIC}, no-cache\netag: \"a\"");
    let private = format!("{FRESH}, private");
    for (request, head, expected) in [
        ("", FRESH, State::Answered),
        ("cookie: a=b", PUBLIC, State::Answered),
        ("cookie: a=b", FRESH, State::Forwarded),
        ("x-plan: a", by_plan.as_str(), State::Forwarded),
        ("", no_cache.as_str(), State::Forwarded),
        ("", STALE, State::Forwarded),
        ("", private.as_str(), State::Forwarded),
    ] {
        // Requests with cookies wait only for a page that was public.
        let rig = Rig::new("{}");
        rig.store("", STALE);
        let fetching = rig.send("");
        let waiting = rig.send(request);
        rig.reply(fetching, head, "new");
        assert_eq!(rig.resume(waiting).state(), expected, "{request} {head}");
    }
}

#[test]
fn a_waiting_request_gets_no_response_of_a_target_that_has_left_the_config() {
    let rig = Rig::new("{}");
    let fetching = rig.send("");
    let waiting = rig.send("");
    rig.reply(fetching, FRESH, "old");
    rig.chain.has_targets.set(false);
    assert_eq!(rig.resume(waiting).state(), State::Forwarded);
}

#[test]
fn a_request_that_arrives_after_a_purge_gets_no_response_from_before_it() {
    for kind in [PurgeKind::Hard, PurgeKind::Soft] {
        let rig = Rig::new("{}");
        let fetching = rig.send("");
        let early = rig.send("");
        rig.purge(kind);
        let late = rig.send("");
        rig.reply(fetching, FRESH, "old");

        assert_eq!(rig.resume(early).answer().outcome(), "collapsed");
        let late = rig.resume(late);
        if kind == PurgeKind::Hard {
            assert_eq!(late.state(), State::Forwarded);
        } else {
            assert!(rig.background().is_some());
        }
    }
}

#[test]
fn a_waiting_request_gets_no_purged_page_after_a_failure() {
    let rig = Rig::new(r#"{"stale": {"if_error": "1h"}}"#);
    rig.store("", STALE);
    let fetching = rig.send("");
    let early = rig.send("");
    let late = rig.send("");
    rig.reply(fetching, "503", "");

    assert_eq!(rig.resume(early).answer().body, "old");
    rig.purge(PurgeKind::Hard);
    assert_eq!(rig.resume(late).state(), State::Forwarded);
}

#[test]
fn a_request_waits_only_for_a_fetch_that_it_can_probably_use() {
    let rig = Rig::new("{}");
    for (first, second, expected) in [
        ("", "", true),
        ("", "HEAD /", true),
        ("", "range: bytes=0-1", true),
        ("", "GET /other", false),
        ("", "cookie: a=b", false),
        ("cookie: a=b", "", false),
        ("HEAD /", "", false),
        ("range: bytes=0-1", "", false),
    ] {
        assert_eq!(waits(&rig, first, second), expected, "{first} | {second}");
    }
    assert!(waits(&Rig::new(r#"{"public": true}"#), "", "cookie: a=b"));

    rig.store("", &format!("{STALE}\nvary: x-plan"));
    assert!(waits(&rig, "range: bytes=0-1", ""));
    assert!(!waits(&rig, "x-plan: a", "x-plan: b"));

    rig.store("", &format!("{FRESH}, no-cache\netag: \"a\""));
    assert!(!waits(&rig, "", ""));
}

#[test]
fn only_a_recent_reason_that_holds_for_all_requests_ends_the_collapsing() {
    for (request, head, is_collapsed) in [
        ("", "200\ncache-control: private", false),
        ("cookie: a=b", "200\ncache-control: private", true),
        ("upgrade: websocket", FRESH, true),
    ] {
        let rig = Rig::new("{}");
        rig.reply(rig.send(request), head, "");
        assert_eq!(waits(&rig, "", ""), is_collapsed, "{request}");
    }

    // A request with a cookie leads the fetch of a page that was public.
    let rig = Rig::new("{}");
    rig.store("", STALE);
    rig.reply(rig.send("cookie: a=b"), FRESH, "");
    assert!(waits(&rig, "", ""));

    let key = rig.prepare("", unchanged).unwrap().key;
    let long_ago = Timestamp::from_secs(1_000);
    let node = &rig.cache.node;
    node.record_unstorable(&key, Unstorable::NoStore, true, long_ago);
    assert!(waits(&rig, "", ""));
}

#[test]
fn a_request_waits_for_at_most_8_fetches() {
    let rig = Rig::new("{}");
    let mut fetching = rig.send("");
    let mut waiting = rig.send("");
    for _ in 0..8 {
        // The client of the fetch leaves, and a new one takes over first.
        drop(fetching);
        fetching = rig.send("");
        waiting = rig.resume(waiting);
    }
    assert_eq!(waiting.state(), State::Forwarded);
}

#[test]
fn a_request_does_not_wait_again_after_a_response_that_is_not_shared() {
    let rig = Rig::new("{}");
    let fetching = rig.send("");
    let waiting = rig.send("");
    rig.reply_as(Author::Gateway, fetching, response("502", ""));

    let _next = rig.send("");
    assert_eq!(rig.resume(waiting).state(), State::Forwarded);
}

#[test]
fn a_request_stops_waiting_at_its_deadline() {
    let rig = Rig::new("{}");
    let _fetching = rig.send("");
    let overdue = rig.send_with("", |exchange| exchange.now = Timestamp::now() - WAIT);
    assert_eq!(overdue.state(), State::Forwarded);

    let almost_overdue = rig.send_with("", |exchange| {
        exchange.now = Timestamp::now() - (WAIT - Duration::from_millis(20));
    });
    // On a slow machine, the deadline has already passed.
    if let Verdict::Wait(wait) = almost_overdue.verdict {
        let limited = async { tokio::time::timeout(Duration::from_secs(20), wait).await };
        let resume = rig.runtime.block_on(limited).unwrap();
        assert_eq!(rig.decide("", unchanged, resume).state(), State::Forwarded);
    }
}
