//! Protected resource metadata, which lets clients discover an API's token issuer (RFC 9728).
//! Clients of the Model Context Protocol need it.

use http::{HeaderValue, Uri};
use policy::message::oauth::parse_url;

/// The location of an API's metadata.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MetadataLocation {
    pub(crate) host: String,
    pub(crate) path: String,
}

impl MetadataLocation {
    /// Returns the location for the URL of an API (section 3.1).
    ///
    /// # Errors
    /// The error in the URL, as the end of a sentence.
    pub(crate) fn from_resource(resource: &str) -> Result<Self, String> {
        let uri: Uri = parse_url(resource).map_err(|error| error.to_string())?;
        if uri.query().is_some() || resource.contains('#') {
            return Err("must have no query and no fragment".to_owned());
        }
        let path = uri.path().trim_end_matches('/');
        Ok(Self {
            host: uri.host().unwrap_or_default().to_ascii_lowercase(),
            path: format!("/.well-known/oauth-protected-resource{path}"),
        })
    }
}

/// Returns the challenge parameters with the metadata URL (section 5.1) and the scopes to request
/// (RFC 6750, section 3).
pub(super) fn challenge_parameters(resource: &str, scopes: &[String]) -> Option<String> {
    let uri: Uri = resource.parse().ok()?;
    let MetadataLocation { path, .. } = MetadataLocation::from_resource(resource).ok()?;
    let scope = if scopes.is_empty() {
        String::new()
    } else {
        format!(", scope=\"{}\"", scopes.join(" "))
    };
    Some(format!(
        "resource_metadata=\"{}://{}{path}\"{scope}",
        uri.scheme_str()?,
        uri.authority()?
    ))
}

/// Adds a parameter to a challenge.
pub(super) fn extend(challenge: &HeaderValue, parameter: &str) -> Option<HeaderValue> {
    let text = challenge.to_str().ok()?;
    // The first parameter follows the scheme without a comma (RFC 9110, section 11.6.1).
    let has_parameters = text.contains(' ');
    let separator = if has_parameters { ", " } else { " " };
    base::header_value::from_text(format!("{text}{separator}{parameter}")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metadata_is_below_the_host_of_the_api() {
        let location = |url: &str| {
            MetadataLocation::from_resource(url)
                .map(|location| format!("{}{}", location.host, location.path))
        };
        let path = "/.well-known/oauth-protected-resource";
        assert_eq!(
            location("https://Api.example/mcp"),
            Ok(format!("api.example{path}/mcp"))
        );
        assert_eq!(
            location("https://api.example/"),
            Ok(format!("api.example{path}"))
        );
        assert!(location("https://api.example/?a").is_err() && location("api.example").is_err());

        let parameter = challenge_parameters("https://api.example:8443/mcp", &[]).unwrap();
        assert_eq!(
            parameter,
            format!("resource_metadata=\"https://api.example:8443{path}/mcp\"")
        );

        let extended = |text| extend(&HeaderValue::from_static(text), "a=\"b\"").unwrap();
        assert_eq!(extended("Bearer"), "Bearer a=\"b\"");
        assert_eq!(
            extended("Bearer error=\"x\""),
            "Bearer error=\"x\", a=\"b\""
        );
    }
}
