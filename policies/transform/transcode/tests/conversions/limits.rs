//! The limits of conversions, and the forms of messages that encoders rarely write.

use std::sync::LazyLock;

use transcode::{
    Call, ConversionBudget, Exceeded, Format, InvalidReply, InvalidRequest, Match, Options, Schema,
    Style,
};

use crate::{frame, to_frames, to_json};

const PROTO: &str = r#"
syntax = "proto3";
import "google/protobuf/any.proto";
import "google/protobuf/field_mask.proto";
import "google/protobuf/struct.proto";
service Shop { rpc Put(Item) returns (Item); }
message List { repeated Item lines = 1; }
message Item {
  string name = 1;
  google.protobuf.Any extra = 2;
  google.protobuf.Struct meta = 3;
  map<string, List> lists = 4;
  Item parent = 5;
  repeated Item lines = 6;
  repeated sint32 numbers = 7;
  oneof cost { int32 price = 8; Item offer = 9; }
  google.protobuf.FieldMask mask = 10;
  map<int32, bytes> images = 11;
}"#;

static SCHEMA: LazyLock<Schema> =
    LazyLock::new(|| Schema::compile(&[("shop.proto", PROTO)]).unwrap());

fn put() -> Call {
    let Match::Call(call) = SCHEMA.find("POST", "/Shop/Put") else {
        panic!()
    };
    call
}

fn request(body: &str) -> Result<Vec<u8>, InvalidRequest> {
    to_frames(&put(), "", body, Options::default())
}

fn response(message: &[u8], has_defaults: bool) -> Result<String, InvalidReply> {
    let json = to_json(
        &mut put().reply(
            Format::List,
            Style {
                has_defaults,
                ..Style::default()
            },
            1 << 20,
        ),
        &frame(message),
        usize::MAX,
    )?;
    Ok(String::from_utf8(json).unwrap())
}

/// Returns a record with a length.
fn record(number: u8, content: &[u8]) -> Vec<u8> {
    let mut bytes = vec![(number << 3) | 2];
    let mut length = content.len();
    while length >= 0x80 {
        bytes.push(0x80 | u8::try_from(length & 0x7f).unwrap());
        length >>= 7;
    }
    bytes.push(u8::try_from(length).unwrap());
    [&bytes, content].concat()
}

fn any(item: &[u8]) -> Vec<u8> {
    [record(1, b"a/Item"), record(2, item)].concat()
}

/// Returns an item in `count` values of `Any`, each of which is in `parents` levels of `parent`.
fn nested_message(count: usize, parents: usize) -> Vec<u8> {
    (0..count).fold(Vec::new(), |item, _| {
        (0..parents).fold(record(2, &any(&item)), |item, _| record(5, &item))
    })
}

/// Returns the same as JSON, with each type after the members.
fn nested_json(count: usize, parents: usize) -> String {
    let open = format!(r#"{}"extra":{{"#, r#""parent":{"#.repeat(parents));
    let close = format!(r#","@type":"a/Item"}}{}"#, "}".repeat(parents));
    format!(
        r#"{{{}"name":""{}}}"#,
        open.repeat(count),
        close.repeat(count)
    )
}

#[test]
fn depth_is_counted_across_any() {
    for (count, parents) in [(49, 0), (1, 97), (9, 9)] {
        let message = nested_message(count, parents);
        assert!(response(&message, true).is_ok());
        assert_eq!(request(&nested_json(count, parents)), Ok(frame(&message)));
    }
    for (count, parents) in [(50, 0), (1, 98), (30, 90), (2_000, 0)] {
        assert_eq!(
            response(&nested_message(count, parents), false),
            Err(Exceeded::Depth.into())
        );
        assert_eq!(
            request(&nested_json(count, parents)),
            Err(Exceeded::Depth.into())
        );
    }

    let lists = format!(
        r#"{{"meta":{{"a":{}{}}}}}"#,
        "[".repeat(50_000),
        "]".repeat(50_000)
    );
    assert_eq!(request(&lists), Err(Exceeded::Depth.into()));
}

#[test]
fn unknown_groups_are_skipped_up_to_the_same_depth() {
    let groups = |levels| [vec![0x7b; levels], vec![0x7c; levels]].concat();
    assert_eq!(response(&groups(100), false).unwrap(), "{}");
    assert_eq!(response(&groups(50_000), false), Err(InvalidReply::Message));
}

#[test]
fn details_that_are_too_deep_keep_only_their_type() {
    let status = SCHEMA.status(
        3,
        "",
        Some(&record(3, &any(&nested_message(30, 90)))),
        Style::default(),
    );
    assert_eq!(status.details, [serde_json::json!({"@type": "a/Item"})]);
    assert_eq!(
        SCHEMA
            .status(3, "", Some(&record(3, b"").repeat(5_000)), Style::default())
            .details
            .len(),
        100
    );
}

/// Converts a request, and returns the memory that the meter has seen.
fn measure(body: &str, work: usize) -> Result<usize, InvalidRequest> {
    let mut total = 0;
    let mut meter = |bytes: usize| {
        total += bytes;
        true
    };
    let budget = ConversionBudget {
        work,
        bytes: 4 * body.len(),
        meter: &mut meter,
    };
    put().request("", "", body.as_bytes(), Options::default(), budget)?;
    Ok(total)
}

#[test]
fn work_and_memory_of_requests_are_linear() {
    let zeros = format!(r#"{{"meta":{{"a":[{}0]}}}}"#, "0,".repeat(10_000));
    assert_eq!(
        measure(&zeros, 64 * zeros.len()),
        Err(Exceeded::Size.into())
    );

    let late = format!(
        r#"{{"lists":{{"{}":{{"lines":[{}1]}}}}}}"#,
        "k".repeat(20_000),
        "{},".repeat(6_000)
    );
    let error = measure(&late, 16 * late.len()).unwrap_err().to_string();
    assert!(error.ends_with("kk…` must be an object."), "{error}");

    // Each `Any` looks for its type in all of its content.
    let deep = nested_json(40, 0).replace(
        r#""name":"""#,
        &format!(r#""numbers":[{}0]"#, "0,".repeat(10_000)),
    );
    assert_eq!(measure(&deep, 64 * deep.len()), Err(Exceeded::Work.into()));

    let line = r#"{"name":"a name","numbers":[1,2],"meta":{"size":7,"color":"red"}}"#;
    let ordinary = format!(r#"{{"lines":[{}]}}"#, [line; 1_000].join(","));
    assert!(measure(&ordinary, 16 * ordinary.len()).unwrap() <= 2 * ordinary.len());
}

#[test]
fn a_response_waits_for_a_budget_that_suffices() {
    let mut reply = put().reply(
        Format::List,
        Style {
            has_defaults: true,
            ..Style::default()
        },
        1 << 20,
    );
    reply.push(&frame(&record(6, b"").repeat(5_000)));

    let mut convert = |work, bytes, is_wanted: bool| {
        reply.convert(ConversionBudget {
            work,
            bytes,
            meter: &mut |_| is_wanted,
        })
    };
    assert_eq!(
        convert(100_000, usize::MAX, true),
        Err(Exceeded::Work.into())
    );
    assert_eq!(
        convert(usize::MAX, 80_000, true),
        Err(Exceeded::Size.into())
    );
    assert_eq!(
        convert(usize::MAX, usize::MAX, false),
        Err(Exceeded::Meter.into())
    );
    assert!(convert(usize::MAX, usize::MAX, true).unwrap().len() > 80_000);
    let alternating = [record(6, b""), record(1, b"")].concat().repeat(40_000);
    assert_eq!(response(&alternating, false), Err(Exceeded::Size.into()));
}

#[test]
fn records_can_be_repeated_and_in_any_order() {
    let a = record(1, b"a");
    let b = record(1, b"b");
    for (records, json) in [
        (
            vec![
                a.clone(),
                b"\x38\x01".to_vec(),
                b.clone(),
                record(7, b"\x02"),
            ],
            r#"{"name":"b","numbers":[-1,1]}"#,
        ),
        (
            vec![record(5, &a), record(1, b""), record(5, b"\x40\x00")],
            r#"{"parent":{"name":"a","price":0}}"#,
        ),
        (vec![record(9, &a), b"\x40\x07".to_vec()], r#"{"price":7}"#),
        (
            vec![record(9, &a), b"\x40\x07".to_vec(), record(9, b"")],
            r#"{"offer":{}}"#,
        ),
        (
            vec![record(7, b""), record(11, b""), record(15, b"\xff")],
            r#"{"images":{"0":""}}"#,
        ),
    ] {
        assert_eq!(response(&records.concat(), false).unwrap(), json);
    }
}

#[test]
fn well_known_types_survive_both_directions() {
    for json in [
        r#"{"extra":{"@type":"a/Item","name":"\"ä\n"},"meta":{"a":[1.5,null,"b",true,{},[]]}}"#,
        r#"{"extra":{"@type":"a/google.protobuf.Duration","value":"1.500s"},"mask":"a.bC,d"}"#,
        r#"{"extra":{},"lists":{"":{"lines":[{}]}},"images":{"-1":"AQI="}}"#,
    ] {
        assert_eq!(response(&request(json).unwrap()[5..], false).unwrap(), json);
    }
}
