//! The forms in which a removed member could still reach its receiver.

use super::*;

/// Returns the status and the body that a client gets if the target sends this response.
async fn transformed(mapping: &Value, status: u16, kind: &str, body: &str) -> (u16, String) {
    let response = json_response(body, "")
        .replace("200 OK", &format!("{status} Any"))
        .replace("application/json", kind);
    let origin = Origin::with_response(move |_| response.clone()).await;
    let policy = json!({"type": "transform", "response": mapping});
    let gateway = with_route(&origin, &[("p", policy)], json!({}));
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let answer = client.response().await;
    (answer.status, answer.body)
}

#[tokio::test]
async fn a_list_does_not_reveal_removed_members() {
    let users = r#"[{"id":1,"ssn":2}]"#;
    let errors = r#"[{"error":1}]"#;
    let remove = json!({"edit": {"remove": ["ssn"]}});
    let mask = json!({"edit": {"set": {"ssn": "'***'"}}});
    let select = json!({"body": "{'id': body.id}"});
    for (mapping, status, body, expected) in [
        (&remove, 200, users, r#"[{"id":1}]"#),
        (&remove, 409, users, r#"[{"id":1}]"#),
        (&mask, 409, users, r#"[{"id":1}]"#),
        (&select, 409, users, ""),
        (&select, 409, errors, errors),
        (
            &json!({"body": "[body.id, body.name]"}),
            409,
            r#"{"id":1,"ssn":2}"#,
            "",
        ),
    ] {
        let answer = transformed(mapping, status, "application/json", body).await;
        assert_eq!(answer, (status, expected.to_owned()), "{mapping}");
    }
}

#[tokio::test]
async fn a_failed_condition_hides_members_and_grants_nothing() {
    let user = r#"{"id":1,"ssn":2}"#;
    let hidden = r#"{"id":1}"#;
    let edit = json!({"remove": ["ssn"], "set": {"admin": "true"}});
    let origin = Origin::with_body("").await;
    for (when, expected) in [
        ("caller.claims.role != 'admin'", hidden),
        ("request.headers['x-role'] != 'admin'", hidden),
        ("body.role != 'admin'", hidden),
        ("caller.claims.role == 'guest'", hidden),
        ("has(body.role)", user),
        ("request.headers['x-version'] == '1'", user),
        ("body.version == 1", user),
    ] {
        let editing = json!({"when": when, "edit": edit});
        let selecting = json!({"when": when, "body": "{'id': body.id}"});
        for mapping in [&editing, &selecting] {
            let answer = transformed(mapping, 200, "application/json", user).await;
            assert_eq!(answer, (200, expected.to_owned()), "{mapping}");
        }

        let refusal = if expected == hidden { 400 } else { 200 };
        for (mapping, status) in [(editing, 200), (selecting, refusal)] {
            let policy = json!({"type": "transform", "request": mapping});
            let gateway = with_route(&origin, &[("p", policy)], json!({}));
            let mut client = gateway.client().await;
            client.write(post(user)).await;
            assert_eq!(client.response().await.status, status, "{mapping}");
            assert_eq!(origin.last().body, expected, "{mapping}");
        }
    }
}

#[tokio::test]
async fn a_websocket_needs_consent_if_responses_lose_members() {
    let upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\n\r\n";
    let origin =
        Origin::with_response(move |_| format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}"))
            .await;
    let edit = json!({"remove": ["ssn"]});
    for (response, status) in [
        (json!({"edit": edit}), 502),
        (json!({"edit": edit, "when": "response.status < 300"}), 502),
        (json!({"edit": edit, "when": "request.path != '/'"}), 101),
        (json!({"edit": edit, "other": "pass"}), 101),
        (json!({"edit": {"set": {"a": "1"}}}), 101),
    ] {
        let policy = json!({"type": "transform", "response": response});
        let gateway = with_route(&origin, &[("p", policy)], json!({}));
        let mut client = gateway.client().await;
        client
            .write(format!("GET / HTTP/1.1\r\nHost: a\r\n{upgrade}"))
            .await;
        let head = client.head().await;
        assert!(
            head.starts_with(&format!("HTTP/1.1 {status}")),
            "{response}: {head}"
        );
    }
}

#[tokio::test]
async fn a_large_download_passes_unless_it_begins_as_json() {
    let mapping = json!({"edit": {"remove": ["ssn"]}, "max": 8});
    let users = format!("[{}1]", r#"{"ssn":-1.5e+3},"#.repeat(5_000));
    for (body, status) in [
        (users.as_str(), 502),
        ("\u{feff} {\"ssn\": 1}", 502),
        ("{\"ssn\":1}\n{\"ssn\":2}\n", 502),
        ("[1] a note", 200),
        ("[2026-01-01] started", 200),
        ("{\\rtf1 some text}", 200),
        ("\0\0\0\0\0\0\0\0\0\0\0\0", 200),
    ] {
        let answer = transformed(&mapping, 200, "application/octet-stream", body).await;
        assert_eq!(answer.0, status, "{body:.30}");
        assert_eq!(answer.1 == body, status == 200, "{body:.30}");
    }
}

#[tokio::test]
async fn a_range_does_not_reveal_a_large_download() {
    let origin = Origin::with_response(|got| {
        let response = match header(&got.head, "range") {
            Some(_) => json_response("123", "Content-Range: bytes 7-9/11\r\n")
                .replace("200 OK", "206 Partial Content"),
            None => json_response(r#"{"ssn":123}"#, ""),
        };
        response.replace("/json", "/octet-stream")
    })
    .await;
    for (larger, status) in [("refuse", 502), ("pass", 206)] {
        let response = json!({"edit": {"remove": ["ssn"]}, "max": 8, "larger": larger});
        let policy = json!({"type": "transform", "response": response});
        let gateway = with_route(&origin, &[("p", policy)], json!({}));
        let mut client = gateway.client().await;
        client
            .write("GET / HTTP/1.1\r\nHost: a\r\nRange: bytes=7-9\r\n\r\n")
            .await;
        assert_eq!(client.response().await.status, status, "{larger}");
    }
}

#[tokio::test]
async fn json_lines_pass_as_a_download_only_by_choice() {
    let lines = "{\"ssn\":1}\n{\"ssn\":2}\n";
    let edit = json!({"remove": ["ssn"]});
    for (mapping, status) in [
        (json!({"edit": edit}), 502),
        (json!({"edit": edit, "other": "pass"}), 200),
    ] {
        let answer = transformed(&mapping, 200, "application/octet-stream", lines).await;
        assert_eq!(answer.0, status, "{mapping}");
    }
}
