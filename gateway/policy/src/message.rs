//! The gateway's own code for the parts of HTTP messages. A policy that uses it reads and changes
//! a message by the same rules as the proxy.

pub mod new_body;

pub use gateway_core::message::{
    body::{BodyStream, FramePoll, Unframed},
    error::X_REQUEST_ID,
    navigation::is_navigation,
    pattern::{Address, PathPattern},
    provenance::Provenance,
    query_changes::{ChangedQuery, CompiledQuery},
    secrets::{AddedSecrets, Secrets},
};

/// The headers of messages whose body a policy changes.
pub mod changed_body {
    pub use gateway_core::message::changed_body::{
        AddedPrivate, ContentKind, DIGEST_HEADERS, FixedBody, NotShared, OriginalType,
        counts_bytes, has_whole_body, is_byte_range, make_private, map_tags, remove_byte_range,
        remove_charset, version,
    };
}

/// Changes of headers in the config.
pub mod changes {
    pub use gateway_core::message::changes::{
        CompiledHeaders, RenderedHeaders, header, header_name,
    };
}

/// Compressed bodies, and charsets.
pub mod decoding {
    pub use gateway_core::message::decoding::{BodyEncoding, DecodeError, Decompression};
}

/// Compressed forms of cached bodies.
pub mod encoded {
    pub use gateway_core::message::encoded::{EncodedBodies, Form};
}

/// The headers in which the gateway describes the client to targets.
pub mod forwarded {
    pub use gateway_core::message::forwarded::{
        X_FORWARDED_FOR, X_FORWARDED_HOST, X_FORWARDED_PROTO, add_via, is_added, is_id,
        requested_authority,
    };
}

/// gRPC calls.
pub mod grpc {
    pub use gateway_core::message::grpc::{
        Call, GRPC_MESSAGE, GRPC_STATUS, WithStatus,
        compression::{GRPC_ACCEPT_ENCODING, GRPC_ENCODING, decompress},
        http_status,
    };
}

/// Header maps that never panic when they are full.
pub mod header_map {
    pub use gateway_core::message::header_map::{
        AppendLine, CONFIGURED_MAX, transient_value, with_capacity,
    };
}

/// Protected headers, and the spellings of names that servers confuse.
pub mod headers {
    pub use gateway_core::message::headers::{
        clean_response, identifies_client, is_reserved, is_same_in_any_spelling, other_spellings,
        remove_spellings, replace,
    };
}

/// Host names.
pub mod host {
    pub use gateway_core::message::host::canonical;
}

/// Conditions on requests, and query parameters.
pub mod matcher {
    pub use gateway_core::message::matcher::{CompiledMatch, Head, parameter, parameters, regex};
}

/// Identity providers, which upstreams also use.
pub mod oauth {
    pub use gateway_core::message::oauth::{
        ProviderUrlError, TokenRequest, TokenSource, check_internal_url, encode_parameters,
        is_loopback, parse_url, replace_origin, resolve_url,
    };
}

/// Paths, and the ways in which servers read them.
pub mod path {
    pub use gateway_core::message::path::{
        BadPath, RawPath, equivalent, fully_decoded, normalise, without_parameters,
    };
}

/// CORS preflights.
pub mod preflight {
    pub use gateway_core::message::preflight::requested_method;
}

/// Parameters of queries, as servers read them.
pub mod query_edit {
    pub use gateway_core::message::query_edit::{PARAMETERS_READ_MIN, name, without};
}

/// Requests that servers read in different ways.
pub mod reading {
    pub use gateway_core::message::reading::{
        Ambiguous, Reading, has_one_format, header, is_json_only, is_method_override, methods,
        parameter,
    };
}

/// The header `Vary`.
pub mod vary {
    pub use gateway_core::message::vary::add;
}
