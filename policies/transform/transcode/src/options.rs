//! The options of conversions.

/// How requests are read.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    /// How unknown query parameters are handled.
    pub unknown_query: UnknownNames,
    /// How unknown members of the body are handled.
    pub unknown_members: UnknownNames,
    /// True if only the JSON names of fields are accepted, and not their `.proto` names.
    pub has_strict_names: bool,
}

/// How to handle names that match no field of the request message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum UnknownNames {
    /// The request is refused.
    #[default]
    Refuse,
    /// The values are left out.
    Ignore,
}

/// How messages are written as JSON.
#[derive(Debug, Clone, Copy, Default)]
pub struct Style {
    /// True if members with their default value are written.
    pub has_defaults: bool,
    /// True if members have their names from the `.proto` file (`page_size`), and not their JSON
    /// names (`pageSize`).
    pub has_proto_names: bool,
}
