//! When a range fills the cache, and how ranges and conditions apply to a stored response.

use super::*;

const RANGE: &str = "range: bytes=0-1";
const PART: &str = "206\ncontent-range: bytes 0-1/4\ncache-control: max-age=3600";

#[test]
fn only_a_part_of_a_storable_page_is_completed_in_the_background() {
    let private = format!("{PART}, private");
    let too_large = PART.replace("/4", "/5");
    let of_unknown_length = PART.replace("/4", "/*");
    let as_200 = PART.replace("206", "200");
    for (request, head, expected) in [
        (RANGE, PART, "detail=filling"),
        (RANGE, as_200.as_str(), "detail=filling"),
        (RANGE, private.as_str(), "detail=private"),
        (RANGE, too_large.as_str(), "detail=too-large"),
        (RANGE, of_unknown_length.as_str(), "detail=status"),
        ("range: bytes=0-1\ncookie: a=b", PART, "detail=identified"),
        ("", PART, "detail=status"),
    ] {
        let rig = Rig::new(r#"{"max": "4B"}"#);
        let answer = rig.reply(rig.send(request), head, "ab");
        assert_eq!((answer.outcome(), &*answer.body), (expected, "ab"));
        let is_filling = rig.background().is_some();
        assert_eq!(is_filling, expected == "detail=filling", "{head}");
        assert!(!rig.is_hit(""), "{head}");
    }
}

#[test]
fn a_part_becomes_the_page_only_if_it_has_all_bytes() {
    for (range, body, expected) in [
        ("0-3/4", "abcd", "stored"),
        ("0-3/4", "ab", "detail=filling"),
        ("1-4/4", "abcd", "detail=filling"),
    ] {
        let rig = Rig::new("{}");
        let answer = rig.reply(rig.send(RANGE), &PART.replace("0-1/4", range), body);
        assert_eq!(answer.outcome(), expected, "{range} {body}");
        if expected == "stored" {
            let hit = rig.send("").answer();
            assert_eq!((hit.status, &*hit.body), (200, "abcd"));
            assert!(!hit.headers.contains_key("content-range"));
        }
    }
}

#[test]
fn a_whole_page_from_the_background_is_judged_like_any_other() {
    let private = format!("{FRESH}, private");
    for (author, head, is_purged, is_stored) in [
        (Author::Target, FRESH, false, true),
        (Author::Target, FRESH, true, false),
        (Author::Target, private.as_str(), false, false),
        (Author::Policy, FRESH, false, false),
        (Author::Gateway, FRESH, false, false),
    ] {
        let rig = Rig::new("{}");
        rig.reply(rig.send(RANGE), PART, "ab");
        let whole = rig.background().unwrap();
        assert!(!whole.headers.contains_key("range"));
        if is_purged {
            rig.purge(PurgeKind::Hard);
        }
        rig.reply_as(author, whole, response(head, "abcd"));
        assert_eq!(rig.is_hit(""), is_stored, "{author:?} {head} {is_purged}");
    }
}

#[test]
fn parts_cause_one_fetch_of_a_page_that_turns_out_to_be_unstorable() {
    let rig = Rig::new("{}");
    for sent in [rig.send(RANGE), rig.send(RANGE)] {
        rig.reply(sent, PART, "ab");
    }
    let whole = rig.background().unwrap();
    rig.reply(whole, "200\ncache-control: no-store", "abcd");

    let later = rig.reply(rig.send(RANGE), PART, "ab");
    assert_eq!(later.outcome(), "detail=no-store");
    assert!(rig.background().is_none());

    // An expired reason does not count.
    let key = rig.prepare("GET /other", unchanged).unwrap().key;
    let long_ago = Timestamp::from_secs(1_000);
    let node = &rig.cache.node;
    node.record_unstorable(&key, Unstorable::NoStore, true, long_ago);
    let other = rig.reply(rig.send(&format!("GET /other\n{RANGE}")), PART, "ab");
    assert_eq!(other.outcome(), "detail=filling");
}

#[test]
fn a_whole_page_in_answer_to_a_range_is_stored() {
    Rig::new("{}").store(RANGE, FRESH);
}

#[test]
fn a_part_is_not_completed_without_a_permit() {
    let rig = Rig::new("{}");
    rig.cache.node.refreshes.close();
    let answer = rig.reply(rig.send(RANGE), PART, "ab");
    assert_eq!(answer.outcome(), "detail=status");
    assert!(rig.background().is_none());
}

#[test]
fn conditions_and_ranges_do_not_apply_to_a_stored_error() {
    let rig = Rig::new("{}");
    rig.store("", "404\ncache-control: max-age=3600\netag: \"a\"");
    for request in [RANGE, "if-none-match: \"a\""] {
        let hit = rig.send(request).answer();
        assert_eq!((hit.status, &*hit.body), (404, "old"), "{request}");
    }
}

#[test]
fn a_range_has_neither_the_length_nor_the_digest_of_the_whole_content() {
    let rig = Rig::new("{}");
    rig.store(
        "",
        &format!("{FRESH}\ncontent-length: 3\ncontent-digest: a\nrepr-digest: b"),
    );
    for (request, status) in [(RANGE, 206), ("range: bytes=9-", 416)] {
        let hit = rig.send(request).answer();
        assert_eq!(hit.status, status);
        assert!(!hit.headers.contains_key("content-digest"), "{request}");
        assert!(hit.headers.contains_key("repr-digest"), "{request}");
        let length = hit.headers.get("content-length");
        assert!(length.is_none_or(|length| length == "2"), "{request}");
    }
}
