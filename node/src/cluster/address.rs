//! Chooses the address at which other nodes reach this one.
//!
//! When a node joins, gwctl can give an address that differs from the settings. It is used until
//! the address in the settings changes.

use journal::DataDir;
use serde::{Deserialize, Serialize};

use crate::identity;

const FILE: &str = "address.json";

/// The address in use, and the address in the settings when it was chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct StoredAddress {
    address: String,
    settings: Option<String>,
}

/// Chooses the address and remembers the choice in the data directory. `requested` is the address
/// from gwctl, `settings` the one in the settings, and `listed` the one in the cluster's list of
/// members.
pub(crate) fn choose(
    data: &DataDir,
    requested: Option<String>,
    settings: Option<&String>,
    listed: Option<String>,
) -> Option<String> {
    // If the file is damaged, the cluster still knows the address.
    let stored = identity::read_file::<StoredAddress>(data, FILE)
        .ok()
        .flatten();
    let are_settings_unchanged = stored
        .as_ref()
        .is_some_and(|stored| stored.settings.as_ref() == settings);
    let previous = stored
        .as_ref()
        .map(|stored| stored.address.clone())
        .or(listed);
    let address = match requested {
        Some(requested) => Some(requested),
        None if are_settings_unchanged => previous.or_else(|| settings.cloned()),
        None => settings.cloned().or(previous),
    }?;

    let chosen = StoredAddress {
        address: address.clone(),
        settings: settings.cloned(),
    };
    if stored.as_ref() != Some(&chosen)
        && let Err(error) = identity::write_file(data, FILE, &chosen)
    {
        // A full disk must not keep the node from serving. It chooses again at the next start.
        tracing::warn!(%error, "the address of this node was not stored");
    }
    Some(address)
}

#[cfg(test)]
mod tests {
    use super::{DataDir, FILE};

    #[test]
    fn the_address_from_gwctl_is_used_until_the_settings_change() {
        let data = tempfile::tempdir().unwrap();
        let choose = |given: Option<&str>, settings: Option<&str>| {
            let given = given.map(str::to_owned);
            let settings = settings.map(str::to_owned);
            super::choose(
                &DataDir::plain(data.path()),
                given,
                settings.as_ref(),
                Some("listed:1".to_owned()),
            )
        };
        assert_eq!(
            choose(None, None).as_deref(),
            Some("listed:1"),
            "the file is missing"
        );

        std::fs::remove_file(data.path().join(FILE)).unwrap();
        assert_eq!(
            choose(None, Some("a:1")).as_deref(),
            Some("a:1"),
            "the node has also moved"
        );
        assert_eq!(
            choose(Some("given:1"), Some("a:1")).as_deref(),
            Some("given:1")
        );
        assert_eq!(choose(None, Some("a:1")).as_deref(), Some("given:1"));
        assert_eq!(choose(None, Some("b:1")).as_deref(), Some("b:1"));
        assert_eq!(choose(None, Some("b:1")).as_deref(), Some("b:1"));
        assert_eq!(choose(None, None).as_deref(), Some("b:1"));
    }
}
