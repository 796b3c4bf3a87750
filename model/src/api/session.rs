//! The web console: its files, and the sessions of browsers.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Name, cluster::Role};

crate::operations! {
    /// Show the name and the role of the caller. If the caller is unknown, the status is 204.
    GetSession: GET "/v1/session", Public => 200 | 204 Session, admits_teams = true;
    /// Exchange an admin token for a session of 8 hours. The session consists of a cookie, and a
    /// key in the header `X-Phalanx-Session-Key`.
    BeginSession: POST "/v1/session", Viewer => 200 Session, admits_teams = true;
    /// Remove the session cookie from the browser.
    EndSession: DELETE "/v1/session", Public => 204;

    /// Redirect to the web console.
    RedirectToConsole: GET "/console", Public => 307;
    /// Get the page of the web console.
    GetConsole: GET "/console/", Public => 200 String, media_type = "text/html";
    /// Get a file of the web console.
    GetConsoleFile {
        /// The digest of all console files, as referenced by the page.
        pub version: String,
        /// The name of the file.
        pub file: String,
    }: GET "/console/{version}/{file}", Public => 200 String, media_type = "*/*";
    /// Get a file in a subdirectory of the web console.
    GetConsoleModule {
        /// The digest of all console files, as referenced by the page.
        pub version: String,
        /// The name of the subdirectory.
        pub folder: String,
        /// The name of the file.
        pub file: String,
    }: GET "/console/{version}/{folder}/{file}", Public => 200 String,
        media_type = "text/javascript";
}

/// A request header that lowers the role of the caller to `viewer`, if it has this value.
pub const ROLE_HEADER: &str = "x-phalanx-role";

/// The name and the role of the caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Session {
    /// The label of the admin token, or `socket`.
    pub name: String,
    /// The role of the caller.
    pub role: Role,
    /// The team that the caller acts as, by its token or the parameter `team`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<Name>,
    /// The operations that are closed to this team, as `GET /v1/certificates/{name}`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub closed_operations: Vec<String>,
    /// True if the caller has a session cookie, and so can log out.
    pub has_cookie: bool,
    /// The name of the context. Only `gwctl console` adds it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
}
