//! A file of a site, and the headers that describe it.

use std::sync::{Arc, OnceLock};

use base::{clock::Timestamp, header_value, hex};
use http::HeaderValue;
use model::files::{Digest, File};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// Compression saves next to nothing on a smaller file.
const COMPRESSED_BYTES_MIN: u64 = 256;
/// A larger file is not compressed, because that happens in memory while a client waits.
const COMPRESSED_BYTES_MAX: u64 = 16 << 20;
/// The number of bytes of a file's digest that its ETags have.
const ETAG_DIGEST_BYTES: usize = 16;
/// The types that compress well, besides text, JSON and XML.
const COMPRESSIBLE_TYPES: [&str; 6] = [
    "application/vnd.ms-fontobject",
    "application/wasm",
    "font/otf",
    "font/ttf",
    "image/bmp",
    "image/x-icon",
];
/// The characters that browsers encode in a path (URL Standard, "path percent-encode set"), and `%`.
const ENCODED_IN_PATHS: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'}');

/// A content encoding in which a site sends files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Encoding {
    /// The file as it is.
    Identity,
    /// Brotli.
    Br,
    /// gzip.
    Gzip,
}

impl Encoding {
    /// Returns the name in `Accept-Encoding` and `Content-Encoding`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Identity => "identity",
            Self::Br => "br",
            Self::Gzip => "gzip",
        }
    }
}

/// A file that a site serves.
#[derive(Debug)]
pub struct SiteFile {
    /// The path in the list of files, such as `assets/app.js`.
    pub path: Arc<str>,
    /// The size and the chunks.
    pub listed: File,
    /// True if the contents of this path never change.
    pub is_asset: bool,
    /// For an asset of an earlier version: when it stops being served.
    until: Option<Timestamp>,
    /// Computed at the first request, because most files of a large site get none.
    representation: OnceLock<Box<Representation>>,
}

/// The header values of a file. They follow from its name and its contents, so all nodes agree.
#[derive(Debug)]
pub struct Representation {
    /// The digest of the contents.
    pub digest: Digest,
    /// The value of `Content-Type`.
    pub content_type: HeaderValue,
    /// True if clients can get the file in all encodings.
    pub is_compressible: bool,
    /// The ETags, in the order of [`Encoding`].
    etags: [HeaderValue; 3],
}

impl SiteFile {
    pub(super) fn new(
        path: Arc<str>,
        listed: File,
        is_asset: bool,
        until: Option<Timestamp>,
    ) -> Self {
        Self {
            path,
            listed,
            is_asset,
            until,
            representation: OnceLock::new(),
        }
    }

    pub(super) fn has_expired(&self) -> bool {
        self.until.is_some_and(|until| until <= Timestamp::now())
    }

    /// Returns the path as a browser sends it, such as `/docs/a%20b.html`.
    pub fn url_path(&self) -> String {
        format!("/{}", utf8_percent_encode(&self.path, ENCODED_IN_PATHS))
    }

    /// Returns the header values of the file.
    pub fn representation(&self) -> &Representation {
        self.representation
            .get_or_init(|| Box::new(Representation::new(&self.path, &self.listed)))
    }
}

impl Representation {
    fn new(path: &str, file: &File) -> Self {
        let media_type = media_type_of(path);
        let is_text = media_type.starts_with("text/");
        let content_type = if is_text {
            to_value(format!("{media_type}; charset=utf-8"))
        } else {
            HeaderValue::from_static(media_type)
        };
        let has_compressible_type = is_text
            || media_type.ends_with("json")
            || media_type.ends_with("xml")
            || COMPRESSIBLE_TYPES.contains(&media_type);

        let digest = file.digest();
        let tag = hex::encode(&digest.0[..ETAG_DIGEST_BYTES]);
        Self {
            digest,
            content_type,
            is_compressible: has_compressible_type
                && (COMPRESSED_BYTES_MIN..=COMPRESSED_BYTES_MAX).contains(&file.bytes),
            etags: ["", "-br", "-gzip"].map(|suffix| to_value(format!("\"{tag}{suffix}\""))),
        }
    }

    /// Returns the strong ETag of the file in an encoding.
    pub fn etag(&self, encoding: Encoding) -> &HeaderValue {
        &self.etags[encoding as usize]
    }
}

fn to_value(text: String) -> HeaderValue {
    header_value::from_text(text).expect("media types and ETags are visible ASCII")
}

fn media_type_of(path: &str) -> &'static str {
    // Apple requires this name without an extension, and this type.
    if path == ".well-known/apple-app-site-association" {
        return "application/json";
    }
    let (_, extension) = path.rsplit_once('.').unwrap_or_default();
    // The library lacks these types, or has obsolete ones (RFC 9239, RFC 8081, ECMA-426).
    match extension.to_ascii_lowercase().as_str() {
        "cjs" | "mjs" => "text/javascript",
        "map" => "application/json",
        "otf" => "font/otf",
        "woff" => "font/woff",
        extension => mime_guess::from_ext(extension)
            .first_raw()
            .unwrap_or("application/octet-stream"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_type_follows_from_the_extension() {
        for (path, expected) in [
            ("a/INDEX.HTML", "text/html; charset=utf-8"),
            ("a.js", "text/javascript; charset=utf-8"),
            ("a.mjs", "text/javascript; charset=utf-8"),
            ("a.js.map", "application/json"),
            (".well-known/apple-app-site-association", "application/json"),
            ("a.wasm", "application/wasm"),
            ("a.webmanifest", "application/manifest+json"),
            ("a.svg", "image/svg+xml"),
            ("a.woff2", "font/woff2"),
            ("a.avif", "image/avif"),
            ("a.html/LICENSE", "application/octet-stream"),
            ("html", "application/octet-stream"),
        ] {
            let representation = Representation::new(path, &File::new(&[]));
            assert_eq!(representation.content_type, expected, "{path}");
        }
    }
}
