//! Which responses are stored, and what removes them.

use policy::{
    message::{
        Unframed,
        changed_body::{AddedPrivate, NotShared},
        encoded::Form,
    },
    notes::MayBeCompressed,
};

use super::*;

#[test]
fn a_response_that_breaks_one_rule_is_not_stored() {
    let long_tag = format!("surrogate-key: {}", "a".repeat(1025));
    for (header, body, expected) in [
        ("surrogate-key: a", "1234", "stored"),
        ("surrogate-key: a", "12345", "detail=too-large"),
        ("vary: Accept, X-Forwarded-For", "", "detail=vary"),
        ("vary: forwarded", "", "detail=vary"),
        ("vary: via", "", "detail=vary"),
        ("vary: x_request_id", "", "detail=vary"),
        ("vary: x-client-cert-subject", "", "detail=vary"),
        ("set-cookie: a=b", "", "detail=set-cookie"),
        (long_tag.as_str(), "", "detail=tags"),
    ] {
        let rig = Rig::new(r#"{"max": "4B"}"#);
        let answer = rig.reply(rig.send(""), &format!("{FRESH}\n{header}"), body);
        assert_eq!((answer.outcome(), &*answer.body), (expected, body));
        assert!(!answer.headers.contains_key("surrogate-key"), "{header}");
        assert_eq!(rig.is_hit(""), expected == "stored", "{header}");
    }
}

#[test]
fn a_response_that_the_gateway_has_marked_is_not_stored() {
    let rig = Rig::new(r#"{"public": true, "override": true, "ttl": "1h"}"#);
    let mut personal = response(PUBLIC, "");
    personal.extensions_mut().insert(NotShared);
    let mut unframed = response(PUBLIC, "");
    unframed.extensions_mut().insert(Unframed);

    for (marked, expected) in [(personal, "detail=personal"), (unframed, "detail=unframed")] {
        let answer = rig.reply_as(Author::Target, rig.send(""), marked);
        assert_eq!(answer.outcome(), expected);
        assert!(!rig.is_hit(""));
    }
}

#[test]
fn only_the_answer_of_a_target_to_get_is_stored() {
    for (author, request) in [
        (Author::Policy, "GET /"),
        (Author::Gateway, "GET /"),
        (Author::Target, "HEAD /"),
        (Author::Target, "OPTIONS /"),
        (Author::Target, "upgrade: websocket"),
    ] {
        let rig = Rig::new("{}");
        let tagged = response(&format!("{PUBLIC}\nsurrogate-key: a"), "");
        let answer = rig.reply_as(author, rig.send(request), tagged);
        assert!(!answer.headers.contains_key("surrogate-key"), "{request}");
        assert!(!rig.is_hit(""), "{author:?} {request}");
    }
}

#[test]
fn only_a_copy_for_the_caller_ignores_a_private_that_the_gateway_has_added() {
    let by_consumer = r#"{"by": "consumer"}"#;
    for (fields, directives, is_added, expected) in [
        (by_consumer, "private", true, "stored"),
        (by_consumer, "private", false, "detail=private"),
        (by_consumer, "no-store, private", true, "detail=no-store"),
        (r#"{"public": true}"#, "private", true, "detail=private"),
    ] {
        let rig = Rig::new(fields);
        let mut private = response(&format!("{FRESH}, {directives}"), "");
        if is_added {
            private.extensions_mut().insert(AddedPrivate);
        }
        let answer = rig.reply_as(Author::Target, rig.send_with("", as_ann), private);
        assert_eq!(answer.outcome(), expected, "{fields} {is_added}");
    }
}

#[test]
fn a_hit_has_no_header_that_was_meant_for_the_first_client() {
    let rig = Rig::new(r#"{"set_cookie": "strip"}"#);
    let names = [
        "set-cookie",
        "proxy-authenticate",
        "proxy-authentication-info",
        "trailer",
        "surrogate-key",
    ];
    let lines = names.map(|name| format!("{name}: a")).join("\n");
    let first = rig.reply(rig.send(""), &format!("{FRESH}\n{lines}"), "");
    assert!(!first.headers.contains_key("set-cookie"));

    let hit = rig.send("").answer();
    for name in names {
        assert!(!hit.headers.contains_key(name), "{name}");
    }
    assert_eq!(hit.headers.get_all("cache-status").iter().count(), 1);
}

#[test]
fn the_cookies_of_a_response_are_kept_on_request() {
    let rig = Rig::new(r#"{"set_cookie": "store"}"#);
    rig.store("", &format!("{FRESH}\nset-cookie: a=b"));
    assert_eq!(rig.send("").answer().headers["set-cookie"], "a=b");
}

#[test]
fn a_request_with_a_cookie_neither_gets_nor_removes_a_page_that_is_not_public() {
    let rig = Rig::new("{}");
    rig.store("", FRESH);
    let own = rig.reply(rig.send("cookie: a=b"), FRESH, "own");
    assert_eq!(own.outcome(), "detail=identified");
    assert_eq!(rig.send("").answer().body, "old");
}

#[test]
fn a_page_keeps_its_16_newest_variants() {
    let rig = Rig::new("{}");
    let head = format!("{FRESH}\nvary: x-plan");
    for plan in 0..=16 {
        rig.store(&format!("x-plan: {plan}"), &head);
    }
    let hits = ["x-plan: 0", "x-plan: 1", "x-plan: 16"].map(|request| rig.is_hit(request));
    assert_eq!(hits, [false, true, true]);
}

#[test]
fn a_new_response_replaces_only_its_own_variant() {
    let rig = Rig::new("{}");
    let head = format!("{STALE}\nvary: x-plan");
    for request in ["x-plan: a", "x-plan: b", "x-plan: a"] {
        rig.store(request, &head);
    }
    let (_, page) = rig.cache.node.store.pages().next().unwrap();
    assert_eq!(page.variants().len(), 2);

    rig.reply(rig.send("x-plan: a"), "404", "");
    assert!(!rig.send("x-plan: a").is_revalidation());
    assert!(rig.send("x-plan: b").is_revalidation());
}

#[test]
fn the_body_and_the_headers_of_a_page_count_towards_the_memory_of_the_cache() {
    let rig = Rig::new("{}");
    let text = "a".repeat(10_000);
    let head = format!("{FRESH}\nvary: x-plan\nx-long: {text}");
    rig.reply(
        rig.send(&format!("GET /{text}\nx-plan: {text}")),
        &head,
        &text,
    );

    let node = &rig.cache.node;
    assert!(node.store.bytes() > 40_000, "{}", node.store.bytes());
    assert!(node.memory.used_bytes() >= 10_000);
    assert_eq!(node.bytes_max, 7 << 17, "an eighth is for arriving bodies");
}

#[test]
fn only_a_successful_change_removes_its_page_and_is_announced() {
    let call = "POST /\ncontent-type: application/grpc";
    for (request, author, status, is_removed) in [
        ("POST /", Author::Target, "200", true),
        ("PUT /", Author::Target, "204", true),
        ("DELETE /", Author::Target, "303", true),
        ("POST /", Author::Target, "403", false),
        ("POST /", Author::Target, "500", false),
        ("POST /", Author::Gateway, "302", false),
        ("OPTIONS /", Author::Target, "200", false),
        ("TRACE /", Author::Target, "200", false),
        (call, Author::Target, "200", false),
    ] {
        let rig = Rig::new("{}");
        let (sender, mut announced) = tokio::sync::mpsc::channel(8);
        rig.cache.node.changed_pages.set(sender).unwrap();
        rig.store("", FRESH);

        rig.reply_as(author, rig.send(request), response(status, ""));
        assert_eq!(rig.is_hit(""), !is_removed, "{request} {status}");
        let mark = is_removed.then(|| Mark::url("h", "/"));
        assert_eq!(announced.try_recv().ok(), mark, "{request} {status}");
    }
}

#[test]
fn a_purged_response_is_not_inserted_and_a_sweep_frees_the_stored_ones() {
    let rig = Rig::new("{}");
    let node = &rig.cache.node;
    rig.store("GET /a", FRESH);
    let under_way = rig.send("GET /b");
    rig.purge(PurgeKind::Hard);
    rig.reply(under_way, FRESH, "old");
    assert_eq!(node.store.len(), 1);

    rig.store("GET /c", FRESH);
    node.remove_purged();
    assert_eq!(node.store.len(), 1);
    assert!(rig.is_hit("GET /c"));
}

#[test]
fn a_response_of_a_target_that_has_left_the_config_is_removed() {
    let rig = Rig::new("{}");
    rig.store("", FRESH);
    rig.chain.has_targets.set(false);
    assert!(!rig.is_hit(""));
    assert_eq!(rig.cache.node.store.len(), 0);
}

#[test]
fn only_a_whole_body_shares_its_compressed_forms_which_have_a_limit_and_a_weight() {
    let rig = Rig::new(r#"{"max": "100B"}"#);
    rig.store("", FRESH);
    let forms = |request: &str| {
        let sent = rig.send_with(&format!("{request}\naccept-encoding: gzip"), |exchange| {
            exchange.hooks.notes.insert(MayBeCompressed);
        });
        let Verdict::Respond(response) = sent.verdict else {
            panic!("{request} is no hit");
        };
        response.body().encoded()
    };
    assert!(forms("range: bytes=0-1").is_none());
    assert!(forms("HEAD /").is_none());

    let whole = forms("GET /").unwrap();
    let gzip = Form {
        encoding: "gzip",
        level: 1,
    };
    let before = rig.cache.node.store.bytes();
    for (length, is_kept) in [(101, false), (100, true)] {
        let compressed = ResponseBody::full(Bytes::from(vec![0; length]));
        let _reading = rig.run(|| whole.keep(gzip, compressed));
        assert_eq!(whole.find(gzip).is_some(), is_kept, "{length}");
    }
    assert_eq!(rig.cache.node.store.bytes(), before + 100);
}

#[test]
fn without_headers_clients_learn_nothing_about_the_cache() {
    let rig = Rig::new(r#"{"headers": false}"#);
    let miss = rig.reply(rig.send(""), FRESH, "");
    let hit = rig.send("").answer();
    let bypass = rig.reply(rig.send("POST /"), "200", "");
    for answer in [miss, hit, bypass] {
        assert!(!answer.headers.contains_key("cache-status"));
    }
}

#[test]
fn each_way_to_store_a_page_keeps_its_variant_and_all_its_marks() {
    const REQUEST: &str = "GET /a/b\nx-plan: a";
    let page = format!("{FRESH}\nvary: x-plan\nsurrogate-key: red");
    let stale = format!("{STALE}\nvary: x-plan\nsurrogate-key: red");
    let marks = [
        Mark::route("all"),
        Mark::url("h", "/a/b"),
        Mark::prefix("h", "/a/").unwrap(),
        Mark::tag("red"),
    ];

    for way in ["miss", "revalidation", "refresh", "range"] {
        for mark in marks {
            let rig = Rig::new("{}");
            match way {
                "miss" => rig.store(REQUEST, &page),
                "revalidation" => {
                    rig.store(REQUEST, &stale);
                    rig.reply(rig.send(REQUEST), "304\ncache-control: max-age=3600", "");
                }
                "refresh" => {
                    rig.store(REQUEST, &page);
                    rig.purge(PurgeKind::Soft);
                    rig.send(REQUEST);
                    rig.reply(rig.background().unwrap(), &page, "old");
                }
                _ => {
                    let part = "206\ncontent-range: bytes 0-0/3\ncache-control: max-age=3600";
                    rig.reply(rig.send(&format!("{REQUEST}\nrange: bytes=0-0")), part, "o");
                    rig.reply(rig.background().unwrap(), &page, "old");
                }
            }

            assert!(rig.is_hit(REQUEST), "{way}");
            assert!(!rig.is_hit("GET /a/b"), "{way}");
            rig.cache.node.purges.add(mark, PurgeKind::Hard);
            assert!(!rig.is_hit(REQUEST), "{way} {mark:?}");
        }
    }
}

#[test]
fn a_lifetime_is_guessed_only_on_request() {
    let head = "200\nlast-modified: Sun, 06 Nov 1994 08:49:37 GMT";
    for (fields, is_hit) in [("{}", false), (r#"{"heuristic": 0.1}"#, true)] {
        let rig = Rig::new(fields);
        rig.reply(rig.send(""), head, "");
        assert_eq!(rig.is_hit(""), is_hit, "{fields}");
    }
}

#[test]
fn a_hit_has_the_date_and_the_age_of_the_target() {
    let rig = Rig::new("{}");
    let date = "Thu, 18 Aug 2050 02:01:18 GMT";
    rig.store("", &format!("{FRESH}\nage: 100\ndate: {date}"));
    let hit = rig.send("").answer();
    assert_eq!(hit.headers["date"], date);
    let age_s: u32 = hit.headers["age"].to_str().unwrap().parse().unwrap();
    assert!(age_s >= 100, "{age_s}");
}
