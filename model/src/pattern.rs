//! Regular expressions for the JSON Schema of the config. They match every string that
//! [`crate::check`] accepts, and reject most others.

/// A DNS name with an optional `*.`, or an IPv6 address in brackets.
pub(crate) const HOST: &str = r"^(\*\.)?([a-z0-9_]([a-z0-9_-]*[a-z0-9_])?(\.[a-z0-9_]([a-z0-9_-]*[a-z0-9_])?)*|\[[0-9A-Fa-f:.]+\])$";
/// An HTTP method in upper case.
pub(crate) const METHOD: &str = "^[A-Z-]{1,32}$";
/// An entry in `for` or `except` of a requirement: `HOST`, `HOST/PREFIX` or `/PREFIX`.
pub(crate) const HOST_PREFIX: &str = r"^(\*|(\*\.)?[^/* ]+)?(/[^* ]*)?$";
/// `HOST:PORT`, or an SRV name such as `_http._tcp.orders`.
pub(crate) const ADDRESS: &str = r"^([^:\[\]]+|\[[0-9A-Fa-f:.]+\]):[0-9]{1,5}$|^_[^:]+$";
