//! Variables, selectors and operators.

use super::*;

#[test]
fn each_variable_has_its_values() {
    for (variable, expected) in [
        ("ARGS", &["ARGS:q=one", "ARGS:q=two", "ARGS:name=Ann"][..]),
        ("ARGS_GET", &["ARGS_GET:q=one", "ARGS_GET:q=two"]),
        ("ARGS_POST", &["ARGS_POST:name=Ann"]),
        (
            "ARGS_NAMES",
            &["ARGS_NAMES:q=q", "ARGS_NAMES:q=q", "ARGS_NAMES:name=name"],
        ),
        (
            "ARGS_GET_NAMES",
            &["ARGS_GET_NAMES:q=q", "ARGS_GET_NAMES:q=q"],
        ),
        ("ARGS_POST_NAMES", &["ARGS_POST_NAMES:name=name"]),
        ("ARGS_COMBINED_SIZE", &["ARGS_COMBINED_SIZE=15"]),
        ("REQUEST_COOKIES", &["REQUEST_COOKIES:session=c0ffee"]),
        (
            "REQUEST_COOKIES_NAMES",
            &["REQUEST_COOKIES_NAMES:session=session"],
        ),
        (
            "REQUEST_HEADERS",
            &[
                "REQUEST_HEADERS:host=shop.example",
                "REQUEST_HEADERS:referer=https://a.example/",
            ],
        ),
        (
            "REQUEST_HEADERS_NAMES",
            &[
                "REQUEST_HEADERS_NAMES:host=host",
                "REQUEST_HEADERS_NAMES:referer=referer",
            ],
        ),
        ("FILES", &["FILES:photo=me.png"]),
        ("FILES_NAMES", &["FILES_NAMES:photo=photo"]),
        ("FILES_COMBINED_SIZE", &["FILES_COMBINED_SIZE=2048"]),
        (
            "MULTIPART_PART_HEADERS",
            &["MULTIPART_PART_HEADERS:photo=Content-Type: image/png"],
        ),
        (
            "REQUEST_LINE",
            &["REQUEST_LINE=POST /shop/a%20b.php?q=one&q=two HTTP/1.1"],
        ),
        ("REQUEST_METHOD", &["REQUEST_METHOD=POST"]),
        ("REQUEST_PROTOCOL", &["REQUEST_PROTOCOL=HTTP/1.1"]),
        ("REQUEST_URI", &["REQUEST_URI=/shop/a%20b.php?q=one&q=two"]),
        (
            "REQUEST_URI_RAW",
            &["REQUEST_URI_RAW=/shop/a%20b.php?q=one&q=two"],
        ),
        ("REQUEST_FILENAME", &["REQUEST_FILENAME=/shop/a b.php"]),
        ("REQUEST_BASENAME", &["REQUEST_BASENAME=a b.php"]),
        ("QUERY_STRING", &["QUERY_STRING=q=one&q=two"]),
        ("REMOTE_ADDR", &["REMOTE_ADDR=192.0.2.7"]),
        ("UNIQUE_ID", &["UNIQUE_ID=4d1f-7"]),
        ("REQUEST_BODY", &["REQUEST_BODY=name=Ann"]),
        ("REQUEST_BODY_LENGTH", &["REQUEST_BODY_LENGTH=8"]),
        ("REQBODY_PROCESSOR", &["REQBODY_PROCESSOR=URLENCODED"]),
        ("XML:/*", &["XML:/*=text"]),
        ("XML://@*", &["XML://@*=attribute"]),
    ] {
        assert_eq!(
            targets(&format!("SecRule {variable} \"@rx .+\" \"id:1,phase:2\"")),
            expected,
            "{variable}"
        );
    }
}

#[test]
fn a_name_in_the_query_keeps_its_numbers_even_if_it_looks_like_json() {
    let request = Request {
        query: vec![field("json.//10.0.0.1/", "1")],
        ..Request::default()
    };
    let inspection = inspect(r#"SecRule ARGS_NAMES "@rx .+" "id:1,phase:2""#, &request);
    assert_eq!(&*inspection.findings()[0].matched, b"json.//10.0.0.1/");
}

#[test]
fn a_name_in_a_form_keeps_its_numbers_even_if_it_looks_like_json() {
    let form = "application/x-www-form-urlencoded";
    let multipart = "--b\r\nContent-Disposition: form-data; name=\"json.//10.0.0.1/\"\r\n\r\n\
                     1\r\n--b--\r\n";
    for (content_type, body) in [
        (form, "json.//10.0.0.1/=1"),
        (form, "a=1&json.//10.0.0.1/"),
        // This body is read as JSON, and also as a form.
        (form, r#"{"a": [{"b": "&json.//10.0.0.1/=1"}]}"#),
        ("multipart/form-data; boundary=b", multipart),
    ] {
        let mut request = Request {
            headers: vec![field("content-type", content_type)],
            ..Request::default()
        };
        crate::yielding::run_to_end(request.read_body(body.into())).unwrap();

        let rule = r#"SecRule ARGS_NAMES "@streq json.//10.0.0.1/" "id:1,phase:2""#;
        assert_eq!(inspect(rule, &request).findings().len(), 1, "{body}");
    }
}

#[test]
fn names_of_json_lose_their_indexes_but_not_their_own_numbers() {
    let json = r#"[{"a": 1, "1.5": 1}, {"a": 1, "//10.1/": 1, "//10.0.0.1/": [1]}]"#;
    let mut request = Request {
        headers: vec![field("content-type", "application/json")],
        ..Request::default()
    };
    crate::yielding::run_to_end(request.read_body(json.into())).unwrap();

    let inspection = inspect(r#"SecRule ARGS_NAMES "@rx .+" "id:1,phase:2""#, &request);
    let names: Vec<_> = inspection
        .findings()
        .iter()
        .map(|finding| String::from_utf8_lossy(&finding.matched))
        .collect();
    assert_eq!(
        names,
        ["json.a", "json", "json.//10.1/", "json.1.//10.0.0.1/.0"]
    );
}

#[test]
fn selectors_choose_values_by_name() {
    let found = |variables: &str| {
        targets(&format!("SecRule {variables} \"@rx .+\" \"id:1,phase:2\"")).len()
    };
    assert_eq!(found("ARGS:NAME"), 1);
    assert_eq!(found("ARGS:/^(q|x)$/"), 2);
    assert_eq!(found("ARGS:'/^(q|x)$/'|REQUEST_METHOD"), 3);
    assert_eq!(found("ARGS|!ARGS:q"), 1);
    assert_eq!(found("ARGS|!ARGS:/^na/|!ARGS:missing"), 2);
    assert_eq!(found("REQUEST_HEADERS:Host|REQUEST_HEADERS:Accept"), 1);
}

#[test]
fn counts_include_missing_values() {
    let matches = |rule: &str| !ids(&format!("SecRule {rule} \"id:1,phase:2\"")).is_empty();
    assert!(matches("&ARGS:q \"@eq 2\""));
    assert!(matches("&REQUEST_HEADERS:Accept \"@eq 0\""));
    assert!(!matches("&REQUEST_HEADERS:Host \"@eq 0\""));
    assert!(matches("&REQUEST_HEADERS:Host \"!@eq 0\""));
    // Without a value, there is nothing to compare, also for negated operators.
    assert!(!matches("REQUEST_HEADERS:Accept \"!@rx a\""));
}

#[test]
fn each_operator_compares() {
    for (operator, value, matched) in [
        ("@rx (?i)b+", "aBBc", Some("BB")),
        ("b+", "abbc", Some("bb")),
        ("@rx ^a.b$", "a\nb", Some("a\nb")),
        ("@rx b$", "ab\n", None),
        ("!@rx b", "ac", Some("ac")),
        ("!@rx b", "ab", None),
        ("@pm select union", "a UNION b", Some("UNION")),
        ("@pm |64 72|op x", "a drop", Some("drop")),
        ("@pmFromFile words.data", "DROP TABLE a", Some("DROP TABLE")),
        ("@pmFromFile words.data", "comment", None),
        ("@streq abc", "abc", Some("abc")),
        ("@streq abc", "ABC", None),
        ("@contains b", "abc", Some("b")),
        ("@beginsWith ab", "abc", Some("ab")),
        ("@beginsWith bc", "abc", None),
        ("@endsWith bc", "abc", Some("bc")),
        ("@within GET HEAD", "HEAD", Some("HEAD")),
        ("!@within GET HEAD", "PUT", Some("PUT")),
        ("@eq 7", "7 apples", Some("7 apples")),
        ("@lt 7", "-8", Some("-8")),
        ("@le 7", "7", Some("7")),
        ("@gt 7", "7", None),
        ("@ge 7", "7", Some("7")),
        ("@eq 0", "none", Some("none")),
        ("@ipMatch 10.0.0.0/8,::1", "10.9.8.7", Some("10.9.8.7")),
        ("@ipMatch 10.0.0.0/8,::1", "11.9.8.7", None),
        ("@ipMatch 2001:db8::/32", "2001:db8::7", Some("2001:db8::7")),
        ("@detectSQLi", "1' or 1=1 --", Some("1' or 1=1 --")),
        ("@detectSQLi", "one or two", None),
        ("@detectXSS", "a<script>b", Some("<script")),
        ("@validateByteRange 32,97-122", "a B", Some("B")),
        ("@validateUrlEncoding", "a%2fb%2x", Some("%2x")),
        ("@validateUrlEncoding", "a%2f", None),
        ("@validateUtf8Encoding", "é", None),
        ("@unconditionalMatch", "a", Some("a")),
        ("@noMatch", "a", None),
    ] {
        let request = Request {
            query: vec![field("a", value)],
            ..Request::default()
        };
        let inspection = inspect(
            &format!("SecRule ARGS \"{operator}\" \"id:1,phase:2\""),
            &request,
        );
        let found = inspection
            .findings()
            .first()
            .map(|finding| String::from_utf8_lossy(&finding.matched).into_owned());
        assert_eq!(found.as_deref(), matched, "{operator} on {value:?}");
    }
}

#[test]
fn wrong_utf8_is_found() {
    let request = Request {
        query: vec![Field {
            name: b"a".to_vec(),
            value: b"a\xc0b".to_vec(),
        }],
        ..Request::default()
    };
    let inspection = inspect("SecRule ARGS \"@validateUtf8Encoding\" \"id:1\"", &request);
    assert_eq!(inspection.findings()[0].matched, b"\xc0");
}
