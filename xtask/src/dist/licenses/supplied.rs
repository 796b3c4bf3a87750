//! The license texts in `xtask/licenses`, and the software to which they apply.

/// The folder of the texts, relative to the repository.
pub(super) const FOLDER: &str = "xtask/licenses";

/// Third-party code or data that no license file of a crate covers.
pub(super) struct EmbeddedData {
    pub(super) title: &'static str,
    pub(super) license_file: &'static str,
}

pub(super) const EMBEDDED_DATA: [EmbeddedData; 6] = [
    EmbeddedData {
        title: "The GNU C Library, only in the binaries for Linux (LGPL-2.1-or-later) \
                https://sourceware.org/glibc/",
        license_file: "LGPL-2.1.txt",
    },
    EmbeddedData {
        title: "Rust's standard library (MIT OR Apache-2.0) https://github.com/rust-lang/rust",
        license_file: "Apache-2.0.txt",
    },
    // policies/waf/engine/src/sql and html.rs
    EmbeddedData {
        title: "The tables and detection rules of libinjection (BSD-3-Clause) \
                https://github.com/libinjection/libinjection",
        license_file: "libinjection.txt",
    },
    // policies/transform/transcode/protos
    EmbeddedData {
        title: "Protobuf files of Google APIs, Copyright Google LLC (Apache-2.0) \
                https://github.com/googleapis/googleapis",
        license_file: "Apache-2.0.txt",
    },
    // In the crates prost-reflect and prost-types.
    EmbeddedData {
        title: "The well-known types of Protocol Buffers (BSD-3-Clause) \
                https://github.com/protocolbuffers/protobuf",
        license_file: "protobuf.txt",
    },
    EmbeddedData {
        title: "Mozilla's CA certificates, only in the container image (MPL-2.0) \
                https://wiki.mozilla.org/CA",
        license_file: "MPL-2.0.txt",
    },
];

/// Returns the license file for a crate that is published without one. `license` is the field of
/// its manifest, so a crate that changes its license needs a new review.
pub(super) fn find_license_file(name: &str, license: &str) -> Option<&'static str> {
    match (name, license) {
        ("alloc-stdlib", "BSD-3-Clause") => Some("alloc-no-stdlib.txt"),
        ("chitchat", "MIT") => Some("chitchat.txt"),
        ("cookie-factory", "MIT") => Some("cookie-factory.txt"),
        ("jsonschema-graph" | "jsonschema-regex" | "jsonschema-value", "MIT") => {
            Some("jsonschema.txt")
        }
        ("libmimalloc-sys" | "mimalloc", "MIT") => Some("mimalloc.txt"),
        ("tonic-prost", "MIT") => Some("tonic.txt"),
        ("uuid-simd" | "vsimd", "MIT") => Some("simd.txt"),
        // Given a choice, we take Apache-2.0, whose text names no copyright holder.
        ("age" | "age-core" | "io_tee", "MIT OR Apache-2.0")
        | ("fluent-langneg", "Apache-2.0 OR MIT")
        | ("fxhash" | "intl_pluralrules", "Apache-2.0/MIT")
        | ("kube" | "kube-client" | "kube-core" | "kube-runtime", "Apache-2.0")
        | ("openraft" | "openraft-rt" | "openraft-rt-tokio", "MIT OR Apache-2.0") => {
            Some("Apache-2.0.txt")
        }
        _ => None,
    }
}
