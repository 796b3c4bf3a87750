//! Reads the tests, and builds the requests as `go-ftw` does, which CRS uses for them.

use std::path::Path;

use base64::Engine;
use serde_json::Value;
use waf_engine::request::{Field, Request, Response};

use crate::body;

pub(crate) struct Case {
    /// The rule, and the number of the test.
    pub name: String,
    pub request: Request,
    pub expectation: Expectation,
}

#[derive(Debug)]
pub(crate) enum Expectation {
    Rules {
        matching: Vec<u32>,
        others: Vec<u32>,
    },
    /// The server refuses the request before it reaches any rule.
    ServerRefuses,
}

/// Reads the last stage of each test in a file.
pub(crate) fn read(path: &Path) -> Vec<Case> {
    let text = std::fs::read_to_string(path).unwrap();
    let file: Value = yaml::from_str(&text).unwrap();
    let tests = file["tests"].as_array().into_iter().flatten();
    tests
        .filter_map(|test| {
            let stage = test["stages"].as_array()?.last()?;
            Some(Case {
                name: format!("{}-{}", file["rule_id"], test["test_id"]),
                request: request(&stage["input"]),
                expectation: expectation(&stage["output"]),
            })
        })
        .collect()
}

fn expectation(output: &Value) -> Expectation {
    if output["status"] == 400 || output["expect_error"] == true {
        return Expectation::ServerRefuses;
    }
    let ids = |value: &Value| {
        let ids = value
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_u64);
        ids.map(|id| u32::try_from(id).unwrap()).collect::<Vec<_>>()
    };
    let log = &output["log"];

    // The other way to name a rule: `match_regex: id "920100"`.
    let id_in = |value: &Value| {
        let digits: String = value
            .as_str()?
            .chars()
            .filter(char::is_ascii_digit)
            .collect();
        digits.get(..6)?.parse().ok()
    };
    let matching = ids(&log["expect_ids"])
        .into_iter()
        .chain(id_in(&log["match_regex"]))
        .collect();
    let others = ids(&log["no_expect_ids"])
        .into_iter()
        .chain(id_in(&log["no_match_regex"]))
        .collect();
    Expectation::Rules { matching, others }
}

fn field(name: &str, value: impl Into<Vec<u8>>) -> Field {
    Field {
        name: name.to_ascii_lowercase().into_bytes(),
        value: value.into(),
    }
}

fn request(input: &Value) -> Request {
    if let Some(encoded) = input["encoded_request"].as_str() {
        let encoded: String = encoded.split_whitespace().collect();
        let raw = base64::engine::general_purpose::STANDARD
            .decode(encoded)
            .unwrap();
        return parse(&raw);
    }

    let text = |name: &str, default: &str| match &input[name] {
        Value::Null => default.to_owned(),
        value => value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned),
    };
    let mut headers = Vec::new();
    for (name, value) in input["headers"].as_object().into_iter().flatten() {
        headers.push(field(
            name,
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned),
        ));
    }

    let mut data = text("data", "").into_bytes();
    let method = text("method", "GET");
    let has =
        |headers: &[Field], name: &str| headers.iter().any(|field| field.name == name.as_bytes());
    let completes = input["autocomplete_headers"] != false;
    if completes && !data.is_empty() {
        if !has(&headers, "content-type") {
            headers.push(field("content-type", "application/x-www-form-urlencoded"));
        }
        let is_form = |field: &Field| field.value == b"application/x-www-form-urlencoded";
        if headers.iter().any(is_form) && body::url_decode(&data) == data {
            data = encode(&data);
        }
    }

    if headers.iter().any(|field| {
        field
            .value
            .windows(20)
            .any(|window| window == b"multipart/form-data;")
    }) {
        data = data
            .split(|byte| *byte == b'\n')
            .collect::<Vec<_>>()
            .join(&b"\r\n"[..]);
    }

    if completes {
        if !has(&headers, "connection") {
            headers.push(field("connection", "close"));
        }
        if !has(&headers, "content-length")
            && (!data.is_empty() || matches!(&*method, "POST" | "PUT" | "PATCH"))
        {
            headers.push(field("content-length", data.len().to_string()));
        }
    }

    let protocol = text("version", "HTTP/1.1");
    build(
        method.into_bytes(),
        text("uri", "/").into_bytes(),
        &protocol,
        headers,
        data,
    )
}

/// Encodes the names and values of a form.
fn encode(data: &[u8]) -> Vec<u8> {
    let quote = |text: &[u8]| {
        let mut output = Vec::new();
        for byte in text {
            match byte {
                b' ' => output.push(b'+'),
                b'-' | b'_' | b'.' | b'~' => output.push(*byte),
                _ if byte.is_ascii_alphanumeric() => output.push(*byte),
                _ => output.extend(format!("%{byte:02X}").into_bytes()),
            }
        }
        output
    };
    let parts = data.split(|byte| *byte == b'&').map(|part| {
        let parts: Vec<_> = part.splitn(2, |byte| *byte == b'=').map(quote).collect();
        parts.join(&b'=')
    });
    parts.collect::<Vec<_>>().join(&b'&')
}

/// Parses a request that is written byte by byte.
fn parse(raw: &[u8]) -> Request {
    let end = raw
        .windows(4)
        .position(|window| window == b"\r\n\r\n")
        .unwrap_or(raw.len());
    let head = String::from_utf8_lossy(&raw[..end]).into_owned();
    let mut lines = head.split("\r\n");
    let mut line = lines.next().unwrap_or_default().splitn(3, ' ');
    let mut next = || line.next().unwrap_or_default().to_owned();
    let method = next();
    let target = next();
    let protocol = next();
    let headers = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| field(name, value.trim()))
        .collect();
    let data = raw.get(end + 4..).unwrap_or_default().to_vec();
    build(
        method.into_bytes(),
        target.into_bytes(),
        &protocol,
        headers,
        data,
    )
}

fn build(
    method: Vec<u8>,
    target: Vec<u8>,
    protocol: &str,
    headers: Vec<Field>,
    data: Vec<u8>,
) -> Request {
    let query = target
        .iter()
        .position(|byte| *byte == b'?')
        .map(|at| target[at + 1..].to_vec());
    let query = body::form(&query.unwrap_or_default());
    let cookies = headers.iter().filter(|field| field.name == b"cookie");
    let cookies = cookies
        .flat_map(|field| field.value.split(|byte| *byte == b';'))
        .map(|cookie| {
            let mut parts = cookie
                .trim_ascii()
                .splitn(2, |byte| *byte == b'=')
                .map(<[u8]>::to_vec);
            Field {
                name: parts.next().unwrap_or_default(),
                value: parts.next().unwrap_or_default(),
            }
        });
    let cookies = cookies.filter(|cookie| !cookie.name.is_empty()).collect();
    let content_type = headers
        .iter()
        .find(|field| field.name == b"content-type")
        .map(|field| field.value.clone());
    let body = body::parse(
        &String::from_utf8_lossy(&content_type.unwrap_or_default()),
        data,
    );
    Request {
        id: "aZ3f".to_owned(),
        method,
        target,
        protocol: protocol.to_owned().leak(),
        client_address: "10.0.0.1".to_owned(),
        headers,
        cookies,
        query,
        body,
        ..Request::default()
    }
}

impl Case {
    /// Returns the response of the server that CRS uses. It answers with a part of the request.
    pub(crate) fn response(&self) -> Response {
        let mut response = Response {
            status: 200,
            ..Response::default()
        };
        if self.request.target.starts_with(b"/reflect")
            && let Ok(wanted) = serde_json::from_slice::<Value>(&self.request.body.raw)
        {
            response.status = wanted["status"]
                .as_u64()
                .and_then(|status| status.try_into().ok())
                .unwrap_or(200);

            let headers = wanted["headers"].as_object().into_iter().flatten();
            response.headers = headers
                .map(|(name, value)| field(name, value.as_str().unwrap_or_default()))
                .collect();

            let encoded = wanted["encodedBody"].as_str().unwrap_or_default();
            let decoded = base64::engine::general_purpose::STANDARD
                .decode(encoded)
                .unwrap_or_default();
            response.body = wanted["body"]
                .as_str()
                .map_or(decoded, |body| body.as_bytes().to_vec());
        }
        response
    }
}
