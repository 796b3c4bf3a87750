//! A site with a small page and a large script. Browsers get both compressed.

use model::files::{FileList, disk_bytes};
use phalanx_tests::{Admin, rng::Rng};
use serde_json::json;

use crate::harness::Bench;

pub(super) const PAGE: &str = "/app/index.html";
pub(super) const SCRIPT: &str = "/app/assets/main-1.js";

/// Uploads the site, and adds its route. An instrumented `gwnode` has no `gwctl` beside it, so this
/// uses the admin API (docs/reference/files.md#uploads).
pub(super) fn publish(bench: &Bench, admin: &Admin) {
    let page = text(2 << 10);
    let script = text(bench.size(600 << 10, 4 << 10));
    let files = [(SCRIPT, &script), (PAGE, &page)]
        .map(|(path, text)| (path.trim_start_matches('/'), text.as_bytes()));
    let (digest, chunks) = FileList::chunks_of(files).expect("the paths are valid");

    let target = |step: &str| format!("/v1/uploads/{digest}{step}?object=app");
    let sizes = chunks.iter().map(|chunk| chunk.data().len() as u64);
    let bytes: u64 = sizes.map(disk_bytes).sum();
    admin.must("PUT", &target(""), &json!({"bytes": bytes}));
    for chunk in &chunks {
        admin.must("POST", &target("/chunks"), &json!({"chunks": [chunk]}));
    }
    admin.must("POST", &target("/finish"), &json!({}));

    let document = json!({
        "version": 1,
        "sites": {"app": {"digest": digest, "assets": "/app/assets"}},
        "routes": {"app": {"match": [{"path": {"prefix": "/app"}}], "site": "app"}},
    });
    let request = json!({"document": document.to_string()});
    admin.must("POST", "/v1/apply?wait=all", &request);
}

/// Returns text of at least this size. Its random numbers keep it large when it is compressed.
fn text(bytes: usize) -> String {
    let mut rng = Rng::new(1, 0);
    let mut text = String::new();
    while text.len() < bytes {
        text += &format!("export const item{} = true;\n", rng.below(1 << 40));
    }
    text
}
