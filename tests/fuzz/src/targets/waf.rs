//! Requests for the firewall. The first line of the input is a `Content-Type`, or empty for none.
//! The second one is a path with a query, and also the `Cookie` header. The rest is the body.

use std::sync::{Arc, LazyLock};

use waf_engine::{
    Detection, Head, Progress, find_script, find_sql,
    request::{BodyKind, Request, Syntax},
    rules::{self, Files, Inspection, Phase, Program, RuleSet, Scratch, Settings},
    run_to_end,
};

const ATTACK: &str = "1' or 1=1 --<script>";

/// Rules with all transformations and all kinds of operators. The first six resemble rules of
/// the Core Rule Set.
const RULES: &str = r#"
SecRule ARGS|ARGS_NAMES|!ARGS:/^x/ "@detectSQLi" "id:1,t:utf8toUnicode,t:urlDecodeUni,t:removeNulls,multiMatch"
SecRule ARGS|XML:/*|XML://@* "@detectXSS" "id:2,t:htmlEntityDecode,t:jsDecode,t:cssDecode"
SecRule ARGS|REQUEST_URI|FILES "@pm etc/passwd .git/ bin/sh" "id:3,t:cmdLine,t:normalizePathWin"
SecRule ARGS|!ARGS:json.array_0 "@rx (?i)union.+select|;\s*drop" "id:4,t:replaceComments,t:compressWhitespace"
SecRule ARGS|REQUEST_BODY "@rx eval\(" "id:5,t:removeCommentsChar,t:removeWhitespace,t:base64Decode,multiMatch"
SecRule ARGS_NAMES "@rx ^([a-z]+)\.(.+)" "id:6,capture,t:lowercase,setvar:tx.name_%{tx.2}=+1,chain"
    SecRule MATCHED_VARS|TX:/^name_/ "!@within 1 2"
SecRule REQUEST_COOKIES|REQUEST_BASENAME "@validateUrlEncoding" "id:7,phase:1,t:trim,t:urlDecode,t:normalizePath"
SecRule REQUEST_COOKIES_NAMES|QUERY_STRING "@validateUtf8Encoding" "id:8,phase:1,t:escapeSeqDecode"
SecRule ARGS "@validateByteRange 32-126" "id:9,t:removeComments,t:sqlHexDecode,t:replaceNulls"
SecRule ARGS "@contains SELECT" "id:10,t:base64DecodeExt,t:uppercase"
SecRule ARGS_GET "@beginsWith <" "id:11,t:trimLeft,t:hexDecode"
SecRule ARGS_GET "@endsWith 3e" "id:12,t:trimRight,t:hexEncode"
SecRule ARGS_GET "!@streq a" "id:13,t:urlEncode,t:base64Encode,t:sha1"
SecRule ARGS_GET|&ARGS "@gt 2" "id:14,t:length,multiMatch"
SecRule ARGS_GET "@ipMatch 10.0.0.0/8,::1" "id:15"
"#;

static PROGRAM: LazyLock<Arc<Program>> = LazyLock::new(|| {
    let mut files = Files::default();
    files.insert("rules/own.conf", RULES);
    let rules = RuleSet::parse(&files).expect("valid rules");
    Arc::new(Program::compile(&rules, &Settings::new(1)).expect("supported rules"))
});

/// Runs the rules, with a work budget of `turn` per step.
fn run_rules(request: &Request, turn: usize, scratch: &mut Scratch) -> Vec<rules::Finding> {
    let mut inspection =
        Inspection::new(PROGRAM.clone(), [].into(), 5).with_work_factor(usize::MAX);
    inspection.begin(Phase::Head);
    while inspection.advance(request, scratch, turn) == Progress::More {}
    inspection.begin(Phase::Body);
    while inspection.advance(request, scratch, turn) == Progress::More {}
    inspection.findings().to_vec()
}

/// Inspects the head or the body, with and without yielding.
fn inspect(request: &Request, is_head: bool) -> Vec<rules::Finding> {
    let [paused, whole] = [70, usize::MAX].map(|turn| {
        let mut detection = Detection::new(usize::MAX);
        if is_head {
            detection.begin_head(request)
        } else {
            detection.begin_body()
        }
        while detection.advance(request, &[], turn) == Progress::More {}
        detection.findings().to_vec()
    });
    assert_eq!(paused, whole, "pauses change the findings");
    whole
}

fn read_head(method: &str, content_type: &[u8], target: &str) -> Request {
    let (path, query) = target
        .split_once('?')
        .map_or((target, None), |(path, query)| (path, Some(query)));
    let head = Head {
        method,
        path,
        query,
        ..Head::default()
    };
    let mut headers = vec![("cookie", target.as_bytes())];
    if !content_type.is_empty() {
        headers.push(("content-type", content_type));
    }
    Request::from_head(head, headers.into_iter())
}

/// Reads the beginning of a large upload, as the gateway does. It may be a file.
fn read_upload(content_type: &[u8], body: &[u8]) {
    const MULTIPART_BYTES_MAX: usize = 256;

    let mut request = read_head("PUT", content_type, "/");
    request.is_truncated = true;
    request.is_tolerant = true;
    let syntax = request.body_syntax().unwrap_or_default();
    // After an error, the values read so far are still inspected.
    let _ = match (request.body_kind(body), syntax) {
        (BodyKind::Opaque, _) => return,
        (BodyKind::File, _) => run_to_end(request.read_file(body)),
        (_, Syntax::Multipart) => {
            run_to_end(request.read_multipart(body, MULTIPART_BYTES_MAX)).map(drop)
        }
        (_, Syntax::None) => run_to_end(request.read_hidden_body(body.to_vec())),
        _ => run_to_end(request.read_body(body.to_vec())),
    };
    inspect(&request, false);
}

fn read(content_type: &[u8], target: &str, body: &[u8]) -> Option<Request> {
    let mut request = read_head("POST", content_type, target);
    let findings = inspect(&request, true);
    assert!(
        findings
            .iter()
            .all(|finding| !finding.target.is_empty() && finding.score > 0)
    );

    // The gateway reads bodies of other types in this way.
    let _ = run_to_end(request.clone().read_hidden_body(body.to_vec()));
    run_to_end(request.read_body(body.to_vec())).ok()?;
    Some(request)
}

fn is_attack(content_type: &[u8], body: &[u8]) -> bool {
    read(content_type, "/", body).is_none_or(|request| !inspect(&request, false).is_empty())
}

pub(super) fn fuzz(data: &[u8]) {
    for found in [find_sql(data), find_script(data)].into_iter().flatten() {
        assert!(data.get(found).is_some(), "a finding is in the value");
    }
    let lines: Vec<&[u8]> = data.splitn(3, |byte| *byte == b'\n').collect();
    let [content_type, target, body] = lines[..] else {
        return;
    };
    read_upload(content_type, body);
    let Some(request) = read(content_type, &String::from_utf8_lossy(target), body) else {
        return;
    };
    inspect(&request, false);

    // The second run reuses the cached regex states and recent names.
    let mut scratch = Scratch::default();
    let paused = run_rules(&request, 70, &mut scratch);
    assert_eq!(
        paused,
        run_rules(&request, usize::MAX, &mut scratch),
        "pauses change the findings"
    );

    // Content before and after an attack in the same document does not hide the attack.
    match request.body.syntax {
        Syntax::Json if request.body.arguments.len() < 900 => {
            let text = std::str::from_utf8(body)
                .expect("JSON is text")
                .trim_start_matches('\u{feff}');
            let json = format!("[{text}, \"{ATTACK}\", {text}]");
            assert!(
                is_attack(content_type, json.as_bytes()),
                "JSON hides an attack"
            );
        }
        Syntax::Form => {
            let form = [body, b"&x=", ATTACK.as_bytes(), b"&", body].concat();
            assert!(is_attack(content_type, &form), "a form hides an attack");
        }
        Syntax::Multipart => {
            let end = body
                .windows(2)
                .rposition(|pair| pair == b"--")
                .expect("the body has an end");
            let boundary = &body[..body
                .iter()
                .position(|byte| *byte == b'\r')
                .unwrap_or(end)
                .min(end)];
            let part = [
                b"\r\nContent-Disposition: form-data; name=x\r\n\r\n",
                ATTACK.as_bytes(),
                b"\r\n",
            ]
            .concat();
            let with_attack = [&body[..end], &part, boundary, b"--"].concat();
            assert!(
                is_attack(content_type, &with_attack),
                "a multipart body hides an attack"
            );
        }
        _ => {}
    }
}
