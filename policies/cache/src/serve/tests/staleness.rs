//! When a stored response must be revalidated, and when a stale one may be served.

use policy::{host::Moment, message::changed_body::NotShared};

use super::*;

const CONFIRMED: &str = "304\ncache-control: public, max-age=3600";
const WHILE_REVALIDATE: &str = r#"{"stale": {"while_revalidate": "1h"}}"#;
const IF_ERROR: &str = r#"{"stale": {"if_error": "1h"}}"#;

/// Creates a cache with these fields, which has a stale page.
fn with_stale_page(fields: &str) -> Rig {
    let rig = Rig::new(fields);
    rig.store("", STALE);
    rig
}

#[test]
fn a_304_is_judged_like_a_new_response() {
    for (request, headers, expected) in [
        ("", "cache-control: max-age=3600", "stored"),
        ("", "cache-control: private", "detail=private"),
        ("", "cache-control: no-store", "detail=no-store"),
        ("", "set-cookie: a=b", "detail=set-cookie"),
        ("", "vary: via", "detail=vary"),
        ("", "etag: \"b\"", "detail=incomplete"),
        (
            "cookie: a=b",
            "cache-control: max-age=9",
            "detail=identified",
        ),
    ] {
        let rig = with_stale_page("{}");
        let head = format!("304\nsurrogate-key: a\n{headers}");
        let answer = rig.reply(rig.send(request), &head, "");
        assert_eq!((answer.outcome(), &*answer.body), (expected, "old"));
        assert_eq!(answer.headers["etag"], "\"a\"");
        assert!(!answer.headers.contains_key("surrogate-key"), "{headers}");

        let next = rig.send("");
        assert_eq!(next.state() == State::Answered, expected == "stored");
        assert!(!next.is_revalidation(), "{headers}");
    }
}

#[test]
fn a_304_that_the_gateway_has_marked_as_personal_removes_the_page() {
    let rig = with_stale_page("{}");
    let mut personal = response(CONFIRMED, "");
    personal.extensions_mut().insert(NotShared);
    let answer = rig.reply_as(Author::Target, rig.send(""), personal);
    assert_eq!(answer.outcome(), "detail=personal");
    assert_eq!(rig.cache.node.store.len(), 0);
}

#[test]
fn a_304_can_add_a_name_to_vary() {
    let rig = with_stale_page("{}");
    let head = format!("{CONFIRMED}\nvary: x-plan");
    rig.reply(rig.send("x-plan: a"), &head, "");
    assert!(rig.is_hit("x-plan: a"));
    assert!(!rig.is_hit("x-plan: b"));
}

#[test]
fn a_304_adds_no_tag_beyond_the_limit() {
    let rig = Rig::new("{}");
    let tags: Vec<_> = (0..256_u16).map(|number| number.to_string()).collect();
    rig.store("", &format!("{STALE}\nsurrogate-key: {}", tags.join(" ")));
    let answer = rig.reply(rig.send(""), "304\nsurrogate-key: new", "");
    assert_eq!(answer.outcome(), "detail=tags");
}

#[test]
fn only_the_answer_of_a_target_to_the_validators_of_the_cache_renews_a_page() {
    for (author, request) in [
        (Author::Policy, "GET /"),
        (Author::Target, "HEAD /\nif-none-match: \"b\""),
    ] {
        let rig = with_stale_page("{}");
        rig.reply_as(author, rig.send(request), response(CONFIRMED, ""));
        assert!(rig.send("").is_revalidation(), "{author:?}");
    }
}

#[test]
fn a_date_is_a_validator_too() {
    let rig = Rig::new("{}");
    let date = "Sun, 06 Nov 1994 08:49:37 GMT";
    rig.store("", &format!("{FRESH}, no-cache\nlast-modified: {date}"));
    let sent = rig.send("if-modified-since: today");
    assert_eq!(sent.headers["if-modified-since"], date);
}

#[test]
fn an_unstorable_response_removes_the_stale_page_unless_it_is_a_passing_error() {
    for (head, is_kept) in [
        ("200\ncache-control: private", false),
        ("401", false),
        ("403", false),
        ("404", false),
        ("400", true),
        ("429", true),
        ("500", true),
        ("206\ncontent-range: bytes 0-0/9", true),
    ] {
        let rig = with_stale_page("{}");
        rig.reply(rig.send(""), head, "");
        assert_eq!(rig.send("").is_revalidation(), is_kept, "{head}");
    }
}

#[test]
fn a_stale_page_replaces_only_server_errors_within_its_window() {
    for (fields, status, expected) in [
        (IF_ERROR, "500", 200),
        (IF_ERROR, "502", 200),
        (IF_ERROR, "503", 200),
        (IF_ERROR, "504", 200),
        (IF_ERROR, "403", 403),
        (IF_ERROR, "501", 501),
        (IF_ERROR, "505", 505),
        (r#"{"stale": {"if_error": "40s"}}"#, "503", 503),
        ("{}", "503", 503),
    ] {
        let rig = with_stale_page(fields);
        let answer = rig.reply(rig.send(""), status, "");
        assert_eq!(answer.status, expected, "{fields} {status}");
    }
}

#[test]
fn a_page_that_is_purged_during_its_revalidation_replaces_no_error() {
    for (kind, expected) in [(PurgeKind::Soft, 200), (PurgeKind::Hard, 503)] {
        let rig = with_stale_page(IF_ERROR);
        let sent = rig.send("");
        rig.purge(kind);
        assert_eq!(rig.reply(sent, "503", "").status, expected, "{kind:?}");
    }
}

#[test]
fn a_page_that_is_purged_during_its_revalidation_is_not_renewed() {
    for fields in ["{}", WHILE_REVALIDATE] {
        let rig = with_stale_page(fields);
        let sent = rig.send("");
        let revalidation = rig.background().unwrap_or(sent);
        rig.purge(PurgeKind::Hard);
        rig.reply(revalidation, CONFIRMED, "");
        assert!(!rig.is_hit(""), "{fields}");
    }
}

#[test]
fn a_stale_page_is_served_during_a_refresh_only_within_its_window() {
    for (fields, is_hit) in [
        (WHILE_REVALIDATE, true),
        (r#"{"stale": {"while_revalidate": "40s"}}"#, false),
        (IF_ERROR, false),
    ] {
        assert_eq!(with_stale_page(fields).is_hit(""), is_hit, "{fields}");
    }
}

#[test]
fn each_variant_has_one_refresh_with_the_request_of_its_client() {
    let rig = Rig::new(WHILE_REVALIDATE);
    let requests = ["GET /?q\nx-plan: a", "GET /?q\nx-plan: b"];
    for request in requests {
        rig.store(request, &format!("{STALE}\nvary: x-plan"));
    }

    let permits = rig.cache.node.refreshes.available_permits();
    for request in requests.into_iter().chain(requests) {
        assert_eq!(rig.send_with(request, as_ann).answer().body, "old");
    }
    let refreshes: Vec<_> = rig.background.try_iter().collect();
    assert_eq!(refreshes.len(), 2);
    assert_eq!(rig.cache.node.refreshes.available_permits(), permits - 2);

    for refresh in refreshes {
        assert!(refresh.is_revalidation() && refresh.has_caller);
        assert_eq!(refresh.query.as_deref(), Some("q"));
        // The caller is known, so only a public response may replace the page.
        rig.reply(refresh, FRESH, "own");
    }
    assert_eq!(rig.cache.node.refreshes.available_permits(), permits);
    assert!(!rig.is_hit(requests[0]));
}

#[test]
fn without_a_permit_for_a_refresh_the_client_revalidates_the_page() {
    let rig = with_stale_page(WHILE_REVALIDATE);
    rig.cache.node.refreshes.close();
    assert!(rig.send("").is_revalidation());
    assert!(rig.background().is_none());
}

#[test]
fn a_soft_purge_refreshes_a_fresh_page_once() {
    let rig = Rig::new("{}");
    rig.store("", FRESH);
    rig.purge(PurgeKind::Soft);
    assert_eq!(rig.send("").answer().body, "old");

    // The page stays stale until a refresh succeeds.
    rig.reply(rig.background().unwrap(), "503", "");
    assert_eq!(rig.send("").answer().body, "old");
    rig.reply(rig.background().unwrap(), FRESH, "new");
    assert_eq!(rig.send("").answer().body, "new");
    assert!(rig.background().is_none());
}

#[test]
fn clients_can_demand_a_revalidation_only_if_the_policy_honors_them() {
    let ignoring = Rig::new("{}");
    let honoring = Rig::new(r#"{"client_directives": "honor"}"#);
    for rig in [&ignoring, &honoring] {
        rig.store("", &format!("{FRESH}\nage: 100"));
    }

    for (directive, is_hit) in [
        ("no-transform", true),
        ("max-age=3000", true),
        ("max-age=99", false),
        ("no-cache", false),
    ] {
        let request = format!("cache-control: {directive}");
        assert_eq!(honoring.is_hit(&request), is_hit, "{directive}");
        assert!(ignoring.is_hit(&request), "{directive}");
    }
}

#[test]
fn a_node_that_may_have_missed_purges_revalidates() {
    let strict = r#"{"on_partition": "revalidate", "partition_after": "1h"}"#;
    for (fields, serves_in_partition) in [("{}", true), (strict, false)] {
        let rig = Rig::new(fields);
        rig.store("", FRESH);
        assert_eq!(rig.is_hit(""), serves_in_partition, "{fields}");

        rig.world.freshness.confirm(Moment::now());
        assert!(rig.is_hit(""), "{fields}");
        rig.world.freshness.set_removed(true);
        assert!(!rig.is_hit(""), "{fields}");
    }
}
