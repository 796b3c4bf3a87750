//! The parts of a request that the firewall inspects.

pub use crate::fields::{Field, Fields};
use crate::unclear::Unclear;

/// A request, with everything that rules can inspect.
#[derive(Debug, Clone, Default)]
pub struct Request {
    /// The id that the gateway gives to the request.
    pub id: String,
    /// The method.
    pub method: Vec<u8>,
    /// The path and query that the target receives.
    pub target: Vec<u8>,
    /// `HTTP/1.1`, `HTTP/2.0`
    pub protocol: &'static str,
    /// The IP address of the client.
    pub client_address: String,
    /// In the order of the request. Names are in lower case.
    pub headers: Vec<Field>,
    /// In the order of the request.
    pub cookies: Vec<Field>,
    /// The arguments of the query.
    pub query: Vec<Field>,
    /// Set if the head has more arguments or cookies than are inspected.
    pub excess: Option<Unclear>,
    /// Set this to lift the limits on the number and depth of values, and to keep reading JSON
    /// after a syntax error. After any other error, the values read so far are kept.
    pub is_tolerant: bool,
    /// Set this to read only the beginning of a body, which may end anywhere.
    pub is_truncated: bool,
    /// The body.
    pub body: Body,
    /// The response, for the phases that inspect it.
    pub response: Response,
}

/// The syntax of a body.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Syntax {
    /// The body is missing or not inspected.
    #[default]
    None,
    /// A URL-encoded form.
    Form,
    /// A multipart body, such as a form with files.
    Multipart,
    /// JSON.
    Json,
    /// XML.
    Xml,
    /// A GraphQL document.
    GraphQl,
}

/// How a body is inspected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyKind {
    /// Applications may parse the body, so all of it must be inspected.
    Document,
    /// An uploaded file of any size, in which a tolerant parser for forms could find fields.
    File,
    /// Any other content. It is not inspected.
    Opaque,
}

/// A parsed body.
#[derive(Debug, Clone, Default)]
pub struct Body {
    /// The syntax that the body was parsed as.
    pub syntax: Syntax,
    /// The raw body. Empty if it is not inspected, or is multipart.
    pub raw: Vec<u8>,
    /// The length of a multipart body, with its files.
    pub multipart_len: usize,
    /// The fields of a form, or the leaves of JSON, named as `json.items.0.name`.
    pub arguments: Fields,
    /// The files of a multipart body.
    pub files: Vec<File>,
    /// The headers of the parts of a multipart body, each under the name of its form field.
    pub part_headers: Fields,
    /// The texts of all XML elements.
    pub xml_texts: Vec<Vec<u8>>,
    /// The values of all XML attributes.
    pub xml_attributes: Vec<Vec<u8>>,
}

/// A file in a multipart body.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct File {
    /// The name of the form field.
    pub field: Vec<u8>,
    /// The file name that the client sent.
    pub name: Vec<u8>,
    /// The length in bytes.
    pub len: usize,
}

/// A response, for rules that look for leaks.
#[derive(Debug, Clone, Default)]
pub struct Response {
    /// The status code, such as 200.
    pub status: u16,
    /// Names are in lower case.
    pub headers: Vec<Field>,
    /// The whole body, without compression.
    pub body: Vec<u8>,
}
