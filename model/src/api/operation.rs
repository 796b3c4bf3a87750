//! How an operation of the admin API is declared.
//!
//! An operation is a struct next to its JSON types, and its fields are the parameters of its path
//! and query (docs/design/build.md#operations-and-settings). A policy crate can declare its own
//! operations, and returns their handlers from `PolicyType::endpoints`.
//!
//! - A handler's type names its operation, as in `Call<PurgeCache>`, so the compiler checks the
//!   response.
//! - Parameters go through the strict reader of documents. Their JSON Schema says which texts are
//!   numbers or booleans. An operation lists the common parameters that it takes, such as `wait`.
//! - The order is fixed: check access, reserve memory, read and decompress the body, check access
//!   again, parse, and call the handler.
//! - Only parsing and boxing the handler are generic. All other code works on a `Signature`, and is
//!   compiled once.
//!
//! Why not axum with aide: they would replace only the matching of paths. We would still need our
//! own order, reader, error messages and client.

use http::Method;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{
    Serialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::Value;

use crate::{Kind, Violation, cluster::Role, document};

/// The usual maximum size of the body of a `POST` or `PUT`, in bytes.
const BODY_BYTES_MAX: usize = 1 << 20;
/// The maximum size of the body for other methods, in bytes.
const SMALL_BODY_BYTES_MAX: usize = 4 << 10;

/// An operation of the admin API. The fields of the type are its parameters: path parameters if the
/// path names them, and query parameters otherwise. Declare it with [`crate::operations`].
pub trait Operation: Serialize + DeserializeOwned + JsonSchema + Send + Sync + 'static {
    /// The body of the request.
    type Body: RequestBody;
    /// The body of a successful response.
    type Response: JsonSchema + 'static;

    /// Returns the method, the path, the role and the limits.
    fn declaration() -> Declaration;
}

/// Declares operations. The doc comment is the summary in the OpenAPI document.
///
/// ```
/// model::operations! {
///     /// Change the greeting for a language.
///     SetGreeting {
///         /// The language, such as `en`.
///         pub language: model::Name,
///         /// Return the previous greeting.
///         pub previous: Option<bool>,
///     }: PUT "/v1/greetings/{language}", Operator, String => 200 String, body_bytes_max = 100;
/// }
/// ```
///
/// After the path come the [`Access`] and the type of the body, if there is one. After `=>` come
/// the statuses of a success, the type of the response, and fields of [`Declaration`].
#[macro_export]
macro_rules! operations {
    // Expands to the first of one or two types, which gives an optional type its default.
    (@first $first:ty $(, $other:ty)?) => { $first };
    ($(
        $(#[$attribute:meta])*
        $name:ident $({ $($parameters:tt)* })?:
            $method:ident $path:literal, $access:ident $(, $body:ty)?
            => $($status:literal)|+ $($response:ty)? $(, $field:ident = $value:expr)*;
    )*) => {$(
        #[derive(Debug, Clone, ::serde::Serialize, ::serde::Deserialize, ::schemars::JsonSchema)]
        $(#[$attribute])*
        pub struct $name { $($($parameters)*)? }

        impl $crate::api::Operation for $name {
            type Body = $crate::operations!(@first $($body,)? $crate::api::NoBody);
            type Response = $crate::operations!(@first $($response,)? ());

            fn declaration() -> $crate::api::Declaration {
                let method = ::http::Method::$method;
                let access = $crate::api::Access::$access;
                $crate::api::Declaration {
                    $($field: $value,)*
                    ..$crate::api::Declaration::new(method, $path, access, &[$($status),+])
                }
            }
        }
    )*};
}

/// The access that an operation requires: none, or at least a [`Role`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// No token is needed. The query is not read, and the body only for [`Declaration::is_login`].
    Public,
    /// [`Role::Viewer`].
    Viewer,
    /// [`Role::Operator`].
    Operator,
    /// [`Role::Admin`].
    Admin,
}

/// The properties of an operation besides its types.
#[derive(Debug, Clone)]
pub struct Declaration {
    /// The method. An operation with `GET` also answers `HEAD`.
    pub method: Method,
    /// The path with placeholders, such as `/v1/cluster/members/{id}`. The placeholder `{kind}`
    /// stands for the plural of a [`Kind`].
    pub path: &'static str,
    /// The role that the caller needs. `None` if no token is needed.
    pub role: Option<Role>,
    /// The statuses of a successful response, the usual one first.
    pub statuses: &'static [u16],
    /// The media type of a successful response.
    pub media_type: &'static str,
    /// A second media type, which a parameter selects.
    pub other_media_type: Option<&'static str>,
    /// The names of the [`CommonParameters`](super::CommonParameters) that the operation takes.
    pub common: &'static [&'static str],
    /// The maximum size of the body, in bytes.
    pub body_bytes_max: usize,
    /// True if the body contains a document or files, which need much more memory when parsed.
    pub has_document: bool,
    /// True if the operation accepts `If-Match` with the base revision of the change.
    pub takes_if_match: bool,
    /// True if the operation creates a secret. It ignores `Idempotency-Key`, because a repeated
    /// request would show a second secret that was never stored.
    pub creates_secret: bool,
    /// True for a public operation that talks to identity providers. Its body is read, and only a
    /// limited number of such requests run at once.
    pub is_login: bool,
    /// True if the operation is only available on the local socket.
    pub is_socket_only: bool,
    /// True if a registrar may also call the operation, for the upstream `{name}` of its token.
    pub admits_registrar: bool,
    /// True if a team may call the operation. Its handler must then show and change only the
    /// objects and traffic in the caller's [`Visibility`](crate::Visibility), also in totals and
    /// errors.
    pub admits_teams: bool,
    /// True if a node still answers after it was removed from its cluster.
    pub works_when_removed: bool,
    /// True if a removed node still answers on its local socket.
    pub works_locally_when_removed: bool,
}

impl Declaration {
    /// Returns a declaration with the defaults for this method.
    pub fn new(
        method: Method,
        path: &'static str,
        access: Access,
        statuses: &'static [u16],
    ) -> Self {
        Self {
            path,
            role: match access {
                Access::Public => None,
                Access::Viewer => Some(Role::Viewer),
                Access::Operator => Some(Role::Operator),
                Access::Admin => Some(Role::Admin),
            },
            statuses,
            media_type: "application/json",
            other_media_type: None,
            common: if method == Method::GET || access == Access::Public {
                &[]
            } else {
                &["timeout"]
            },
            body_bytes_max: if matches!(method, Method::POST | Method::PUT) {
                BODY_BYTES_MAX
            } else {
                SMALL_BODY_BYTES_MAX
            },
            has_document: false,
            takes_if_match: false,
            creates_secret: false,
            is_login: false,
            is_socket_only: false,
            admits_registrar: false,
            admits_teams: false,
            works_when_removed: false,
            works_locally_when_removed: false,
            method,
        }
    }

    /// Returns the maximum size of the body of a request for this path, in bytes. The operation
    /// that writes objects of any kind has a high limit. That limit applies only to certificates,
    /// whose revocation lists can be large. A role below operator never gets a high limit.
    pub fn body_bytes_max_at(&self, path: &str, role: Role) -> usize {
        let is_small_kind = self.is_in_path("kind") && !self.has_kind_at(path, Kind::Certificate);
        if is_small_kind || role < Role::Operator {
            return self.body_bytes_max.min(BODY_BYTES_MAX);
        }
        self.body_bytes_max
    }
}

/// A type-erased operation, so that code that handles all operations need not be generic.
#[derive(Debug, Clone)]
pub struct Signature {
    /// The method, the path, the role and the limits.
    pub declaration: Declaration,
    pub(super) parameters: fn(&mut SchemaGenerator) -> Schema,
    pub(super) body: fn(&mut SchemaGenerator) -> Schema,
    pub(super) response: fn(&mut SchemaGenerator) -> Schema,
}

impl Signature {
    /// Returns the signature of an operation.
    pub fn new<O: Operation>() -> Self {
        Self {
            declaration: O::declaration(),
            parameters: O::json_schema,
            body: SchemaGenerator::subschema_for::<O::Body>,
            response: SchemaGenerator::subschema_for::<O::Response>,
        }
    }
}

/// Why the body of a request can't be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadBodyError {
    /// The body is not JSON.
    #[error("the body can't be read: {0}")]
    Json(serde_json::Error),
    /// A JSON body is not UTF-8.
    #[error("the body can't be read: {0}")]
    JsonEncoding(std::str::Utf8Error),
    /// The strict reader refuses a JSON body.
    #[error("the body can't be read: {}", join(.0))]
    Invalid(Vec<Violation>),
    /// An [`ObjectSpec`] is not UTF-8.
    #[error("the body is not UTF-8")]
    SpecEncoding,
    /// An [`ObjectSpec`] is neither YAML nor JSON.
    #[error("{}", .0.message)]
    SpecSyntax(Violation),
}

/// Why a request does not fit its operation.
#[derive(Debug, thiserror::Error)]
pub enum ParseRequestError {
    /// The path or the query is invalid.
    #[error(transparent)]
    Parameters(#[from] super::ParameterError),
    /// The body is invalid.
    #[error(transparent)]
    Body(#[from] ReadBodyError),
}

/// A request body. Any deserializable type is accepted as JSON, and unknown fields are errors.
pub trait RequestBody: Serialize + JsonSchema + Sized + Send + Sync + 'static {
    /// Parses a body.
    ///
    /// # Errors
    /// Fails if the body is malformed, or does not fit this type.
    fn read(body: &[u8]) -> Result<Self, ReadBodyError>;

    /// Returns the body as JSON, or `None` if the request has no body.
    fn write(&self) -> Option<Vec<u8>> {
        serde_json::to_vec(self).ok()
    }
}

impl<T: Serialize + DeserializeOwned + JsonSchema + Send + Sync + 'static> RequestBody for T {
    fn read(body: &[u8]) -> Result<Self, ReadBodyError> {
        let body = if body.is_empty() { &b"{}"[..] } else { body };

        // Check the JSON syntax first, because `document::parse` would also accept YAML.
        serde_json::from_slice::<IgnoredAny>(body).map_err(ReadBodyError::Json)?;
        let text = std::str::from_utf8(body).map_err(ReadBodyError::JsonEncoding)?;
        let value =
            document::parse(text).map_err(|violation| ReadBodyError::Invalid(vec![violation]))?;
        document::read_as("", &value).map_err(ReadBodyError::Invalid)
    }
}

/// Lists violations in one line.
pub(super) fn join(violations: &[Violation]) -> String {
    violations
        .iter()
        .map(Violation::to_string)
        .collect::<Vec<_>>()
        .join("; ")
}

/// The body of an operation that takes none.
#[derive(Debug, Clone, Copy, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct NoBody;

impl RequestBody for NoBody {
    fn read(_: &[u8]) -> Result<Self, ReadBodyError> {
        Ok(Self)
    }

    fn write(&self) -> Option<Vec<u8>> {
        None
    }
}

/// The fields of an object, as JSON or YAML. The kind of the object decides which fields are valid.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct ObjectSpec(pub Value);

impl RequestBody for ObjectSpec {
    fn read(body: &[u8]) -> Result<Self, ReadBodyError> {
        let text = std::str::from_utf8(body).map_err(|_| ReadBodyError::SpecEncoding)?;
        document::parse(text)
            .map(Self)
            .map_err(ReadBodyError::SpecSyntax)
    }
}
