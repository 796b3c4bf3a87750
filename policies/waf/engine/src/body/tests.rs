use std::{
    pin::pin,
    task::{Context, Poll, Waker},
};

use proptest::prelude::*;

use crate::{
    head::Head,
    request::{Fields, Request, Syntax},
    run_to_end,
    unclear::Unclear::{self, Malformed, Unsupported},
};

const MULTIPART: &str = "multipart/form-data; boundary=x";

/// Reads a body with this `Content-Type`.
fn read(content_type: &str, body: impl AsRef<[u8]>) -> Result<Request, Unclear> {
    let head = Head {
        path: "/",
        ..Head::default()
    };
    let headers = [("content-type", content_type.as_bytes())];
    let mut request = Request::from_head(
        head,
        headers.into_iter().filter(|header| !header.1.is_empty()),
    );
    run_to_end(request.read_body(body.as_ref().to_vec()))?;
    Ok(request)
}

fn texts(fields: &Fields) -> String {
    let fields = fields.iter().map(|(name, value)| {
        [
            &*String::from_utf8_lossy(name),
            &*String::from_utf8_lossy(value),
        ]
        .join("=")
    });
    fields.collect::<Vec<_>>().join("|")
}

/// Returns the arguments of a body that is accepted.
fn arguments(content_type: &str, body: impl AsRef<[u8]>) -> String {
    texts(&read(content_type, body).unwrap().body.arguments)
}

/// Returns the error of a body in which the parts are separated by `\r\n`.
fn multipart_error(lines: &[&str]) -> Unclear {
    read(MULTIPART, lines.join("\r\n")).expect_err(&format!("{lines:?}"))
}

#[test]
fn where_frameworks_differ_forms_have_an_argument_for_each_reading() {
    let form = "application/x-www-form-urlencoded";
    assert_eq!(
        arguments(form, "a=1&b=%3Cx%3E+y&&c=d=e"),
        "a=1|b=<x> y|c=d=e"
    );
    assert_eq!(arguments(form, "a=1;b=2"), "a=1;b=2|a=1|b=2");
    assert_eq!(arguments(form, "flag"), "flag=");
    assert_eq!(arguments(form, "1'+or+1"), "=1' or 1|1' or 1=");
    // Some frameworks treat a body without a type as a form.
    assert_eq!(arguments("", "a=1"), "a=1");
}

#[test]
fn the_number_of_values_is_limited() {
    let form = |count: usize| vec!["a=1"; count].join("&");
    let json = |count: usize| format!("[{}]", vec!["\"a\""; count].join(","));
    assert!(read("application/x-www-form-urlencoded", form(1000)).is_ok());
    assert!(read("application/x-www-form-urlencoded", form(1001)).is_err());
    assert!(read("application/json", json(20_000)).is_ok());
    assert!(read("application/json", json(20_001)).is_err());

    let query = form(1000);
    let head = Head {
        path: "/",
        query: Some(&query),
        ..Head::default()
    };
    let mut request = Request::from_head(head, std::iter::empty());
    assert!(
        run_to_end(request.read_body(b"a=1".to_vec())).is_err(),
        "the query counts as well"
    );

    // Each value would repeat the long name.
    let long = format!("{{\"{}\":{}}}", "a".repeat(2000), json(1000));
    assert!(read("application/json", long).is_err());
}

#[test]
fn only_charsets_in_which_nothing_can_hide_are_allowed() {
    assert!(matches!(
        read("application/json; charset=utf-7", "{}"),
        Err(Unsupported(_))
    ));
    assert!(matches!(
        read("application/json; charset=utf-8; charset=utf-7", "{}"),
        Err(Malformed(_))
    ));

    let form = "application/x-www-form-urlencoded";
    assert!(matches!(
        read(form, "_charset_=utf-7&a=%2BADw-script"),
        Err(Unsupported(_))
    ));
    assert_eq!(arguments(form, "_charset_=UTF-8"), "_charset_=UTF-8");

    let part = |header: &str| {
        format!("--x\r\nContent-Disposition: form-data; name=a\r\n{header}\r\n\r\n1\r\n--x--")
    };
    assert!(matches!(
        read(MULTIPART, part("Content-Type: text/plain; charset=utf-7")),
        Err(Unsupported(_))
    ));
    assert!(matches!(
        read(MULTIPART, part("Content-Transfer-Encoding: base64")),
        Err(Unsupported(_))
    ));
    assert!(read(MULTIPART, part("Content-Type: text/plain; charset=utf-8")).is_ok());
}

#[test]
fn two_content_types_are_refused() {
    let head = Head {
        path: "/",
        ..Head::default()
    };
    let headers: [(&str, &[u8]); 2] = [
        ("content-type", b"text/plain"),
        ("content-type", b"application/json"),
    ];
    let request = Request::from_head(head, headers.into_iter());
    assert!(request.body_syntax().is_err());
}

#[test]
fn parts_become_fields_and_files() {
    let body = "--x\r\nContent-Disposition: form-data; name=\"a;b\"\r\n\r\n1\n2\r\n\r\n3\r\n\
                --x\r\ncontent-disposition: form-data; name=f; filename=\"C:\\dir\\f.txt\"\r\n\
                Content-Type: text/plain\r\n\r\n\
                12345\r\n--x--\r\n";
    let request = read(MULTIPART, body).unwrap();
    assert_eq!(texts(&request.body.arguments), "a;b=1\n2\r\n\r\n3");

    let [file] = &*request.body.files else {
        panic!("{:?}", request.body.files)
    };
    assert_eq!(
        (&*file.field, &*file.name, file.len),
        (&b"f"[..], &b"C:\\dir\\f.txt"[..], 5)
    );
    assert_eq!(request.body.part_headers.len(), 3);
    assert!(
        read(MULTIPART, "--x--\r\n")
            .unwrap()
            .body
            .arguments
            .is_empty()
    );

    // Old Python clients send only this. Servers that don't know it see a field.
    let request = read(
        MULTIPART,
        "--x\r\nContent-Disposition: form-data; name=f; filename*=utf-8''a\r\n\r\n1\r\n--x--",
    );
    let body = request.unwrap().body;
    assert_eq!(
        (texts(&body.arguments).as_str(), body.files.len()),
        ("f=1", 1)
    );

    // Some frameworks read such parts as well.
    let mixed = read("multipart/mixed; boundary=x", "--x\r\n\r\n1' or 1\r\n--x--").unwrap();
    assert_eq!(texts(&mixed.body.arguments), "=1' or 1");
}

#[test]
fn the_name_of_a_part_counts_for_each_of_its_headers() {
    let headers: Vec<_> = (0..15).map(|number| format!("x-{number}: 1\r\n")).collect();
    let name = "n".repeat(7_000);
    let headers = headers.concat();
    let part = format!("--x\r\nContent-Disposition: form-data; name={name}\r\n{headers}\r\n1\r\n");
    let error = |parts: usize| read(MULTIPART, format!("{}--x--", part.repeat(parts))).err();
    assert_eq!(error(8), None);
    assert_eq!(
        error(9),
        Some(Malformed("the names of its arguments are too long"))
    );
}

#[test]
fn multipart_bodies_that_parsers_read_differently_are_refused() {
    let field = "Content-Disposition: form-data; name=a";
    for lines in [
        &["", "--x", field, "", "1", "--x--"][..],
        &["--x", field, "", "1"],
        &["--x", field, "", "1", "--x"],
        &["--x", field, "", "1", "--xy", field, "", "2", "--x--"],
        &["--x", field, "", "1\n--x", field, "", "2", "--x--"],
        &["--x", field, "", "1 --x", field, "", "2", "--x--"],
        &[
            "--x", field, "", "1", "--x--", "--x", field, "", "2", "--x--",
        ],
        &["--x", field, "1", "--x--"],
        &[
            "--x",
            "Content-Disposition: form-data;",
            " name=a",
            "",
            "1",
            "--x--",
        ],
        &[
            "--x",
            field,
            "Content-Disposition: form-data; name=b",
            "",
            "1",
            "--x--",
        ],
        &[
            "--x",
            "Content-Type: text/plain\nContent-Disposition: form-data; name=a",
            "",
            "1",
            "--x--",
        ],
        &[
            "--x",
            "Content-Disposition : form-data; name=a",
            "",
            "1",
            "--x--",
        ],
        &[
            "--x",
            "Content-Disposition: form-data; name=a; name=b",
            "",
            "1",
            "--x--",
        ],
        &[
            "--x",
            "Content-Disposition: form-data; name=a; filename=b; filename*=utf-8''c",
            "",
            "1",
            "--x--",
        ],
        &[
            "--x",
            "Content-Disposition: form-data; name*=utf-8''a",
            "",
            "1",
            "--x--",
        ],
        &[
            "--x",
            "Content-Disposition: form-data; name*0=a",
            "",
            "1",
            "--x--",
        ],
        &[
            "--x",
            "Content-Disposition: form-data; name='a'",
            "",
            "1",
            "--x--",
        ],
        &[
            "--x",
            "Content-Disposition: form-data; name=\"a\\\"; filename=\"b\"",
            "",
            "1",
            "--x--",
        ],
        &[
            "--x",
            "Content-Disposition: form-data; name=\"a\" filename=\"b\"",
            "",
            "1",
            "--x--",
        ],
    ] {
        assert!(matches!(multipart_error(lines), Malformed(_)), "{lines:?}");
    }
    assert!(read("multipart/form-data", "--\r\n").is_err());
    assert!(read("multipart/form-data; boundary=x; boundary=y", "--x--").is_err());
}

#[test]
fn the_head_of_a_part_is_limited() {
    let read = |len| {
        let field = format!("Content-Disposition: form-data; name={}", "a".repeat(len));
        read(MULTIPART, ["--x", &field, "", "1", "--x--"].join("\r\n"))
    };
    assert!(read(8_000).is_ok());
    assert!(matches!(read(8_200), Err(Malformed(_))));
}

#[test]
fn json_becomes_named_values() {
    let json = r#" {"items": [{"name": "a\u0027\ud83d\ude00"}, 1.5e3, []], "b": {"<x>": {}}, "b": null, "c": true} "#;
    let expected = "json.items.0.name=a'😀|json.items.2=|json.b.<x>=|json.b=null|json.c=true";
    // Numbers in lists are harmless. The first one shows the name of the list.
    assert_eq!(arguments("application/merge-patch+json", json), expected);

    let numbers = format!(
        r#"{{"<x>": [[1, 2], [3, 4]], "ids": [{}7], "d": [{{"e": 5}}, {{"<y>": 6}}]}}"#,
        "7,".repeat(30_000)
    );
    let expected = "json.<x>.0.0=1|json.ids.0=7|json.d.0.e=5|json.d.1.<y>=6";
    assert_eq!(arguments("application/json", numbers), expected);
    assert_eq!(
        arguments("application/json", "\u{feff}\"1' or 1\""),
        "json=1' or 1"
    );

    // Browsers send half an emoji if a script has cut a text.
    assert_eq!(
        arguments("application/json", r#""a\ud83d""#),
        "json=a\u{fffd}"
    );
    assert_eq!(
        arguments("application/json", r#""\ud83d\u0041""#),
        "json=\u{fffd}A"
    );
}

/// Returns how often reading a body yields.
fn count_yields(content_type: &str, body: &[u8]) -> usize {
    let mut request = read(content_type, "").unwrap();
    let mut reading = pin!(request.read_body(body.to_vec()));
    let polls = std::iter::repeat_with(|| {
        reading
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
    });
    polls.take_while(Poll::is_pending).count()
}

#[test]
fn reading_yields_in_each_kind_of_long_body() {
    let attributes: String = (0..10_000).map(|number| format!(" a{number}=''")).collect();
    let part = format!(
        "\r\nContent-Disposition: form-data; name=a\r\n\r\n{}\r\n--x",
        "a".repeat(100)
    );
    for (kind, before, repeated, after) in [
        ("", "", "&", ""),
        ("", "", ";", ""),
        ("", "a=", "%41", ""),
        ("", "a=", r"\u0041", ""),
        ("application/json", "[", "1,", "1]"),
        ("application/json", "\"", r"\n", "\""),
        ("application/json", "{\"", r"\n", "\": 1}"),
        ("", "[x '", "a", "'"),
        ("", "[\0", " \0", ""),
        ("text/xml", "<a>", "<b/>", "</a>"),
        ("text/xml", "<a>", "\r", "</a>"),
        ("text/xml", "<a><![CDATA[", "\r\n", "]]></a>"),
        ("text/xml", "<a b='", "&lt;", "'/>"),
        ("text/xml", "<a b=\"", "'", "\"/>"),
        ("text/xml", "<a><!--", ">", "--></a>"),
        ("text/xml", "<a", &attributes, "/>"),
        (MULTIPART, "--x", &part, "--"),
    ] {
        let body = [
            before,
            &repeated.repeat(100_000_usize.div_ceil(repeated.len())),
            after,
        ]
        .concat();
        assert!(count_yields(kind, body.as_bytes()) >= 20, "{body:.60}");
    }
}

#[test]
fn long_texts_of_xml_are_normalised_as_short_ones() {
    for shift in 0..8 {
        let padding = "a".repeat(shift);
        let text = "\r\n&lt;\t\r".repeat(1_000);
        let xml = format!("<a b='{padding}{text}'><![CDATA[{padding}{text}]]></a>");
        let body = read("text/xml", xml).unwrap().body;
        assert_eq!(
            body.xml_attributes,
            [[padding.clone(), " <  ".repeat(1_000)]
                .concat()
                .into_bytes()]
        );
        assert_eq!(
            body.xml_texts,
            [[padding, "\n&lt;\t\n".repeat(1_000)].concat().into_bytes()]
        );
    }
}

#[test]
fn long_json_must_be_utf_8_to_its_end() {
    for shift in 0..4 {
        let mut json = format!("\"{}{}\"", "a".repeat(shift), "😀".repeat(5_000)).into_bytes();
        assert!(read("application/json", &json).is_ok());
        for at in [8_192, 19_000] {
            let byte = std::mem::replace(&mut json[at], b'a');
            assert!(read("application/json", &json).is_err());
            json[at] = byte;
        }
    }
}

#[test]
fn depth_is_limited() {
    let json = |depth: usize| ["[".repeat(depth), "1".to_owned(), "]".repeat(depth)].concat();
    let xml = |depth: usize| ["<a>".repeat(depth), "</a>".repeat(depth)].concat();
    assert!(read("application/json", json(128)).is_ok());
    assert!(read("application/json", json(129)).is_err());
    assert!(read("application/xml", xml(128)).is_ok());
    assert!(read("application/xml", xml(129)).is_err());
    assert!(read("application/json", "[".repeat(1 << 20)).is_err());
}

#[test]
fn xml_becomes_texts_and_attributes() {
    let xml = "<?xml version='1.0' encoding='utf-8'?>\n\
               <a b=\"1 &lt; 2\">\n  <c d='&#x27;'>x<!-- --> &amp; <![CDATA[<y>]]></c>&#39;</a>";
    let body = read("application/soap+xml; charset=UTF-8", xml)
        .unwrap()
        .body;
    assert_eq!(body.syntax, Syntax::Xml);
    assert_eq!(body.xml_texts, [&b"x & <y>"[..], b"'"]);
    assert_eq!(body.xml_attributes, [&b"1 < 2"[..], b"'"]);

    let latin = read(
        "text/xml",
        b"<?xml version='1.0' encoding='iso-8859-1'?><a>\xe9</a>",
    )
    .unwrap()
    .body;
    assert_eq!(latin.xml_texts, ["é".as_bytes()]);
}

#[test]
fn xml_with_definitions_or_errors_is_refused() {
    for xml in [
        "<!DOCTYPE a [<!ENTITY b 'c'>]><a>&b;</a>",
        "<!DOCTYPE a><a/>",
        "<a>&b;</a>",
        "<a>",
        "{\"a\": 1}",
        "<\0a\0/\0>\0",
        "<a></b>",
        "<a b=c/>",
        "<a b='1' b='2'/>",
        "<a b='&c;'/>",
        "<?xml version='1.0' encoding='utf-7'?><a/>",
        "\u{feff}<?xml version='1.0' encoding='windows-1252'?><a/>",
    ] {
        assert!(read("text/xml", xml).is_err(), "{xml}");
    }
    assert!(
        read(
            "text/xml; charset=utf-8",
            "<?xml version='1.0' encoding='windows-1252'?><a/>"
        )
        .is_err()
    );

    // Many zeros in a reference.
    let zeros = format!("<a>&#{}39;</a>", "0".repeat(100_000));
    assert_eq!(read("text/xml", zeros).unwrap().body.xml_texts, [b"'"]);
}

/// Returns the values of a document in the order of the text.
fn values(json: &serde_json::Value, found: &mut Vec<String>) {
    match json {
        serde_json::Value::Array(elements) if !elements.is_empty() => {
            for element in elements {
                values(element, found);
            }
        }
        serde_json::Value::Object(members) if !members.is_empty() => {
            for member in members.values() {
                values(member, found);
            }
        }
        serde_json::Value::String(text) => found.push(text.clone()),
        serde_json::Value::Array(_) | serde_json::Value::Object(_) => found.push(String::new()),
        other => found.push(other.to_string()),
    }
}

#[test]
fn bodies_with_another_type_are_read_as_far_as_they_are_valid() {
    let hidden = |body: &[u8]| {
        let mut request = read("text/plain", "").unwrap();
        run_to_end(request.read_hidden_body(body.to_vec())).unwrap();
        texts(&request.body.arguments)
    };
    assert_eq!(hidden(br#" {"a": "<x>"}"#), "json.a=<x>");

    // Some applications stop reading after the first document.
    assert_eq!(
        hidden(b"{\"a\": \"b\"}\n[\"c\"] \"d\" {{ \xff"),
        "json.a=b|json.0=c|json=d|json= {{ \u{fffd}"
    );

    assert_eq!(hidden(b"[Guide](a.md) <script>"), "json=[Guide");

    // Other parsers tolerate syntax errors.
    assert_eq!(
        hidden(br#"{"a": 1, "b": NaN /*"*/, "c": "1\nx"}"#),
        "json.a=1|json=b|json=: NaN /*|json=*/, |json=c|json=1\nx"
    );
    assert_eq!(hidden(br"{'a': 'it\'s'}"), "json=a|json=it's");
    assert_eq!(hidden(b"[\"\xff\", \"b\"]"), "json.0=\u{fffd}|json.1=b");
    assert_eq!(
        hidden(b"[\"\xc0\xa7\"]"),
        "json.0=\u{fffd}\u{fffd}|json.0='"
    );

    let units = || "[\"é\"]".encode_utf16();
    assert_eq!(
        hidden(&units().flat_map(u16::to_le_bytes).collect::<Vec<_>>()),
        "json.0=é"
    );
    assert_eq!(
        hidden(
            &units()
                .map(u32::from)
                .flat_map(u32::to_be_bytes)
                .collect::<Vec<_>>()
        ),
        "json.0=é"
    );
    assert_eq!(hidden(b"[section]\na = b"), "json=[section");
    assert_eq!(hidden(b"a=1&b=%3Cx%3E"), "a=1|b=<x>");
    assert_eq!(hidden(b"hello"), "");

    let mut request = read("text/plain", "").unwrap();
    run_to_end(request.read_hidden_body(b"<!doctype html><a b='1'>2</a></b>".to_vec())).unwrap();
    assert_eq!(
        (
            request.body.xml_texts.len(),
            request.body.xml_attributes.len()
        ),
        (1, 1)
    );

    let many = format!("[{}]", vec!["\"a\""; 20_001].join(","));
    let long_name = format!(
        "{{\"{}\": [{}]}}",
        "a".repeat(2000),
        vec!["\"a\""; 1000].join(",")
    );
    let entity = "<!DOCTYPE html [<!ENTITY b 'c'>]><a>&b;</a>";
    for body in [
        &*many,
        &long_name,
        &"[".repeat(200),
        &"<a>".repeat(200),
        entity,
    ] {
        assert!(
            run_to_end(request.read_hidden_body(body.into())).is_err(),
            "{body:.50}"
        );
    }
}

#[test]
fn the_beginning_of_xml_with_another_type_hides_nothing() {
    let attributes = |xml: String| {
        let mut request = read("text/plain", "").unwrap();
        run_to_end(request.read_hidden_body(xml.into())).map(|()| request.body.xml_attributes.len())
    };
    assert_eq!(
        attributes("<?xml-stylesheet encoding?><a b='1'/>".to_owned()),
        Ok(1)
    );
    assert!(attributes("<?xml version='encoding'?><a b='1'/>".to_owned()).is_err());

    // If two steps end with `-`, the library takes the next `>` for the end of the comment.
    for first in 1_000..1_030 {
        let comment = format!("<!--{}-{}-> <? -->", "a".repeat(first), "a".repeat(1_023));
        assert!(
            attributes(format!("<!DOCTYPE a [{comment}<!ENTITY c 'd'>]><a b='1'/>")).is_err(),
            "{first}"
        );
        assert_eq!(
            attributes(format!("<a>{comment}<a b='1'/></a>")),
            Ok(1),
            "{first}"
        );
    }
}

#[test]
fn a_charset_can_not_make_xml_much_longer() {
    let read = |letters| {
        read(
            "text/xml; charset=iso-8859-1",
            [b"<a>", &*vec![0xe9; letters], b"</a>"].concat(),
        )
    };
    assert_eq!(
        read(60_000).unwrap().body.xml_texts,
        ["é".repeat(60_000).as_bytes()]
    );
    assert!(matches!(read(70_000), Err(Unsupported(_))));
}

#[test]
fn forms_that_look_like_json_or_xml_have_both_readings() {
    for kind in [
        "",
        "application/x-www-form-urlencoded",
        "application/x-www-form-urlencoded-2",
    ] {
        assert_eq!(
            arguments(kind, r#"{"a":"b=c"}"#),
            r#"json.a=b=c|{"a":"b=c"}"#
        );
        assert_eq!(read(kind, "<a>&#39;</a>").unwrap().body.xml_texts, [b"'"]);
    }
}

#[test]
fn comments_before_json_hide_nothing() {
    for prefix in [
        "/**/",
        "/*/ [ */ ",
        "// a\r",
        "// a\rb\n",
        "# a\n#\n",
        ")]}'\n",
        "\u{feff} /**/",
    ] {
        let found = arguments("", format!(r#"{prefix}{{"q":"a"}}"#));
        assert!(found.starts_with("json.q=a|"), "{prefix:?}: {found}");
    }
    for text in ["# a\n[b](c) 'd'", "# a\n[b]\nc = 'd'", "/* {'a': 1}"] {
        assert!(!arguments("", text).contains("json"), "{text:?}");
    }
}

#[test]
fn files_that_some_parsers_take_for_fields_are_inspected() {
    let fields = |parameters: &str| {
        let disposition = format!("Content-Disposition: form-data; name=a; {parameters}");
        arguments(
            MULTIPART,
            ["--x", &disposition, "", "1", "--x--"].join("\r\n"),
        )
    };
    for parameters in [
        "filename=\"\"",
        "filename =\"b\"",
        "FILENAME=b",
        "c'=1; filename=b",
    ] {
        assert_eq!(fields(parameters), "a=1", "{parameters}");
    }

    // The uploads of .NET are only files.
    assert_eq!(fields("filename=\"b c\"; filename*=utf-8''b%20c"), "");
    assert_eq!(
        fields("filename=\"=?utf-8?B?w6k=?=\"; filename*=utf-8''%C3%A9"),
        ""
    );
}

/// Returns the values that a tolerant request finds in a body, also if it has errors.
fn tolerant_values(content_type: &str, body: &[u8], is_truncated: bool) -> Vec<Vec<u8>> {
    let mut request = Request {
        is_tolerant: true,
        is_truncated,
        ..read(content_type, "").unwrap()
    };
    let read = run_to_end(request.read_body(body.to_vec()));
    assert!(
        read.is_ok() || !is_truncated,
        "{read:?}: {}",
        body.escape_ascii()
    );

    let body = request.body;
    let arguments = body.arguments.iter().map(|(_, value)| value.to_vec());
    arguments
        .chain(body.xml_texts.clone())
        .chain(body.xml_attributes.clone())
        .collect()
}

#[test]
fn a_truncated_body_has_all_values_up_to_its_end() {
    let field = "--x\r\nContent-Disposition: form-data; name=a\r\n\r\n";
    for (kind, before, after) in [
        ("", "a=", "%41é&b=1"),
        (
            "application/json",
            r#"{"a": [1, ""#,
            r#"é\n\ud83d\ude00", true], "b": -1.5}"#,
        ),
        (
            "text/xml",
            "<a><b>",
            "é&amp;</b><!-- > --><c d='1' e=\"2\"/><?f g?></a>",
        ),
        ("text/xml", "<a><![CDATA[", "é<&]]></a>"),
        ("text/xml", "<a b='>' c=\"", "é&#39;'\" d='1'></a>"),
        (MULTIPART, field, &format!("é\r\n{field}1\r\n--x--\r\n")),
    ] {
        let body = format!("{before}attack{after}");
        for len in before.len() + 6..body.len() {
            let values = tolerant_values(kind, &body.as_bytes()[..len], true);
            assert!(
                values.iter().any(|value| value.starts_with(b"attack")),
                "{len} bytes of {body}"
            );
        }
    }
}

#[test]
fn tolerated_limits_and_errors_hide_no_values() {
    let many = r#""a","#.repeat(20_001);
    for (kind, body) in [
        ("", format!("{}b=attack", "a=1&".repeat(1_001))),
        ("application/json", format!(r#"[{many}"attack"]"#)),
        (
            "application/json",
            format!(r#"{{"{}": [{many}"attack"]}}"#, "a".repeat(100)),
        ),
        (
            "application/json",
            format!(r#"{}"attack""#, "[".repeat(200)),
        ),
        ("application/json", r#"[NaN, "attack"]"#.to_owned()),
        (
            "text/xml",
            format!("{}attack", "<a>1".repeat(20_001) + "<a>"),
        ),
        (MULTIPART, "--x\r\n\r\nattack\r\n--x--more".to_owned()),
    ] {
        assert!(
            tolerant_values(kind, body.as_bytes(), false).contains(&b"attack".to_vec()),
            "{body:.50}"
        );
    }
}

#[test]
fn graphql_queries_become_their_values() {
    let query = "{ a(b: \"c\") }";
    let json = serde_json::json!([{"other": query, "query": query}]).to_string();
    assert_eq!(
        arguments("application/json", json),
        format!("json.0.other={query}|json.0.query=c")
    );
    assert_eq!(arguments("application/graphql", query), "query=c");
    assert_eq!(arguments("", "query={a}"), "query=");
    assert_eq!(arguments("", "query={a}'or+1"), "query={a}'or 1");
}

#[test]
fn a_json_number_may_be_too_large_for_a_float() {
    assert!(read("application/json", "1e310").is_ok());
}

proptest! {
    #[test]
    fn json_is_accepted_as_by_serde(
        json in r#"([\[\]{},: ]|"[a-c\\nu0-9]{0,5}"|-?[0-9]{1,2}|true|null|\.|e|\+){1,8}"#,
    ) {
        let ours = read("application/json", &json);
        // A `Value` would also refuse unpaired surrogates, and numbers beyond `f64`.
        let reference = serde_json::from_str::<&serde_json::value::RawValue>(&json);
        prop_assert_eq!(ours.is_ok(), reference.is_ok(), "{}", json);
    }

    #[test]
    fn all_values_of_json_are_found(texts in proptest::collection::vec(any::<String>(), 0..8)) {
        let json = serde_json::json!({"a": texts, "b": [[{"c": texts}], {}, "1"]});
        let mut expected = Vec::new();
        values(&json, &mut expected);
        let request = read("application/json", json.to_string()).unwrap();
        let arguments = request.body.arguments.iter();
        let found = arguments.map(|(_, value)| String::from_utf8(value.to_vec()).unwrap());
        prop_assert_eq!(found.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn no_body_causes_a_panic(
        kind in proptest::sample::select(&[
            "", "application/json", "text/xml", MULTIPART, "application/x-www-form-urlencoded",
        ][..]),
        body in proptest::collection::vec(
            proptest::sample::select(&b"--x\r\n<>/a='\"!?[]{}:,;&%=\\u0 "[..]),
            0..80,
        ),
    ) {
        let _ = read(kind, body);
    }
}
