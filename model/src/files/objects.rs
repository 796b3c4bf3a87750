//! The objects of the config that name files.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Digest, PATH_BYTES_MAX};
use crate::{Name, defaults::is_default, duration::OptionalText};

/// How long a site serves the assets of an earlier version by default.
const DEFAULT_KEEP: Duration = Duration::from_secs(7 * 86_400);

/// The files of a schema or a rule set. A document has either `from` or `digest`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PolicyFiles {
    /// A file or a folder, relative to the document. `gwctl` uploads it, and sends its `digest`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "plain", "x-level" = 4))]
    pub from: Option<String>,
    /// The digest of files that the cluster has, as `gwctl export` prints it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-level" = 4))]
    pub digest: Option<Digest>,
    /// For a schema: leave out the operations that are not supported, instead of refusing it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub skip_unsupported: bool,
    /// The files themselves, in a cluster below [`FILES_LEVEL`](super::FILES_LEVEL).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub packed: Option<String>,
}

/// Files that routes serve, such as a web app. A document has either `from` or `digest`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("x-level" = 4))]
pub struct Site {
    /// A folder or a file, relative to the document. `gwctl` uploads it, and sends its `digest`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "plain"))]
    pub from: Option<String>,
    /// The digest of files that the cluster has, as `gwctl export` prints it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<Digest>,
    /// The file for a browser's navigation to a path without a file, such as `/index.html`. By
    /// default, the answer is 404.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = PATH_BYTES_MAX), extend("x-text" = "plain"))]
    pub fallback: Option<String>,
    /// The folder whose files get a new name when they change, such as `/assets`. Browsers cache
    /// these files for a year. The default is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = PATH_BYTES_MAX), extend("x-text" = "plain"))]
    pub assets: Option<String>,
    /// How long the files below `assets` are still served after a release has replaced them. The
    /// default is `7d`.
    #[serde(
        default,
        with = "OptionalText",
        skip_serializing_if = "Option::is_none"
    )]
    pub keep: Option<Duration>,
    /// The site in which releases are tried first. Its files may be published here without a
    /// confirmation, unless it protects them more than its home page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staging: Option<Name>,
}

impl Site {
    /// Returns `keep`, or its default.
    pub fn keep(&self) -> Duration {
        self.keep.unwrap_or(DEFAULT_KEEP)
    }
}
