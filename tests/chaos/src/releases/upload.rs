//! Uploads small files through the admin API (docs/reference/files.md#uploads).

use std::{collections::BTreeMap, io};

use base64::{Engine, engine::general_purpose::STANDARD};
use phalanx_tests::Admin;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// The room that a small chunk needs.
const BLOCK_BYTES: usize = 4 << 10;

/// The contents of files by their paths. Each has between 1 byte and 4 KiB, and so has their list.
pub(super) type Files = BTreeMap<String, String>;

/// Uploads a version for the object with this name, and returns the digest of that version.
pub(super) fn upload(admin: &Admin, object: &str, files: &Files) -> io::Result<String> {
    let entries = files
        .iter()
        .map(|(path, text)| json!([path, text.len(), [digest_of(text)]]));
    let part = Value::from_iter(entries).to_string();
    let root = json!({"parts": [digest_of(&part)]}).to_string();
    let version = digest_of(&root);

    let call = |method: &str, step: &str, body: Value| -> io::Result<Value> {
        let target = format!("/v1/uploads/{version}{step}?object={object}");
        let answer = admin.ask(method, &target, &body)?;
        if !(200..300).contains(&answer.status) {
            let message = format!("{method} {target}: {} {}", answer.status, answer.json());
            return Err(io::Error::other(message));
        }
        Ok(answer.json())
    };

    let chunks = files.values().chain([&part, &root]);
    let chunks: BTreeMap<String, &String> = chunks.map(|text| (digest_of(text), text)).collect();
    let digests = Vec::from_iter(chunks.keys());
    let missing = call("POST", "/missing", json!({"digests": digests}))?;
    let missing = missing["digests"].as_array().into_iter().flatten();
    let encoded: Vec<String> = missing
        .filter_map(|digest| chunks.get(digest.as_str()?))
        .map(|text| STANDARD.encode(text))
        .collect();

    call("PUT", "", json!({"bytes": encoded.len() * BLOCK_BYTES}))?;
    call("POST", "/chunks", json!({"chunks": encoded}))?;
    call("POST", "/finish", json!({}))?;
    Ok(version)
}

fn digest_of(text: &str) -> String {
    let digest: [u8; 32] = Sha256::digest(text).into();
    digest.map(|byte| format!("{byte:02x}")).concat()
}
