//! Takes bodies apart, as tolerantly as the servers for which CRS is written.

use serde_json::Value;
use waf_engine::request::{Body, Field, Fields, File, Syntax};

pub(crate) fn url_decode(text: &[u8]) -> Vec<u8> {
    let mut output = Vec::new();
    let mut rest = text;
    while let Some((first, after)) = rest.split_first() {
        let code = after
            .get(..2)
            .and_then(|digits| std::str::from_utf8(digits).ok());
        let code = code
            .filter(|_| *first == b'%')
            .filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let code = code.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        output.push(code.unwrap_or(if *first == b'+' { b' ' } else { *first }));
        rest = if code.is_some() { &after[2..] } else { after };
    }
    output
}

pub(crate) fn form(text: &[u8]) -> Vec<Field> {
    let parts = text
        .split(|byte| *byte == b'&')
        .filter(|part| !part.is_empty());
    let field = |part: &[u8]| {
        let mut parts = part.splitn(2, |byte| *byte == b'=').map(url_decode);
        Field {
            name: parts.next().unwrap_or_default(),
            value: parts.next().unwrap_or_default(),
        }
    };
    parts.map(field).collect()
}

pub(crate) fn parse(content_type: &str, raw: Vec<u8>) -> Body {
    let media_type = content_type
        .split(';')
        .next()
        .unwrap_or_default()
        .trim()
        .to_ascii_lowercase();
    let mut body = Body {
        raw,
        ..Body::default()
    };
    match &*media_type {
        "application/x-www-form-urlencoded" => {
            body.syntax = Syntax::Form;
            body.arguments = form(&body.raw).into_iter().collect();
        }
        "multipart/form-data" => {
            body.syntax = Syntax::Multipart;
            let boundary = content_type
                .split_once("boundary=")
                .map_or("", |(_, rest)| rest);
            let boundary = boundary
                .split(';')
                .next()
                .unwrap_or_default()
                .trim_matches('"')
                .to_owned();
            multipart(&boundary, &mut body);
        }
        _ if media_type.ends_with("json") => {
            body.syntax = Syntax::Json;
            if let Ok(value) = serde_json::from_slice(&body.raw) {
                json("json", &value, &mut body.arguments);
            }
        }
        _ if media_type.ends_with("xml") => {
            body.syntax = Syntax::Xml;
            xml(&mut body);
        }
        _ => {}
    }
    body
}

fn json(name: &str, value: &Value, fields: &mut Fields) {
    match value {
        Value::Object(members) => {
            for (key, value) in members {
                json(&format!("{name}.{key}"), value, fields);
            }
        }
        Value::Array(items) => {
            for (index, value) in items.iter().enumerate() {
                json(&format!("{name}.{index}"), value, fields);
            }
        }
        _ => {
            let text = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            fields.push(name.as_bytes(), text.as_bytes());
        }
    }
}

fn parameter(header: &str, name: &str) -> Option<String> {
    let start = [" ", ";"]
        .iter()
        .find_map(|before| header.find(&format!("{before}{name}=")))?
        + name.len()
        + 2;
    let value = header.get(start..)?;
    let quoted = value
        .strip_prefix('"')
        .and_then(|value| value.rsplit_once('"').map(|(value, _)| value));
    let is_next = |value: &str| value.find("\"; ").map(|end| value[..end].to_owned());
    Some(match quoted {
        Some(quoted) => is_next(quoted).unwrap_or_else(|| quoted.to_owned()),
        None => value.split(';').next()?.to_owned(),
    })
}

fn multipart(boundary: &str, body: &mut Body) {
    let text: String = body.raw.iter().map(|byte| char::from(*byte)).collect();
    let bytes = |text: &str| {
        text.chars()
            .filter_map(|character| u8::try_from(character).ok())
            .collect::<Vec<u8>>()
    };
    for part in text.split(&format!("--{boundary}")).skip(1) {
        let Some((head, content)) = part.trim_start_matches("\r\n").split_once("\r\n\r\n") else {
            continue;
        };
        let headers: Vec<&str> = head.split("\r\n").collect();
        let disposition = headers
            .iter()
            .find(|line| line.to_ascii_lowercase().starts_with("content-disposition"));
        let disposition = disposition.copied().unwrap_or_default();
        let name = bytes(&parameter(disposition, "name").unwrap_or_default());
        let content = bytes(content.strip_suffix("\r\n").unwrap_or(content));
        for line in &headers {
            body.part_headers.push(&name, &bytes(line));
        }
        match parameter(disposition, "filename") {
            Some(file) => body.files.push(File {
                field: name,
                name: bytes(&file),
                len: content.len(),
            }),
            None => body.arguments.push(&name, &content),
        }
    }
}

fn xml(body: &mut Body) {
    let text = String::from_utf8_lossy(&body.raw).into_owned();
    let decode = |text: &str| {
        let mut output = String::new();
        let mut rest = text;
        while let Some((before, (entity, after))) = rest
            .split_once('&')
            .and_then(|(a, b)| Some((a, b.split_once(';')?)))
        {
            output.push_str(before);
            let code = entity
                .strip_prefix("#x")
                .map(|digits| u32::from_str_radix(digits, 16).ok());
            let code = code
                .or_else(|| entity.strip_prefix('#').map(|digits| digits.parse().ok()))
                .flatten();
            let named = [
                ("lt", '<'),
                ("gt", '>'),
                ("quot", '"'),
                ("apos", '\''),
                ("amp", '&'),
            ];
            let named = named
                .into_iter()
                .find(|(name, _)| *name == entity)
                .map(|(_, character)| character);
            output.extend(code.and_then(char::from_u32).or(named));
            rest = after;
        }
        (output + rest).into_bytes()
    };
    let mut texts = Vec::new();
    for tag in text.split('<').skip(1) {
        let (tag, content) = tag.split_once('>').unwrap_or((tag, ""));
        texts.extend(decode(content));
        if !tag.starts_with('?') {
            let mut rest = tag;
            while let Some((_, value)) = rest.split_once('=') {
                let quote = value.chars().next().unwrap_or('"');
                let (value, after) = value
                    .get(1..)
                    .and_then(|value| value.split_once(quote))
                    .unwrap_or_default();
                body.xml_attributes.push(decode(value));
                rest = after;
            }
        }
    }
    body.xml_texts.push(texts);
}
