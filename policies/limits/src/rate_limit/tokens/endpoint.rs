//! The endpoints of LLM servers.

use policy::BodyUse;

/// The calls that generate nothing, as paths below `/v1/`.
const FREE_CALLS: [&str; 4] = [
    "messages/count_tokens",
    "responses/input_tokens",
    "tokenize",
    "files",
];
/// The path prefixes of stored objects, which are free to read.
const STORED_PREFIXES: [&str; 3] = ["models", "responses/", "conversations/"];

/// The kind of call that a path stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Endpoint {
    Chat,
    /// The legacy Completions API.
    Completions,
    Responses,
    Messages,
    Embeddings,
    /// Images and transcripts. The body may be multipart, so it is not read.
    Media,
    /// Generates nothing.
    Free,
    /// Any other path. It may be an alias of any endpoint.
    Other,
}

impl Endpoint {
    /// Returns the endpoint by the end of the path, because servers differ in their prefixes.
    pub(crate) fn from_path(path: &str) -> Self {
        let (without_parameters, parameters) = path.split_once(';').unwrap_or((path, ""));
        // Servers disagree about where such a path ends.
        if path.contains('%') || parameters.contains('/') {
            return Self::Other;
        }

        let normalized = without_parameters.to_ascii_lowercase();
        let mut segments = normalized.trim_end_matches('/').rsplit('/');
        let last = segments.next().unwrap_or_default();
        let parent = segments.next().unwrap_or_default();
        match (parent, last) {
            ("chat", "completions") => Self::Chat,
            (_, "completions") => Self::Completions,
            (_, "responses") => Self::Responses,
            (_, "messages") => Self::Messages,
            (_, "embeddings") => Self::Embeddings,
            ("audio", "transcriptions" | "translations")
            | ("images", "generations" | "edits" | "variations") => Self::Media,
            // A call is free only in its exact spelling: in lower case, and without parameters.
            _ if normalized != path => Self::Other,
            ("messages", "count_tokens") | ("responses", "input_tokens") => Self::Free,
            (_, "tokenize" | "files") => Self::Free,
            _ => Self::Other,
        }
    }

    /// True if the whole path names a call that generates nothing. The end of the path is not
    /// enough, because a client could append it to another call. `is_read` stands for a GET without
    /// a body.
    pub(super) fn is_surely_free(path: &str, is_read: bool) -> bool {
        if path.contains([';', '%']) {
            return false;
        }

        let call = path
            .split_once("/v1/")
            .map_or(path, |(_, call)| call)
            .trim_start_matches('/');
        let is_stored = STORED_PREFIXES
            .iter()
            .any(|prefix| call.starts_with(*prefix));
        FREE_CALLS.contains(&call) || (is_read && is_stored)
    }

    /// Returns the form in which an estimate needs the request body.
    pub(crate) fn body_use(self) -> BodyUse {
        if matches!(self, Self::Media | Self::Free) {
            BodyUse::None
        } else {
            BodyUse::Json
        }
    }

    /// Returns the fields that limit the output of this endpoint.
    pub(super) fn maximum_fields(self) -> &'static [&'static str] {
        match self {
            Self::Chat => &["max_tokens", "max_completion_tokens"],
            Self::Completions | Self::Messages => &["max_tokens"],
            Self::Responses => &["max_output_tokens"],
            _ => &[],
        }
    }
}
