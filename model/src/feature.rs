//! Feature levels, which say whether a build can read a log entry or a stored record
//! (docs/design/consensus.md#feature-levels).
//!
//! A member that cannot read a log entry cannot apply any further entries. So the leader refuses to
//! use a level until all members support it.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

/// The highest feature level of this build.
pub const FEATURE_LEVEL: u32 = 4;

/// The level that the previous release supports, and the lowest level of new log entries. A node
/// that finds its cluster at a lower level has it raised.
pub const BASE_LEVEL: u32 = 3;

/// The first version of each level, beginning with [`BASE_LEVEL`].
const FIRST_VERSIONS: [&str; (FEATURE_LEVEL + 1 - BASE_LEVEL) as usize] = ["0.4.0", "0.5.0"];
/// The version of the later levels that tests simulate.
const SIMULATED_VERSION: &str = "99.0.0";

/// Returns the highest level that this process supports, which is [`FEATURE_LEVEL`]. In tests of
/// upgrades, a debug build simulates another release with `PHALANX_FEATURE_LEVEL`.
pub fn supported_level() -> u32 {
    static LEVEL: LazyLock<u32> = LazyLock::new(|| simulated_level().unwrap_or(FEATURE_LEVEL));
    *LEVEL
}

fn simulated_level() -> Option<u32> {
    if !cfg!(debug_assertions) {
        return None;
    }
    std::env::var("PHALANX_FEATURE_LEVEL").ok()?.parse().ok()
}

/// The level that a build must support to read a log entry, or the state of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct FeatureLevel {
    /// The level; 0 if there is nothing to read yet.
    pub level: u32,
    /// The first version that supports the level, for the error messages of older builds.
    pub version: String,
}

/// This version is too old to read a record or message of a newer version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster uses features of level {}, and this build of gwnode supports {}: install version \
     {} or newer",
    .0.level, supported_level(), .0.version
)]
pub struct TooOld(FeatureLevel);

impl FeatureLevel {
    /// Returns [`BASE_LEVEL`] with its version.
    pub fn base() -> Self {
        Self::from_number(BASE_LEVEL.into())
    }

    /// Returns the level with this number, such as an `x-level` mark in a schema. It is at least
    /// [`BASE_LEVEL`].
    pub fn from_number(number: u64) -> Self {
        let level = u32::try_from(number).unwrap_or(u32::MAX).max(BASE_LEVEL);
        let version = FIRST_VERSIONS
            .get((level - BASE_LEVEL) as usize)
            .copied()
            .unwrap_or(SIMULATED_VERSION);
        Self {
            level,
            version: version.to_owned(),
        }
    }

    /// Returns a stored level in the present numbering. Builds before 0.1.0 counted up to 17 levels
    /// for that version, and all of them are now level 1.
    #[must_use]
    pub fn upgrade(mut self) -> Self {
        if self.version == "0.1.0" {
            self.level = self.level.min(1);
        }
        self
    }

    /// Checks that this process supports the level.
    ///
    /// # Errors
    /// Returns the version that must be installed.
    pub fn check(&self) -> Result<(), TooOld> {
        if self.level > supported_level() {
            Err(TooOld(self.clone()))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_that_is_too_old_says_which_version_to_install() {
        let newer = FeatureLevel {
            level: FEATURE_LEVEL + 1,
            version: "7.2.0".into(),
        };
        assert!(
            newer
                .check()
                .unwrap_err()
                .to_string()
                .ends_with("install version 7.2.0 or newer")
        );
        assert_eq!(FeatureLevel::base().check(), Ok(()));
    }

    #[test]
    fn only_the_levels_from_before_the_first_release_are_renumbered() {
        for (level, version, expected) in [(17, "0.1.0", 1), (2, "0.2.0", 2), (17, "7.2.0", 17)] {
            let version = version.to_owned();
            assert_eq!(FeatureLevel { level, version }.upgrade().level, expected);
        }
    }

    #[test]
    fn each_mark_has_its_level() {
        for (mark, level) in [(0, 3), (2, 3), (3, 3), (4, 4), (5, 5)] {
            assert_eq!(FeatureLevel::from_number(mark).level, level);
        }
    }
}
