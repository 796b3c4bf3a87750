//! The gateway's own code for the parts of HTTP messages. A policy that uses it reads and changes
//! a message by the same rules as the proxy.

pub use gateway_core::message::{
    body::{BodyStream, FramePoll, Unframed},
    changed_body, changes, decoding, encoded,
    error::X_REQUEST_ID,
    grpc, header_map, host, matcher, oauth,
    pattern::{Address, PathPattern},
    query_changes, query_edit, reading,
    secrets::{AddedSecrets, Secrets},
    vary,
    websocket::is_success_without_tunnel,
};

/// The headers in which the gateway describes the client to targets.
pub mod forwarded {
    pub use gateway_core::message::forwarded::{
        X_FORWARDED_FOR, X_FORWARDED_HOST, X_FORWARDED_PROTO, add_via, is_added, is_id, requested_authority,
    };
}

/// Protected headers, and the spellings of names that servers confuse.
pub mod headers {
    pub use gateway_core::message::headers::{
        clean_response, identifies_client, is_reserved, is_same_for_some, other_spellings, remove_spellings,
        replace,
    };
}

/// Paths, and the ways in which servers read them.
pub mod path {
    pub use gateway_core::message::path::{RawPath, equivalent, normalise, without_parameters};
}
