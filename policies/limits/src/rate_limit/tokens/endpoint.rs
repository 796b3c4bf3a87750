//! The endpoints of LLM servers.

use policy::BodyUse;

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
        // Servers disagree about where such a path ends.
        if path.contains([';', '%']) {
            return Self::Other;
        }
        let mut segments = path.trim_end_matches('/').rsplit('/');
        let (last, parent) = (segments.next().unwrap_or_default(), segments.next().unwrap_or_default());
        match (parent, last) {
            ("chat", "completions") => Self::Chat,
            (_, "completions") => Self::Completions,
            (_, "responses") => Self::Responses,
            (_, "messages") => Self::Messages,
            (_, "embeddings") => Self::Embeddings,
            ("audio", "transcriptions" | "translations")
            | ("images", "generations" | "edits" | "variations") => Self::Media,
            ("messages", "count_tokens") | ("responses", "input_tokens") | (_, "tokenize" | "files") => {
                Self::Free
            }
            _ => Self::Other,
        }
    }

    /// Returns the form in which an estimate needs the request body.
    pub(crate) fn body_use(self) -> BodyUse {
        if matches!(self, Self::Media | Self::Free) { BodyUse::None } else { BodyUse::Json }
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
