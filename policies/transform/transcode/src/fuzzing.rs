//! A second implementation of both conversions, for the fuzz targets. It has no limits.

use prost_reflect::{DynamicMessage, SerializeOptions, prost::Message};

use crate::Call;

/// Returns a message of the response as JSON.
pub fn to_json(call: &Call, message: &[u8], has_defaults: bool) -> Option<Vec<u8>> {
    let message = DynamicMessage::decode(call.binding.grpc_method.output(), message).ok()?;
    let options = SerializeOptions::new().skip_default_fields(!has_defaults);
    let mut json = Vec::new();
    message
        .serialize_with_options(&mut serde_json::Serializer::new(&mut json), &options)
        .ok()?;
    Some(json)
}

/// Returns JSON as the message of the request.
pub fn from_json(call: &Call, json: &[u8]) -> Option<Vec<u8>> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    let message =
        DynamicMessage::deserialize(call.binding.grpc_method.input(), &mut reader).ok()?;
    Some(message.encode_to_vec())
}
