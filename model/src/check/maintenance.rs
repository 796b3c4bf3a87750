//! Checks the host and the page of a maintenance.

use base::{key_material::has_private_key, url::split_port};

use super::text::check_host_pattern;
use crate::switch::PAGE_BYTES_MAX;

/// The host or the page of a maintenance is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MaintenanceError {
    /// The text is no host pattern, for this reason.
    #[error("{0}")]
    Host(String),
    /// The page has only white space.
    #[error("the page is empty: leave it out to get the built-in page")]
    EmptyPage,
    /// The page has this many bytes, which exceeds [`PAGE_BYTES_MAX`].
    #[error(
        "a page may have at most 256 KiB; this one has {0} bytes. Shrink its images, or load them \
         from another host"
    )]
    LargePage(usize),
    /// The page would publish a private key.
    #[error("the page has a private key, which every client would get: check the name of the file")]
    KeyInPage,
}

/// Returns the stored spelling of a host or wildcard: in lower case, without a port or a final dot.
///
/// # Errors
/// Fails if the rest is no host pattern of a route.
pub fn maintenance_host(text: &str) -> Result<String, MaintenanceError> {
    let host = match split_port(text) {
        (host, Some(port)) if port.parse::<u16>().is_ok() => host,
        _ => text,
    };
    let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
    check_host_pattern(&host).map_err(MaintenanceError::Host)?;
    Ok(host)
}

/// Checks the page of a maintenance.
///
/// # Errors
/// Fails if the page is empty or too large, or has a private key.
pub fn maintenance_page(page: &str) -> Result<(), MaintenanceError> {
    if page.len() > PAGE_BYTES_MAX {
        return Err(MaintenanceError::LargePage(page.len()));
    }
    if page.trim().is_empty() {
        return Err(MaintenanceError::EmptyPage);
    }
    if has_private_key(page) {
        return Err(MaintenanceError::KeyInPage);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_of_a_host_is_the_same_maintenance() {
        for (written, stored) in [
            ("API.Example.:8443", "api.example"),
            ("*.Example", "*.example"),
            ("[::1]:80", "[::1]"),
        ] {
            assert_eq!(maintenance_host(written).unwrap(), stored);
        }
        for (written, why) in [
            ("https://api.example/", "write api.example"),
            ("*", "only the first label"),
            ("", "is not a host name"),
        ] {
            let error = maintenance_host(written).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn a_page_is_not_empty_not_too_large_and_no_key() {
        let full = "a".repeat(PAGE_BYTES_MAX);
        assert_eq!(maintenance_page(&full), Ok(()));

        let key = format!(
            "-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----\n",
            "A".repeat(64)
        );
        for (page, error) in [
            (full + "a", MaintenanceError::LargePage(PAGE_BYTES_MAX + 1)),
            (" \n".to_owned(), MaintenanceError::EmptyPage),
            (key, MaintenanceError::KeyInPage),
        ] {
            assert_eq!(maintenance_page(&page), Err(error));
        }
    }
}
