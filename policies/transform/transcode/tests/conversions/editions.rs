//! Files of edition 2023.

use transcode::{Format, Match, Options, Schema, Style};

use crate::{frame, to_frames, to_json};

/// Asserts that JSON becomes this message, and returns the JSON for the message.
#[track_caller]
fn convert(options: &str, fields: &str, json: &str, message: &[u8]) -> String {
    let source = format!(
        "// A comment.\nedition = \"2023\"; {options}
        message M {{ {fields} }} service S {{ rpc Put(M) returns (M); }}"
    );
    let schema = Schema::compile(&[("s.proto", &*source)]).unwrap();
    let Match::Call(call) = schema.find("POST", "/S/Put") else {
        panic!()
    };
    assert_eq!(
        to_frames(&call, "", json, Options::default()).unwrap(),
        frame(message)
    );

    let json = to_json(
        &mut call.reply(Format::List, Style::default(), 100),
        &frame(message),
        100,
    );
    String::from_utf8(json.unwrap()).unwrap()
}

#[test]
fn fields_have_presence_unless_it_is_implicit() {
    let both = r#"{"a":0,"b":0}"#;
    let fields = "int32 a = 1; int32 b = 2 [features.field_presence = IMPLICIT];";
    assert_eq!(convert("", fields, both, b"\x08\0"), r#"{"a":0}"#);
    let implicit = "option features = {field_presence: IMPLICIT};";
    let fields = "int32 a = 1; int32 b = 2 [features.field_presence = EXPLICIT];";
    assert_eq!(convert(implicit, fields, both, b"\x10\0"), r#"{"b":0}"#);

    let all = r#"{"a":0,"b":{}}"#;
    assert_eq!(
        convert(
            implicit,
            "oneof o { int32 a = 1; } M b = 2;",
            all,
            b"\x08\0\x12\0"
        ),
        all
    );
}

#[test]
fn features_choose_the_encoding() {
    let fields =
        "repeated int32 a = 1; repeated int32 b = 2 [features.repeated_field_encoding = EXPANDED];";
    let json = r#"{"a":[1,2],"b":[1,2]}"#;
    assert_eq!(
        convert("", fields, json, b"\x0a\x02\x01\x02\x10\x01\x10\x02"),
        json
    );

    let delimited = "option features.message_encoding = DELIMITED; enum E { NONE = 0; ONE = 1; }";
    let json = r#"{"a":{},"b":{"k":{}},"c":"ONE"}"#;
    let message = b"\x0b\x0c\x12\x05\x0a\x01k\x12\0\x18\x01";
    assert_eq!(
        convert(
            delimited,
            "M a = 1; map<string, M> b = 2; E c = 3;",
            json,
            message
        ),
        json
    );
}

#[test]
fn the_other_forms_of_the_edition_are_accepted() {
    let options =
        "import 'google/protobuf/go_features.proto'; option features.(pb.go).api_level = API_OPAQUE;
        enum E { option features.enum_type = CLOSED; ONE = 1; TWO = 2; }";
    let fields =
        "reserved old, older; reserved 5 to 9; extensions 100 to max; E a = 1 [default = TWO];";
    assert_eq!(
        convert(options, fields, r#"{"a":1}"#, b"\x08\x01"),
        r#"{"a":"ONE"}"#
    );
    let problems = Schema::compile(&[("s.proto", "edition = '2099';")])
        .unwrap_err()
        .problems;
    assert_eq!(
        problems,
        ["s.proto:1: edition '2099' is not supported: use 2023, or proto3"]
    );
}
