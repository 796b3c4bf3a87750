//! Features with log entries or records that older versions cannot read ([ADR
//! 0033](../../docs/adr/0033-new-records-wait-for-every-member.md)).
//!
//! A member that cannot read a log entry cannot apply any further entries. So the leader refuses to
//! use a feature until all members understand it. To add a feature, add a row to the table below,
//! and return it from the function `feature()` of the command or kind of object that needs it.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! features {
    ($($feature:ident $level:literal $since:literal $name:literal;)*) => {
        /// A feature with log entries or stored records that older builds can't read.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Feature {
            $(#[doc = $name] $feature,)*
        }

        impl Feature {
            /// All features, in the order of their levels.
            pub const ALL: &'static [Self] = &[$(Self::$feature),*];

            /// The lowest feature level of a build that understands this feature.
            pub const fn level(self) -> u32 {
                match self { $(Self::$feature => $level,)* }
            }

            /// The first version with this feature.
            pub const fn since(self) -> &'static str {
                match self { $(Self::$feature => $since,)* }
            }

            /// A description of the feature that completes the sentence "This version supports …".
            pub const fn name(self) -> &'static str {
                match self { $(Self::$feature => $name,)* }
            }
        }
    };
}

// Level, first version, description. A new row gets the next level. Released rows must never
// change, because their levels are stored in logs.
features! {
    Freeze 1 "0.1.0" "freezing the config";
    Compose 2 "0.1.0" "routes with compose";
    Expressions 3 "0.1.0" "expressions in routes and policies";
    Tokens 4 "0.1.0" "policies of the types jwt and authorize";
    Identity 5 "0.1.0" "secrets, revocations and further policies for callers";
    Cache 6 "0.1.0" "policies of the type cache, and purges";
    Files 7 "0.1.0" "schemas and rule sets";
    Formats 8 "0.1.0" "XML and forms in policies of the type transform, and policies of the types soap, transcode and validate";
    Waf 9 "0.1.0" "policies of the type waf";
    Forwarding 10 "0.1.0" "raw paths, ports in matches, and changes for single upstreams of a route";
    Sinks 11 "0.1.0" "sinks for traces and logs";
    History 12 "0.1.0" "the history of the config";
    WafRules 13 "0.1.0" "rule sets in policies of the type waf";
    ProviderOptions 14 "0.1.0" "parameters and client methods for identity providers";
    SinkOptions 15 "0.1.0" "sinks with audit, buffer or spool, or with a choice of fields";
    StepPolicies 16 "0.1.0" "all types of policies for steps of compositions";
    ExternalAccounts 17 "0.1.0" "external accounts at certificate authorities";
}

/// The feature level of this build: it understands all features up to this one.
pub const FEATURE_LEVEL: u32 = Feature::ALL[Feature::ALL.len() - 1].level();

/// The newest feature that a cluster has used. The level never decreases, because logs and
/// snapshots may contain the feature.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FeatureLevel {
    /// The level of the feature; 0 if none was used yet.
    pub level: u32,
    /// The first version with the feature.
    pub version: String,
}

/// This version is too old to read a record or message of a newer version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TooOld(FeatureLevel);

impl fmt::Display for TooOld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FeatureLevel { level, version } = &self.0;
        write!(
            f,
            "the cluster uses features of level {level}, and this build of gwnode supports {FEATURE_LEVEL}: install \
             version {version} or newer"
        )
    }
}

impl std::error::Error for TooOld {}

impl FeatureLevel {
    /// Checks that this build understands the level.
    ///
    /// # Errors
    /// Returns the version that must be installed.
    pub fn check(&self) -> Result<(), TooOld> {
        if self.level > FEATURE_LEVEL { Err(TooOld(self.clone())) } else { Ok(()) }
    }
}

impl From<Feature> for FeatureLevel {
    fn from(feature: Feature) -> Self {
        Self { level: feature.level(), version: feature.since().to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_feature_has_a_level_of_its_own() {
        let levels: Vec<u32> = Feature::ALL.iter().map(|feature| feature.level()).collect();
        assert!(levels[0] == 1 && levels.is_sorted_by(|level, next| level < next), "{levels:?}");
    }

    #[test]
    fn a_build_that_is_too_old_says_which_version_to_install() {
        let newer = FeatureLevel { level: FEATURE_LEVEL + 1, version: "7.2.0".into() };
        assert!(newer.check().unwrap_err().to_string().ends_with("install version 7.2.0 or newer"));
        assert_eq!(FeatureLevel::from(Feature::Freeze).check(), Ok(()));
    }
}
