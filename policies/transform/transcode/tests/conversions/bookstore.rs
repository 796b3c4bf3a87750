//! A service with all kinds of methods: requests become messages, and messages become JSON.

use std::sync::LazyLock;

use transcode::{
    Call, ConversionBudget, Format, InvalidReply, Match, Options, Schema, Status, Style,
    UnknownNames,
};

use crate::{frame, to_frames, to_json};

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    Schema::compile(&[("store/v1/books.proto", include_str!("bookstore.proto"))]).unwrap()
});

const JSON: &str = "application/json";

fn call(method: &str, path: &str) -> Call {
    match SCHEMA.find(method, path) {
        Match::Call(call) => call,
        other => panic!("{method} {path}: {other:?}"),
    }
}

/// Sends a request, and returns its message as the service sees it: `Book` and others have a method
/// that returns them.
fn request(method: &str, target: &str, body: &str) -> Result<Vec<u8>, String> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    to_frames(&call(method, path), query, body, Options::default())
        .map_err(|error| error.to_string())
}

#[test]
fn paths_lead_to_methods() {
    for (method, path, grpc) in [
        ("GET", "/v1/shelves/1/books/2", "/store.v1.Books/Get"),
        ("GET", "/v1/books/2", "/store.v1.Books/Get"),
        ("GET", "/v1/books", "/store.v1.Books/List"),
        ("GET", "/v1/books:watch", "/store.v1.Books/Watch"),
        ("POST", "/v1/books:import", "/store.v1.Books/Import"),
        ("POST", "/store.v1.Books/Plain", "/store.v1.Books/Plain"),
    ] {
        assert_eq!(call(method, path).path(), grpc);
    }
    assert!(matches!(SCHEMA.find("GET", "/v1/none"), Match::None));

    let Match::OtherMethods(methods) = SCHEMA.find("DELETE", "/v1/books/2") else {
        panic!()
    };
    assert_eq!(methods, ["GET", "PUT"]);
}

#[test]
fn paths_queries_and_bodies_become_one_message() {
    // Field 2 has the number 7, field 1 the text.
    assert_eq!(
        request("GET", "/v1/books/7", "").unwrap(),
        frame(b"\x10\x07")
    );
    assert_eq!(
        request("GET", "/v1/shelves/a/books/b%2Fc?id=7", "").unwrap(),
        frame(b"\x0a\x15shelves/a/books/b%2Fc\x10\x07")
    );

    let created = request(
        "POST",
        "/v1/shelves/a/books?dry_run=true",
        r#"{"title": "x", "authors": [{"firstName": "y"}]}"#,
    );
    assert_eq!(
        created.unwrap(),
        frame(b"\x12\x08\x12\x01x\x22\x03\x0a\x01y\x0a\x01a\x18\x01")
    );
    assert_eq!(
        request("PUT", "/v1/books/7", r#"{"id": 7, "genre": "POETRY"}"#).unwrap(),
        frame(b"\x08\x07\x18\x02")
    );
    assert_eq!(
        request("POST", "/store.v1.Books/Plain", "").unwrap(),
        frame(b"")
    );
}

#[test]
fn parameters_have_the_types_of_their_fields() {
    for (query, message) in [
        (
            "pageSize=3&page_size=4",
            Err("The query parameter `page_size` may occur only once."),
        ),
        (
            "page_size=a",
            Err("The query parameter `page_size` must be a 32-bit integer."),
        ),
        (
            "page_size=3000000000",
            Err("The query parameter `page_size` must be a 32-bit integer."),
        ),
        (
            "skip=-1",
            Err("The query parameter `skip` must be an unsigned 32-bit integer."),
        ),
        ("genres=NOVEL&genres=2", Ok(&b"\x12\x02\x01\x02"[..])),
        (
            "genres=novel",
            Err("The query parameter `genres` must be one of UNKNOWN, NOVEL, POETRY."),
        ),
        ("like.title=a+b", Ok(b"\x1a\x05\x12\x03a b")),
        (
            "like.authors.first_name=a",
            Err("The query parameter `like.authors.first_name` is unknown."),
        ),
        ("like=a", Err("The query parameter `like` is unknown.")),
        ("labels=a", Err("The query parameter `labels` is unknown.")),
        ("since=1970-01-01T00:00:07Z", Ok(b"\x22\x02\x08\x07")),
        (
            "since=yesterday",
            Err("The query parameter `since` must be a time such as 2026-01-31T12:00:00Z."),
        ),
        ("within=7s", Ok(b"\x2a\x02\x08\x07")),
        ("lent=true", Ok(b"\x32\x02\x08\x01")),
        (
            "lent=1",
            Err("The query parameter `lent` must be true or false."),
        ),
        (
            "fields=title,publishedAt",
            Ok(b"\x3a\x15\x0a\x05title\x0a\x0cpublished_at"),
        ),
        ("token=AQI%3D", Ok(b"\x42\x02\x01\x02")),
        ("stars=5", Ok(b"\x62\x02\x08\x05")),
        (
            "price_max=x",
            Err("The query parameter `price_max` must be a number."),
        ),
        ("lent=True", Ok(&b"\x32\x02\x08\x01"[..])),
        ("%24alt=json%3Benum-encoding%3Dint", Ok(b"")),
        ("none=1", Err("The query parameter `none` is unknown.")),
    ] {
        let found = request("GET", &format!("/v1/books:watch?{query}"), "");
        assert_eq!(found, message.map(frame).map_err(str::to_owned), "{query}");
    }

    let options = Options {
        unknown_query: UnknownNames::Ignore,
        ..Options::default()
    };
    let ignored = to_frames(&call("GET", "/v1/books"), "none=1&skip=1", "", options);
    assert_eq!(ignored.unwrap(), frame(b"\x58\x01"));
}

#[test]
fn errors_name_the_wrong_member() {
    for (body, error) in [
        (r#"{"id": "a"}"#, "`id` must be a 64-bit integer."),
        (r#"{"titel": "a"}"#, "`titel` is unknown."),
        (r#"{"title": 1}"#, "`title` must be a string."),
        (
            r#"{"authors": [{}, {"year_born": 1.5}]}"#,
            "`authors[1].year_born` must be a 32-bit integer.",
        ),
        (r#"{"authors": {}}"#, "`authors` must be a list."),
        (r#"{"authors": [1]}"#, "`authors[0]` must be an object."),
        (
            r#"{"copies": {"a": "x"}}"#,
            "`copies.a` must be a 32-bit integer.",
        ),
        (
            r#"{"published": 1}"#,
            "`published` must be a time such as 2026-01-31T12:00:00Z.",
        ),
        (
            r#"{"price": 1, "isFree": true}"#,
            "`isFree` can't be combined with `price`.",
        ),
        ("[]", "The body must be an object."),
        (
            "{\n\"id\": }",
            "The body is not valid JSON: see line 2, column 7.",
        ),
        ("{} 1", "The body is not valid JSON: see line 1, column 4."),
    ] {
        assert_eq!(
            request("PUT", "/v1/books/1", body).unwrap_err(),
            error,
            "{body}"
        );
    }

    let injected = request(
        "POST",
        "/v1/shelves/a/books",
        r#"{"title": "x"}, "dryRun": true"#,
    );
    assert!(injected.unwrap_err().contains("not valid JSON"));
    assert_eq!(
        request("POST", "/v1/shelves/a/books", r#"{"id": false}"#).unwrap_err(),
        "`book.id` must be a 64-bit integer."
    );
    assert_eq!(
        request("PUT", "/v1/books/x", "").unwrap_err(),
        "`id` in the path must be a 64-bit integer."
    );
    assert!(request("PUT", "/v1/books/1", &"{\"a\":".repeat(100_000)).is_err());
}

#[test]
fn a_field_gets_its_value_from_one_source() {
    for (method, target, body, error) in [
        (
            "PUT",
            "/v1/books/7",
            r#"{"id": 1}"#,
            "`id` has another value in the path.",
        ),
        (
            "PUT",
            "/v1/books/7",
            r#"{"title": "a", "title": "b"}"#,
            "`title` may occur only once.",
        ),
        (
            "PUT",
            "/v1/books/7",
            r#"{"isFree": null, "is_free": true}"#,
            "`is_free` may occur only once.",
        ),
        (
            "GET",
            "/v1/books/7?id=1",
            "",
            "The query parameter `id` is unknown.",
        ),
        (
            "GET",
            "/v1/books?stars=1&stars.value=2",
            "",
            "The query parameter `stars.value` may occur only once.",
        ),
        (
            "GET",
            "/v1/books?stars.value=1&stars=2",
            "",
            "The query parameter `stars` may occur only once.",
        ),
        (
            "GET",
            "/v1/books?like.price=1&like.isFree=true",
            "",
            "The query parameter `like.isFree` can't be combined with `price`.",
        ),
    ] {
        assert_eq!(
            request(method, target, body).unwrap_err(),
            error,
            "{target} {body}"
        );
    }
    for body in ["{}", r#"{"id": "7"}"#, r#"{"id": 0}"#, r#"{"id": null}"#] {
        assert_eq!(
            request("PUT", "/v1/books/7", body).unwrap(),
            frame(b"\x08\x07"),
            "{body}"
        );
    }
}

#[test]
fn strict_names_are_only_those_of_json() {
    let options = Options {
        has_strict_names: true,
        ..Options::default()
    };
    let create = call("POST", "/v1/shelves/a/books");
    assert!(to_frames(&create, "dryRun=true", r#"{"isFree": true}"#, options).is_ok());
    assert!(to_frames(&create, "dry_run=true", "", options).is_err());
    assert!(to_frames(&create, "", r#"{"is_free": true}"#, options).is_err());
}

#[test]
fn a_stream_of_requests_is_a_list_or_lines() {
    let messages = [frame(b"\x08\x01"), frame(b"\x08\x02")].concat();
    assert_eq!(
        request("POST", "/v1/books:import", r#"[{"id": 1}, {"id": "2"}]"#).unwrap(),
        messages
    );
    assert_eq!(
        request("POST", "/v1/books:import", "{\"id\": 1}\n{\"id\": 2}\n").unwrap(),
        messages
    );
    assert_eq!(request("POST", "/v1/books:import", "").unwrap(), b"");
    assert!(request("POST", "/v1/books:import", "[{}").is_err());
}

/// Converts a response that arrives in parts of this size.
fn reply(
    path: &str,
    format: Format,
    frames: &[u8],
    size: usize,
) -> Result<(String, String), InvalidReply> {
    let mut reply = call("GET", path).reply(format, Style::default(), 1_000);
    let json = to_json(&mut reply, frames, size)?;
    Ok((
        String::from_utf8(json).unwrap(),
        reply.content_type().to_owned(),
    ))
}

#[test]
fn messages_become_json() {
    let frames = frame(b"\x08\x07\x12\x01x\x18\x01\x22\x05\x0a\x01y\x10\x05");
    let json =
        r#"{"id":"7","title":"x","genre":"NOVEL","authors":[{"firstName":"y","yearBorn":5}]}"#;
    for size in [1, 6, 100] {
        assert_eq!(
            reply("/v1/books/7", Format::Lines, &frames, size).unwrap(),
            (json.into(), JSON.into())
        );
    }

    let all = to_json(
        &mut call("GET", "/v1/books/7").reply(
            Format::List,
            Style {
                has_defaults: true,
                ..Style::default()
            },
            100,
        ),
        &frame(b""),
        9,
    )
    .unwrap();
    assert_eq!(
        String::from_utf8(all).unwrap(),
        r#"{"id":"0","title":"","genre":"UNKNOWN","authors":[],"copies":{}}"#
    );

    let list = frame(b"\x0a\x02\x08\x07");
    assert_eq!(
        reply("/v1/books", Format::List, &list, 9).unwrap().0,
        r#"[{"id":"7"}]"#
    );
    assert_eq!(
        reply("/v1/books", Format::List, &frame(b""), 9).unwrap().0,
        "[]"
    );
}

#[test]
fn streams_have_the_form_that_the_client_wants() {
    let frames = [frame(b"\x08\x01"), frame(b"\x08\x02")].concat();
    for (format, text, kind) in [
        (Format::List, "[{\"id\":\"1\"},{\"id\":\"2\"}]", JSON),
        (
            Format::Lines,
            "{\"id\":\"1\"}\n{\"id\":\"2\"}\n",
            "application/x-ndjson",
        ),
        (
            Format::Events,
            "data: {\"id\":\"1\"}\n\ndata: {\"id\":\"2\"}\n\n",
            "text/event-stream",
        ),
    ] {
        assert_eq!(
            reply("/v1/books:watch", format, &frames, 3).unwrap(),
            (text.into(), kind.into())
        );
    }
    assert_eq!(
        reply("/v1/books:watch", Format::List, b"", 1).unwrap().0,
        "[]"
    );
}

#[test]
fn http_bodies_pass_unchanged() {
    let body = frame(b"\x0a\x09image/png\x12\x03\x00\xffx");
    let mut reply = call("GET", "/v1/books/7/cover").reply(Format::List, Style::default(), 100);
    let bytes = to_json(&mut reply, &body, 100).unwrap();
    assert_eq!(
        (&*bytes, reply.content_type()),
        (&b"\x00\xffx"[..], "image/png")
    );

    let budget = ConversionBudget {
        work: 1_000,
        bytes: 1_000,
        meter: &mut |_| true,
    };
    let sent = call("PUT", "/v1/books/7/cover").request(
        "",
        "image/png",
        b"\x00\xffx",
        Options::default(),
        budget,
    );
    assert_eq!(
        sent.unwrap(),
        frame(b"\x12\x10\x0a\x09image/png\x12\x03\x00\xffx\x08\x07")
    );
}

#[test]
fn responses_that_are_not_grpc_are_refused() {
    for (frames, error) in [
        (b"".to_vec(), InvalidReply::Count),
        ([frame(b""), frame(b"")].concat(), InvalidReply::Count),
        (b"\x01\0\0\0\0".to_vec(), InvalidReply::Frame),
        (b"\0\0\0\0\x02a".to_vec(), InvalidReply::Frame),
        (b"\0\xff\xff\xff\xff".to_vec(), InvalidReply::TooLarge),
        (frame(b"\xff"), InvalidReply::Message),
    ] {
        assert_eq!(
            reply("/v1/books/7", Format::List, &frames, 9),
            Err(error),
            "{frames:?}"
        );
    }
}

#[test]
fn a_status_has_its_details() {
    // A google.rpc.Status with a google.rpc.ErrorInfo, whose reason is "x", and an unknown type.
    let info = b"\x0a\x28type.googleapis.com/google.rpc.ErrorInfo\x12\x03\x0a\x01x";
    let other = b"\x0a\x07a/b.New\x12\x00";
    let mut details = vec![0x08, 5, 0x1a, u8::try_from(info.len()).unwrap()];
    details.extend_from_slice(info);
    details.extend_from_slice(&[0x1a, u8::try_from(other.len()).unwrap()]);
    details.extend_from_slice(other);

    let Status {
        http,
        name,
        message,
        details,
    } = SCHEMA.status(5, "No such book", Some(&details), Style::default());
    assert_eq!((http, name, &*message), (404, "NOT_FOUND", "No such book"));

    let details: Vec<String> = details.iter().map(ToString::to_string).collect();
    assert_eq!(
        details,
        [
            r#"{"@type":"type.googleapis.com/google.rpc.ErrorInfo","reason":"x"}"#,
            r#"{"@type":"a/b.New"}"#
        ]
    );
    assert_eq!(
        SCHEMA.status(99, "", Some(b"\xff"), Style::default()).name,
        "UNKNOWN"
    );
}

#[test]
fn details_have_the_style_of_messages() {
    let status = b"\x1a\x1e\x0a\x17/google.rpc.RequestInfo\x12\x03\x0a\x01x";
    for (has_proto_names, name) in [(false, "requestId"), (true, "request_id")] {
        let style = Style {
            has_proto_names,
            ..Style::default()
        };
        assert_eq!(
            SCHEMA.status(3, "", Some(status), style).details[0][name],
            "x"
        );
    }
}

#[test]
fn the_largest_float_is_a_number() {
    let source = "message M { optional float size = 1; } service S { rpc Put(M) returns (M); }";
    let schema = Schema::compile(&[("s.proto", source)]).unwrap();
    let Match::Call(call) = schema.find("POST", "/S/Put") else {
        panic!()
    };

    let request = |body| to_frames(&call, "", body, Options::default());
    assert_eq!(
        request(r#"{"size": 3.4028235e+38}"#).unwrap(),
        frame(b"\x0d\xff\xff\x7f\x7f")
    );
    assert_eq!(
        request(r#"{"size": -3.4028235e+38}"#).unwrap(),
        frame(b"\x0d\xff\xff\x7f\xff")
    );
    assert!(request(r#"{"size": 3.5e+38}"#).is_err());
}

fn problems(files: &[(&str, &str)]) -> Vec<String> {
    Schema::compile(files).unwrap_err().problems
}

#[test]
fn problems_say_where_they_are() {
    assert_eq!(problems(&[]), ["the files have no service"]);
    assert!(
        problems(&[("a.proto", "syntax = \"proto3\";\nmessage {}")])[0]
            .starts_with("a.proto:2:9: ")
    );
    assert!(problems(&[("a.proto", "import \"b.proto\";")])[0].contains("'b.proto' not found"));

    let service = |rules: &[&str]| {
        let methods = rules.iter().enumerate().map(|(number, rule)| {
            format!("rpc M{number}(M) returns (M) {{ option (google.api.http) = {{ {rule} }}; }}")
        });
        let methods: String = methods.collect();
        format!(
            "syntax = \"proto3\"; import \"google/api/annotations.proto\";\
             message M {{ string a = 1; repeated string b = 2; }} service S {{ {methods} }}"
        )
    };
    let rules = [
        "get: '/a'",
        "get: '/a'",
        "get: 'a'",
        "get: '/{c}'",
        "get: '/{b}'",
        "post: '/b' body: 'c'",
        "post: '/c' response_body: 'c'",
        "custom { kind: 'HEAD' path: '/a' }",
        "post: '/{a}'",
    ];
    let schema = Schema::compile(&[("a.proto", &*service(&rules))]).unwrap();
    assert_eq!(
        schema.unsupported(),
        [
            "S.M1: has the same path as S.M0",
            "S.M2: the path `a`: it must begin with a slash",
            "S.M3: the path `/{c}` needs a field `c` with a plain value",
            "S.M4: the path `/{b}` needs a field `b` with a plain value",
            "S.M5: `body` names `c`, which `M` lacks",
            "S.M6: `response_body` names `c`, which `M` lacks",
        ]
    );

    for (method, path, is_offered) in [
        ("GET", "/a", true),
        ("POST", "/a", true),
        ("POST", "/b", false),
    ] {
        assert_eq!(
            matches!(schema.find(method, path), Match::Call(_)),
            is_offered,
            "{method} {path}"
        );
    }
}

#[test]
fn files_can_import_each_other() {
    let service = "import \"types/a.proto\"; service S { rpc M(t.A) returns (t.A); }";
    let types = "package t; message A { optional string a = 1; }";
    let schema = Schema::compile(&[("s.proto", service), ("types/a.proto", types)]).unwrap();
    assert!(matches!(schema.find("POST", "/S/M"), Match::Call(_)));
}

/// Compiles a service with one method at `GET /a`.
fn call_of(method: &str) -> Call {
    let source = format!(
        r#"syntax = "proto3"; import "google/api/annotations.proto"; import "google/api/httpbody.proto";
        message Filter {{ Filter not = 1; string text = 2; }}
        service S {{ rpc M{method} {{ option (google.api.http) = {{get: "/a"}}; }} }}"#
    );
    let schema = Schema::compile(&[("s.proto", &*source)]).unwrap();
    let Match::Call(call) = schema.find("GET", "/a") else {
        panic!()
    };
    call
}

#[test]
fn a_query_can_not_nest_messages_without_end() {
    let call = call_of("(Filter) returns (Filter)");
    let request = |levels| {
        let query = format!("{}text=a", "not.".repeat(levels));
        to_frames(&call, &query, "", Options::default())
    };
    assert!(request(31).is_ok());
    assert!(request(20_000).is_err());
}

#[test]
fn a_download_has_its_type_before_the_first_message_is_complete() {
    let call = call_of("(Filter) returns (stream google.api.HttpBody)");
    let mut reply = call.reply(Format::List, Style::default(), 100);
    let message = frame(b"\x0a\x08text/csv\x12\x03a,b");
    reply.push(&message[..message.len() - 1]);
    assert_eq!(reply.content_type(), "text/csv");
    // An empty download is no list.
    assert_eq!(
        call.reply(Format::List, Style::default(), 100)
            .finish()
            .unwrap(),
        b""
    );
}
