//! Tests of reading address lists, with a writer for small databases.

use std::net::{IpAddr, Ipv4Addr};

use base::cidr::Cidr;
use serde_json::{Value, json};

use super::*;

/// Where a branch of a database's search tree leads.
#[derive(Clone, Copy)]
enum Branch {
    Empty,
    Node(usize),
    Record { offset: usize },
}

/// Appends short texts and small maps in the format of a database.
fn encode(value: &Value, to: &mut Vec<u8>) {
    let header = |kind: u8, length: usize| (kind << 5) | u8::try_from(length).unwrap();
    if let Some(text) = value.as_str() {
        to.push(header(2, text.len()));
        to.extend(text.as_bytes());
        return;
    }

    let fields = value.as_object().unwrap();
    to.push(header(7, fields.len()));
    for (name, value) in fields {
        encode(&json!(name), to);
        let Some(number) = value.as_u64() else {
            encode(value, to);
            continue;
        };
        // Only the metadata has numbers, and each has a fixed type.
        match name.as_str() {
            "build_epoch" => to.extend([header(0, 2), 2]),
            "node_count" => to.push(header(6, 2)),
            _ => to.push(header(5, 2)),
        }
        to.extend(u16::try_from(number).unwrap().to_be_bytes());
    }
}

fn insert(tree: &mut Vec<[Branch; 2]>, address: u128, bits: u8, end: Branch) {
    let side = |depth: u8| usize::from((address >> (127 - depth)) & 1 == 1);
    let mut node = 0;
    for depth in 0..bits - 1 {
        if let Branch::Node(next) = tree[node][side(depth)] {
            node = next;
        } else {
            tree[node][side(depth)] = Branch::Node(tree.len());
            node = tree.len();
            tree.push([Branch::Empty; 2]);
        }
    }
    tree[node][side(bits - 1)] = end;
}

/// Writes an IPv6 database with the usual aliases of IPv4. The first network must be IPv4, so that
/// node 96 is the root of that family.
fn database(records: &[(&str, Value)]) -> Vec<u8> {
    let mut tree = vec![[Branch::Empty; 2]];
    let mut data = Vec::new();
    for (network, record) in records {
        let network: Cidr = network.parse().unwrap();
        let (address, bits) = match network.address() {
            IpAddr::V4(address) => (u128::from(address.to_bits()), network.bits() + 96),
            IpAddr::V6(address) => (address.to_bits(), network.bits()),
        };
        let offset = data.len();
        insert(&mut tree, address, bits, Branch::Record { offset });
        encode(record, &mut data);
    }
    insert(&mut tree, 0xffff << 32, 96, Branch::Node(96));
    insert(&mut tree, 0x2002 << 112, 16, Branch::Node(96));

    let separator = [0_u8; 16];
    let mut bytes = Vec::new();
    for branch in tree.iter().flatten() {
        let pointer = match *branch {
            Branch::Empty => tree.len(),
            Branch::Node(node) => node,
            Branch::Record { offset } => tree.len() + separator.len() + offset,
        };
        bytes.extend(u32::try_from(pointer).unwrap().to_be_bytes());
    }
    bytes.extend(separator);
    bytes.extend(data);
    bytes.extend(b"\xab\xcd\xefMaxMind.com");
    let metadata = json!({
        "binary_format_major_version": 2,
        "binary_format_minor_version": 0,
        "build_epoch": 1,
        "database_type": "Test",
        "description": {},
        "ip_version": 6,
        "node_count": tree.len(),
        "record_size": 32,
    });
    encode(&metadata, &mut bytes);
    bytes
}

/// Returns a database with the records of several vendors.
fn world() -> Vec<u8> {
    let code = |code: &str| json!({"iso_code": code});
    database(&[
        ("192.0.2.0/25", json!({"country": code("AT")})),
        ("192.0.2.128/25", json!({"registered_country": code("AT")})),
        (
            "198.51.100.0/24",
            json!({"country": code("GB"), "registered_country": code("AT")}),
        ),
        (
            "203.0.113.0/24",
            json!({"country": "Switzerland", "country_code": "CH"}),
        ),
        ("2001:db8::/48", json!({"country": "CH"})),
        ("2001:db8:1::/48", json!({"continent": "EU"})),
    ])
}

fn read_file(name: &str, bytes: &[u8], spec: Value) -> Result<String, String> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join(name);
    fs::write(&path, bytes).unwrap();
    let list: AddressList = serde_json::from_value(spec).unwrap();
    read(&path, &list).map_err(|error| error.text)
}

#[track_caller]
fn assert_refused(name: &str, bytes: &[u8], spec: Value, cause: &str) {
    let error = read_file(name, bytes, spec).unwrap_err();
    assert!(error.contains(&format!("/{name}: {cause}")), "{error}");
}

#[test]
fn a_country_has_its_networks_once_and_in_the_format_of_each_vendor() {
    for (countries, lines) in [
        (json!(["AT"]), "192.0.2.0/24\n"),
        (json!(["gb"]), "198.51.100.0/24\n"),
        (json!(["CH", "ch"]), "203.0.113.0/24\n2001:db8::/48\n"),
    ] {
        let read = read_file("a.db", &world(), json!({"countries": countries}));
        assert_eq!(read.unwrap(), lines);
    }
}

#[test]
fn countries_need_a_whole_database_that_has_each_of_them() {
    let world = world();
    let of = |codes: &[&str]| json!({"countries": codes});
    assert_refused("a", &world, json!({}), "is a database: choose");
    assert_refused("a", &world, of(&["AT", "XY"]), "has no country \"XY\"");
    let united_kingdom = "has no country \"UK\": the United Kingdom is GB";
    assert_refused("a", &world, of(&["uk"]), united_kingdom);
    assert_refused("a", b"192.0.2.1\n", of(&["AT"]), "is a text, but");
    assert_refused("a", &world[..500], of(&["AT"]), "is no MaxMind database");
    assert_refused("a.mmdb", b"", json!({}), "is no MaxMind database");

    let cut = &world[..world.len() - 9];
    assert_refused("a", cut, of(&["AT"]), "can't be read as a MaxMind");
}

#[test]
fn a_failed_download_is_refused_with_its_cause() {
    for (bytes, cause) in [
        (&b""[..], "has no network"),
        (b"; This list has moved\n; EOF\n", "has no network"),
        (b"\n<!DOCTYPE html>\n<title>404</title>", "is HTML"),
        (b"{\"cidr\":\"192.0.2.0/24\"}\n", "is JSON"),
        (b"\x1f\x8b\x08\0", "is a gzip file"),
        (b"PK\x03\x04\0", "is a ZIP file"),
        (b"192.0.2.1\nToo many requests\n", "line 2: \"Too many"),
        (b"192.0.2.1\n# K\xe4se\n", "line 2 has bytes that are not"),
    ] {
        assert_refused("drop.txt", bytes, json!({}), cause);
    }
}

#[test]
fn only_skip_drops_the_private_ranges() {
    let text = b"10.0.0.0/7\n127.0.0.1\nfd00::/8\n";
    let read = |spec: Value| read_file("a", text, spec).unwrap();
    assert_eq!(read(json!({"private": "skip"})), "11.0.0.0/8\n");
    assert_eq!(read(json!({})), "10.0.0.0/7\n127.0.0.1/32\nfd00::/8\n");
    assert_eq!(read(json!({})), read(json!({"private": "keep"})));

    let skip = json!({"private": "skip"});
    assert_refused("a", b"192.168.0.0/24\n", skip, "has only private ranges");
}

#[test]
fn a_folder_is_the_union_of_its_visible_files() {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in [("a", "192.0.2.0/25"), ("b", "192.0.2.128/25"), (".c", "x")] {
        fs::write(folder.path().join(name), text).unwrap();
    }
    let lines = read(folder.path(), &AddressList::default()).unwrap();
    assert_eq!(lines, "192.0.2.0/24\n");
}

#[test]
fn a_list_has_at_most_a_million_networks() {
    let even = (0_u32..).step_by(2).take(NETWORKS_MAX + 1);
    let addresses = even.map(|bits| IpAddr::V4(Ipv4Addr::from_bits(bits)));
    let error = to_lines(addresses.map(Cidr::from).collect(), None).unwrap_err();
    assert!(error.starts_with("has 1000001 networks"), "{error}");
}
