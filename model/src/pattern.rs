//! Regular expressions for the JSON Schema of the config. They match every string that
//! [`crate::check`] accepts, and reject most others.

pub(crate) const HOST: &str = r"^(\*\.)?([a-z0-9_]([a-z0-9_-]*[a-z0-9_])?(\.[a-z0-9_]([a-z0-9_-]*[a-z0-9_])?)*|\[[0-9A-Fa-f:.]+\])$";
pub(crate) const METHOD: &str = "^[A-Z-]{1,32}$";
pub(crate) const SHARE: &str = r"^(\*|(\*\.)?[^/* ]+)?(/[^* ]*)?$";
pub(crate) const ADDRESS: &str = r"^([^:\[\]]+|\[[0-9A-Fa-f:.]+\]):[0-9]{1,5}$|^_[^:]+$";
