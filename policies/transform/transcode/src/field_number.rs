//! The field numbers of the standard messages that conversions handle specially.

// The entry of a map.
pub(crate) const MAP_KEY: u32 = 1;
pub(crate) const MAP_VALUE: u32 = 2;

// `google.protobuf.Struct`, `ListValue`, and wrappers such as `Int32Value`.
pub(crate) const WRAPPED: u32 = 1;

// `google.protobuf.Any`
pub(crate) const ANY_TYPE_URL: u32 = 1;
pub(crate) const ANY_VALUE: u32 = 2;

// `google.protobuf.FieldMask`
pub(crate) const FIELD_MASK_PATHS: u32 = 1;

// `google.protobuf.Timestamp` and `Duration`
pub(crate) const SECONDS: u32 = 1;
pub(crate) const NANOS: u32 = 2;

// `google.protobuf.Value`
pub(crate) const NULL_VALUE: u32 = 1;
pub(crate) const NUMBER_VALUE: u32 = 2;
pub(crate) const STRING_VALUE: u32 = 3;
pub(crate) const BOOL_VALUE: u32 = 4;
pub(crate) const STRUCT_VALUE: u32 = 5;
pub(crate) const LIST_VALUE: u32 = 6;

// `google.api.HttpBody`
pub(crate) const HTTP_BODY_CONTENT_TYPE: u32 = 1;
pub(crate) const HTTP_BODY_DATA: u32 = 2;

// `google.rpc.Status`
pub(crate) const STATUS_DETAILS: u32 = 3;
