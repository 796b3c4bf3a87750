//! The fields of Envoy's messages that the gateway uses, with the names and numbers of
//! `envoy/service/ext_proc/v3/external_processor.proto`. The members of a `oneof` are optional
//! fields.

use bytes::Bytes;
use prost::Message;

/// The values of `ProcessingMode.HeaderSendMode`.
pub(super) const HEADERS_DEFAULT: i32 = 0;
pub(super) const HEADERS_SEND: i32 = 1;
pub(super) const HEADERS_SKIP: i32 = 2;
/// The supported values of `ProcessingMode.BodySendMode`.
pub(super) const BODY_NONE: i32 = 0;
pub(super) const BODY_STREAMED: i32 = 1;
pub(super) const BODY_BUFFERED: i32 = 2;
/// A value of `CommonResponse.ResponseStatus`.
pub(super) const CONTINUE_AND_REPLACE: i32 = 1;
/// The key of `HeaderMap.headers` on the wire: the number 1, and the type for fields with a length.
const HEADERS_FIELD: u8 = (1 << 3) | 2;

#[derive(Clone, PartialEq, Message)]
pub(super) struct ProcessingRequest {
    #[prost(message, optional, tag = "2")]
    pub(super) request_headers: Option<HttpHeaders>,
    #[prost(message, optional, tag = "3")]
    pub(super) response_headers: Option<HttpHeaders>,
    #[prost(message, optional, tag = "4")]
    pub(super) request_body: Option<HttpBody>,
    #[prost(message, optional, tag = "5")]
    pub(super) response_body: Option<HttpBody>,
    #[prost(message, optional, tag = "11")]
    pub(super) protocol_config: Option<ProtocolConfiguration>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ProtocolConfiguration {
    #[prost(int32, tag = "1")]
    pub(super) request_body_mode: i32,
    #[prost(int32, tag = "2")]
    pub(super) response_body_mode: i32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct HttpHeaders {
    /// A `HeaderMap`, from [`encode_header_map`].
    #[prost(bytes = "vec", optional, tag = "1")]
    pub(super) headers: Option<Vec<u8>>,
    #[prost(bool, tag = "3")]
    pub(super) end_of_stream: bool,
}

/// Encodes a `HeaderMap`, which is a list of [`HeaderValue`]s. With a derived type, each line would
/// need two allocations.
pub(super) fn encode_header_map<'l>(lines: impl Iterator<Item = (&'l str, &'l [u8])>) -> Vec<u8> {
    let mut map = Vec::with_capacity(1000);
    let mut line = HeaderValue {
        key: Vec::with_capacity(64),
        value: Vec::new(),
        raw_value: Vec::with_capacity(256),
    };
    for (name, value) in lines {
        name.as_bytes().clone_into(&mut line.key);
        value.clone_into(&mut line.raw_value);
        map.push(HEADERS_FIELD);
        // Can't fail, because a `Vec` grows.
        let _ = line.encode_length_delimited(&mut map);
    }
    map
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct HeaderValue {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) value: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    pub(super) raw_value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct HttpBody {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) body: Bytes,
    #[prost(bool, tag = "2")]
    pub(super) end_of_stream: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ProcessingResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) request_headers: Option<Answer>,
    #[prost(message, optional, tag = "2")]
    pub(super) response_headers: Option<Answer>,
    #[prost(message, optional, tag = "3")]
    pub(super) request_body: Option<Answer>,
    #[prost(message, optional, tag = "4")]
    pub(super) response_body: Option<Answer>,
    #[prost(message, optional, tag = "7")]
    pub(super) immediate_response: Option<ImmediateResponse>,
    #[prost(message, optional, tag = "9")]
    pub(super) mode_override: Option<ProcessingMode>,
    #[prost(bytes = "bytes", optional, tag = "10")]
    pub(super) override_message_timeout: Option<Bytes>,
}

/// `HeadersResponse` and `BodyResponse`, which have the same fields.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Answer {
    #[prost(message, optional, tag = "1")]
    pub(super) response: Option<CommonResponse>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct CommonResponse {
    #[prost(int32, tag = "1")]
    pub(super) status: i32,
    /// A [`HeaderMutation`]. Its size is checked before it is decoded.
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) header_mutation: Bytes,
    #[prost(message, optional, tag = "3")]
    pub(super) body_mutation: Option<BodyMutation>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct HeaderMutation {
    #[prost(message, repeated, tag = "1")]
    pub(super) set_headers: Vec<HeaderValueOption>,
    #[prost(string, repeated, tag = "2")]
    pub(super) remove_headers: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct HeaderValueOption {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<HeaderValue>,
    #[prost(message, optional, tag = "2")]
    pub(super) append: Option<BoolValue>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct BoolValue {
    #[prost(bool, tag = "1")]
    pub(super) value: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct BodyMutation {
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub(super) body: Option<Bytes>,
    #[prost(bool, tag = "2")]
    pub(super) clear_body: bool,
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub(super) streamed_response: Option<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ImmediateResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) status: Option<HttpStatus>,
    /// A [`HeaderMutation`]. Its size is checked before it is decoded.
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) headers: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) body: Bytes,
    #[prost(message, optional, tag = "4")]
    pub(super) grpc_status: Option<GrpcStatus>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct GrpcStatus {
    #[prost(uint32, tag = "1")]
    pub(super) status: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct HttpStatus {
    #[prost(int32, tag = "1")]
    pub(super) code: i32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ProcessingMode {
    #[prost(int32, tag = "2")]
    pub(super) response_header_mode: i32,
    #[prost(int32, tag = "3")]
    pub(super) request_body_mode: i32,
    #[prost(int32, tag = "4")]
    pub(super) response_body_mode: i32,
    #[prost(int32, tag = "5")]
    pub(super) request_trailer_mode: i32,
    #[prost(int32, tag = "6")]
    pub(super) response_trailer_mode: i32,
}
