//! Converts XML, SOAP envelopes and forms to JSON, and back.
//!
//! - [`Xml`] converts documents, and SOAP envelopes with [`Xml::read_envelope`].
//! - [`Form`] converts bodies of the type `application/x-www-form-urlencoded`.
//!
//! XML and forms have only texts. So the config names the elements and parameters that are lists,
//! numbers or booleans. All conversions keep the order of members.
//!
//! ```
//! use expression::Value;
//! use formats::Xml;
//!
//! let mut xml = Xml::new("order").unwrap();
//! xml.list("item").unwrap();
//! xml.number("item.count").unwrap();
//! let json = xml.read(b"<order id='7'><item><count>2</count></item></order>").unwrap();
//! assert_eq!(json, br#"{"@id":"7","item":[{"count":2}]}"#);
//!
//! let written = xml.write(&Value::from_json(json).unwrap(), 1_000).unwrap();
//! assert!(written.ends_with(br#"<order id="7"><item><count>2</count></item></order>"#));
//! ```
//!
//! This crate has no clock and does no IO.

mod form;
mod members;
mod shape;
mod xml;

pub use form::{Form, FormError};
pub use xml::{
    Envelope, Fault, InvalidXml, RootElement, SoapVersion, TextPosition, Xml, declared_encoding,
};

/// The output would exceed the size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the converted document is too large")]
pub struct TooLarge;
