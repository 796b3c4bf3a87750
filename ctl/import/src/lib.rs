//! Translates the configs of other gateways to Phalanx documents.
//!
//! Each part without an equivalent becomes a [`Finding`]. If that part is a condition or an access
//! check, the route is closed: it responds with 501, or forwards to the old gateway.
//! `docs/recipes/migrate.md` lists the known differences that no finding names.
//!
//! Two rules hold for all formats, and `Output::finish` enforces them. Each key that the importer
//! has not read is reported. The document passes `gwnode check`, or a finding says why not.
//!
//! Each format has its own module, which lists routes as `Rule`s in the order in which the old
//! gateway tries them. The module `order` then adjusts the rules until Phalanx, which prefers the
//! most specific route, makes the same choice.
//!
//! [`consumers()`] reads no config, but a spreadsheet of customers.

mod address;
mod consumers;
mod field;
mod gateway_api;
mod host;
mod kong;
mod listener;
mod nginx;
mod node;
mod openapi;
mod order;
mod output;
mod overlaps;
mod path;
mod pattern;
mod report;
mod rule;
mod text;
mod traefik;

use std::collections::BTreeMap;

use serde_json::Value;

pub use crate::{
    consumers::{Sheet, SheetError, SheetOptions, consumers},
    gateway_api::gateway_api,
    kong::kong,
    nginx::{Files, IncludedFile, matches, nginx},
    openapi::{Checker, openapi},
    report::{Effect, Finding, SourcePosition},
    traefik::traefik,
};

/// Settings of a translation.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The URL of the old gateway, without a path. Routes that can't be translated forward to it.
    pub old_gateway: Option<String>,
    /// The name of the file to which the caller saves the document, without its folder and
    /// extension. `None` if the caller has no place for [`Imported::files`].
    pub document_name: Option<String>,
    /// The file to which the caller writes [`Imported::credentials`].
    pub credentials_file: Option<String>,
    /// Most gateways compare path prefixes as strings: `/a` also matches `/ab`. If true, translated
    /// routes match only whole segments, which makes them simpler.
    pub whole_segments: bool,
    /// The audience of access tokens, which Kong does not check.
    pub audience: Option<String>,
    /// The URL of the identity provider whose tokens are accepted if a Kong config has no
    /// `jwt_secrets`.
    pub issuer: Option<String>,
    /// The domains that complete server names of nginx such as `git.*`.
    pub domains: Vec<String>,
    /// Who checks each security scheme or extension of an OpenAPI document, by its name.
    pub checkers: Vec<(String, Checker)>,
    /// The values for decK's `${{ env "DECK_NAME" }}`.
    pub deck_variables: BTreeMap<String, String>,
}

/// A translated config.
#[derive(Debug, Clone)]
pub struct Imported {
    /// The document, in YAML with comments.
    pub document: String,
    /// The document as a value.
    pub value: Value,
    /// The text of each file that belongs next to the document, by its name.
    pub files: BTreeMap<String, String>,
    /// The number of routes in the old config.
    pub routes: usize,
    /// The number of these routes that are closed or missing.
    pub closed: usize,
    /// All behaviour changes and remaining manual steps.
    pub findings: Vec<Finding>,
    /// A shell script that stores credentials in a cluster. Empty if the old config has none.
    pub credentials: String,
}

/// An error in reading the old config.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{position}: {message}")]
pub struct Error {
    /// The position of the error.
    pub position: SourcePosition,
    /// The error.
    pub message: String,
}

impl Error {
    /// Creates an error that concerns a whole file.
    fn in_file(file: &str, message: &str) -> Self {
        Self {
            position: SourcePosition {
                file: file.into(),
                line: 1,
            },
            message: message.to_owned(),
        }
    }
}
