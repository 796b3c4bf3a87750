//! Serves the files of the web console. They contain no data of the cluster: the page asks the
//! admin API for that.
//!
//! The files are below a path with their digest, and are sent with gzip. Pages and forms are loaded
//! when they are first needed. So after an upgrade, an open page can miss a file, and asks to be
//! loaded again.
//!
//! Types are `JSDoc` comments and the generated `types.d.ts`. Tests check them with Deno, also
//! against the answers of a real cluster.
//!
//! The console is plain JavaScript modules without foreign code, so `cargo build` alone makes the
//! binaries.
//!
//! The page has no rules of its own, and no YAML parser. Forms write documents. A dry run of
//! `POST /v1/apply` gives the diff and the errors, and `If-Match` makes sure that this diff is
//! applied. `GET /v1/session` lists the operations that are closed to a team, from the declarations
//! that also refuse them. The page hides their buttons and pages, but filters no data, so a bug in
//! the page can't reveal the data of another owner.

#[doc(hidden)]
pub mod encoding;

use std::{
    io::Write,
    sync::{Arc, LazyLock},
};

use aws_lc_rs::digest::{SHA256, digest};
use base::hex;
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http::{HeaderValue, header};
use model::api::{GetConsole, GetConsoleFile, GetConsoleModule, RedirectToConsole};

use self::encoding::accepts_gzip;
use crate::{
    admin::server::{Answer, ApiError, Call, Context, Reply, reply},
    node::Node,
};

endpoints!(redirect, page, asset, module);

macro_rules! files {
    ($($name:literal)*) => {
        &[$(($name, include_bytes!(concat!("../../../console/", $name)))),*]
    };
}

/// The console's static files, by name.
static FILES: &[(&str, &[u8])] = files! {
    "index.html" "icon.svg" "data.css" "dialogs.css" "frame.css" "parts.css"
    "api.js" "app.js" "state.js"
    "parts/blocks.js" "parts/change.js" "parts/chart.js" "parts/columns.js"
    "parts/diff.js" "parts/dom.js"
    "parts/finder.js" "parts/format.js" "parts/forms.js" "parts/frame.js" "parts/limits.js"
    "parts/objects.js" "parts/owners.js" "parts/table.js" "parts/yaml.js"
    "parts/problems.js" "parts/range.js" "parts/rollouts.js" "parts/sso.js" "parts/switches.js"
    "parts/editor.js" "parts/inventory.js" "parts/operations.js" "parts/plans.js" "parts/policy.js"
    "pages/cluster.js" "pages/config.js" "pages/consumer.js" "pages/consumers.js" "pages/explain.js"
    "pages/history.js" "pages/login.js" "pages/object.js" "pages/overview.js" "pages/revision.js"
    "pages/bill.js" "pages/node.js" "pages/request.js" "pages/requests.js"
    "pages/route.js" "pages/routes.js" "pages/switches.js" "pages/upstreams.js"
};

const PAGE: &str = "index.html";

/// Blocks all cross-origin content. Assigning to `innerHTML` throws, so strings can't become
/// markup.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors \
    'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// The path prefix of all assets. It changes with their content, so browsers can cache them.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let contents: Vec<u8> = FILES
        .iter()
        .flat_map(|(_, content)| content.iter().copied())
        .collect();
    hex::encode(&digest(&SHA256, &contents).as_ref()[..8])
});

/// A file, ready to be sent.
struct File {
    name: &'static str,
    plain: Bytes,
    gzip: Option<Bytes>,
}

impl File {
    fn new(name: &'static str, content: &'static [u8]) -> Self {
        let plain = match name {
            // The page links to its assets with the placeholder `VERSION` in their paths.
            PAGE => Bytes::from(String::from_utf8_lossy(content).replace("VERSION", &VERSION)),
            _ => Bytes::from_static(content),
        };
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        let gzip = encoder
            .write_all(&plain)
            .and_then(|()| encoder.finish())
            .ok()
            .map(Bytes::from);
        Self { name, plain, gzip }
    }
}

static PREPARED: LazyLock<Vec<File>> = LazyLock::new(|| {
    FILES
        .iter()
        .map(|&(name, content)| File::new(name, content))
        .collect()
});

/// Fails if the console is disabled in the settings.
pub(super) fn check_enabled(node: &Node) -> Result<(), ApiError> {
    if !node.settings.console {
        return Err(ApiError::not_found(
            "this node has no web console: its setting `console` is off",
        ));
    }
    Ok(())
}

/// Redirects to `/console/`, because the page uses relative URLs.
async fn redirect(node: Arc<Node>, _: Call<RedirectToConsole>) -> Answer<()> {
    check_enabled(&node)?;
    Ok(reply::empty().with_header(header::LOCATION, HeaderValue::from_static("console/")))
}

async fn page(node: Arc<Node>, call: Call<GetConsole>) -> Answer<String> {
    check_enabled(&node)?;
    send(PAGE, &call, "no-cache")
}

async fn asset(node: Arc<Node>, call: Call<GetConsoleFile>) -> Answer<String> {
    let GetConsoleFile { version, file } = &call.parameters;
    send_versioned(&node, &call, version, file)
}

async fn module(node: Arc<Node>, call: Call<GetConsoleModule>) -> Answer<String> {
    let GetConsoleModule {
        version,
        folder,
        file,
    } = &call.parameters;
    send_versioned(&node, &call, version, &format!("{folder}/{file}"))
}

fn send_versioned(node: &Node, call: &Context, version: &str, name: &str) -> Answer<String> {
    check_enabled(node)?;
    if version != *VERSION {
        return Err(ApiError::not_found(
            "this node has another version of the console: load the page again",
        ));
    }
    send(name, call, "max-age=31536000, immutable")
}

fn send(name: &str, call: &Context, cache_control: &'static str) -> Answer<String> {
    let file = PREPARED
        .iter()
        .find(|file| file.name == name)
        .ok_or_else(|| ApiError::not_found(format!("the console has no file {name:?}")))?;
    let content_type = match name.rsplit_once('.') {
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some((_, "svg")) => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    };
    let accept_encoding = call
        .headers
        .get(header::ACCEPT_ENCODING)
        .and_then(|value| value.to_str().ok());
    let gzip = if accept_encoding.is_some_and(accepts_gzip) {
        file.gzip.as_ref()
    } else {
        None
    };

    let mut reply = Reply::raw(reply::full_body(gzip.unwrap_or(&file.plain).clone()));
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, cache_control),
        (header::VARY, "accept-encoding"),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    for (name, value) in headers {
        reply = reply.with_header(name, HeaderValue::from_static(value));
    }
    if gzip.is_some() {
        reply = reply.with_header(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, path::Path};

    use super::*;

    #[test]
    fn every_file_that_a_browser_needs_is_served() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("console");
        let names = |folder: &'static str| {
            let entries = fs::read_dir(root.join(folder)).unwrap();
            entries.map(move |entry| format!("{folder}{}", entry.unwrap().file_name().display()))
        };
        let is_needed = |name: &String| {
            [".html", ".css", ".js", ".svg"]
                .iter()
                .any(|end| name.ends_with(end))
        };
        let there: BTreeSet<String> = ["", "parts/", "pages/"]
            .into_iter()
            .flat_map(names)
            .filter(is_needed)
            .collect();
        let served: BTreeSet<String> = FILES.iter().map(|(name, _)| (*name).to_owned()).collect();
        assert_eq!(there, served);
    }

    #[test]
    fn the_docs_that_the_console_names_exist() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let texts = FILES
            .iter()
            .map(|(_, content)| std::str::from_utf8(content).unwrap());
        let words = texts.flat_map(|text| text.split(['"', '(', ')']));
        let paths: Vec<&str> = words.filter(|word| word.starts_with("docs/")).collect();
        assert!(!paths.is_empty());
        for path in paths {
            assert!(root.join(path).is_file(), "{path}");
        }
    }

    #[test]
    fn the_operations_that_the_console_names_exist() {
        let document = crate::admin::api::openapi_document(&policies_standard::standard());
        let texts = FILES
            .iter()
            .map(|(_, content)| std::str::from_utf8(content).unwrap());
        let operations: Vec<(&str, &str)> = texts
            .flat_map(|text| text.split('"'))
            .filter_map(|literal| literal.split_once(" /v1/"))
            .filter(|(method, _)| ["GET", "POST", "PUT", "DELETE"].contains(method))
            .collect();
        assert!(!operations.is_empty());
        for (method, path) in operations {
            let operation = &document["paths"][format!("/v1/{path}")][method.to_lowercase()];
            assert!(operation.is_object(), "{method} /v1/{path}");
        }
    }

    #[test]
    fn all_files_together_are_small() {
        let bytes: usize = PREPARED
            .iter()
            .map(|file| file.gzip.as_ref().unwrap().len())
            .sum();
        assert!(bytes < 116_000, "{bytes} bytes");
    }

    #[test]
    fn gzip_is_sent_only_to_clients_that_accept_it() {
        assert!(accepts_gzip("br, gzip") && accepts_gzip("gzip; q=0.5"));
        assert!(!accepts_gzip("br") && !accepts_gzip("gzip;q=0, br"));
    }
}
