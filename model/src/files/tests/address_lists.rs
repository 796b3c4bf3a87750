//! Tests of reading and checking address lists.

use super::{
    checks::{assert_accepted, assert_refused, check, check_with},
    *,
};
use crate::address_list::{NETWORKS_FILE, NETWORKS_MAX};

fn check_text(config: &Config, text: &str, spec: Value) -> Vec<String> {
    check_with(config, Kind::AddressList, &[(NETWORKS_FILE, text)], spec)
}

/// Returns a config in which each of these lists has this text.
fn with_lists(names: &[String], text: &str, mut spec: Value) -> Config {
    let mut config = Config::default();
    spec["digest"] = json!(assume(&mut config, &PLATFORM, &[(NETWORKS_FILE, text)]));
    let ops = names.iter().map(|name| put(Kind::AddressList, name, &spec));
    config.with_ops(&Vec::from_iter(ops))
}

#[test]
fn a_list_is_read_across_its_chunks_and_its_files_are_in_use() {
    let lines = (0..40_000).map(|number| format!("2001:db8::{number:x}:1/128\n"));
    let text = Vec::from_iter(lines).concat().replace("::0:1/", "::1/");
    assert_ne!(text.as_bytes()[CHUNK_BYTES - 1], b'\n');

    let config = with_lists(&["a".to_owned()], &text, json!({}));
    let read = config.read_address_list(&name("a")).unwrap();
    assert!(read.to_lines() == text);
    let in_use = config.versions_in_use(&PLATFORM, Timestamp::from_millis(0));
    assert_eq!(in_use.len(), 1);
}

#[test]
fn a_node_accepts_only_one_file_with_a_network_in_each_line() {
    let config = Config::default();
    let refusal = "a.digest: the files are no address list";
    assert_accepted(&check_text(&config, "192.0.2.0/24\n", json!({})));
    let too_many = "::\n".repeat(NETWORKS_MAX + 1);
    for text in ["", "::1\n\n", "::1 # a\n", "::1\n::2", too_many.as_str()] {
        assert_refused(&check_text(&config, text, json!({})), refusal);
    }

    let files = [("a.txt", "::1\n"), (NETWORKS_FILE, "::1\n")];
    for files in [&files[..1], &files[..]] {
        let violations = check_with(&config, Kind::AddressList, files, json!({}));
        assert_refused(&violations, refusal);
    }
    let unknown = json!({"digest": Digest::new(b"")});
    let violations = check(&config, Kind::AddressList, &unknown);
    assert_refused(&violations, "gwctl address-list get a");
}

#[test]
fn a_field_for_reading_the_file_cannot_change_without_it() {
    let text = "10.0.0.0/7\n";
    let config = with_lists(&["a".to_owned()], text, json!({"countries": ["AT", "CH"]}));
    let check = |spec: Value| check_text(&config, text, spec);
    assert_accepted(&check(
        json!({"countries": ["ch", "AT"], "private": "keep"}),
    ));
    assert_accepted(&check(json!({})));
    assert_refused(&check(json!({"countries": ["AT"]})), "a.countries: only");
    assert_refused(&check(json!({"private": "skip"})), "a.private: skip only");

    let fewer = json!({"countries": ["AT"], "private": "skip"});
    assert_accepted(&check_text(&config, "11.0.0.0/8\n", fewer));
}

#[test]
fn a_file_counts_for_each_list_of_its_owner() {
    let mebibyte = "203.0.113.10/32\n".repeat(1 << 16);
    let names = Vec::from_iter((0..64).map(|number| format!("l{number}")));
    let add_to = |names: &[String]| {
        let config = with_lists(names, &mebibyte, json!({}));
        check_text(&config, "::1\n", json!({}))
    };
    assert_accepted(&add_to(&names[1..]));
    assert_refused(&add_to(&names), "a: does not fit");
}
