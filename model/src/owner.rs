//! The owners of objects: the platform, teams and controllers (docs/design/config.md#owners).
//!
//! The name of an object decides its owner. [`Config::owner`](crate::Config::owner) applies that
//! rule.
//!
//! A function that acts for a team or for the platform takes an [`Owner`]. A [`Visibility`] stores
//! one, and filters names by it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Name, Revision};

/// The beginning of the names that belong to controllers. The name of the registry follows.
pub const CONTROLLER_PREFIX: &str = "k8s.";

/// The owner of an object, or the author of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Owner<'n> {
    /// The people who run the cluster. They own every object that has no other owner.
    Platform,
    /// The team with this name.
    Team(&'n str),
    /// The Gateway API controller of the registry with this name.
    Controller(&'n str),
}

impl<'n> Owner<'n> {
    /// Returns this team, or the platform for `None`.
    pub fn from_team(team: Option<&'n Name>) -> Self {
        team.map_or(Self::Platform, |team| Self::Team(team.as_str()))
    }

    /// Returns the name of the team, if the owner is one.
    pub fn team(self) -> Option<&'n str> {
        match self {
            Self::Team(team) => Some(team),
            Self::Platform | Self::Controller(_) => None,
        }
    }

    /// Returns the command that shows how the objects of this owner have changed since a revision.
    pub fn diff_command(self, since: Revision) -> String {
        match self.team() {
            Some(team) => format!("gwctl diff {since} --team {team}"),
            None => format!("gwctl diff {since}"),
        }
    }

    /// True if the owner is a controller.
    pub fn is_controller(self) -> bool {
        matches!(self, Self::Controller(_))
    }

    /// Returns the objects that a message about an object of this owner may name.
    pub fn visibility(self) -> Visibility {
        Visibility(self.team().and_then(|team| Name::new(team).ok()))
    }
}

impl fmt::Display for Owner<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Platform => f.write_str("the platform"),
            Self::Team(team) => write!(f, "team {team}"),
            Self::Controller(registry) => write!(f, "the controller of registry {registry}"),
        }
    }
}

/// The objects that a caller may see: all of them, which is the default, or only one team's.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Visibility(Option<Name>);

impl Visibility {
    /// The objects of all owners.
    pub const ALL: Self = Self(None);

    /// Returns the visibility of this team, or [`Self::ALL`] for `None`.
    pub fn new(team: Option<Name>) -> Self {
        Self(team)
    }

    /// Returns the team to which the visibility is limited.
    pub fn team(&self) -> Option<&Name> {
        self.0.as_ref()
    }

    /// True if the objects of all owners are visible.
    pub fn is_all(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the owner whose documents, diffs and rollbacks the caller works with.
    pub fn owner(&self) -> Owner<'_> {
        Owner::from_team(self.team())
    }

    /// True if an object with this name is visible. It need not exist any more. For API keys
    /// and teams, use [`Config::is_visible`](crate::Config::is_visible).
    pub fn includes(&self, name: &str) -> bool {
        self.team()
            .is_none_or(|team| team_prefix(name) == Some(team.as_str()))
    }
}

/// Returns the text before the first dot. If a team has that name, it owns the object.
pub fn team_prefix(name: &str) -> Option<&str> {
    name.split_once('.').map(|(prefix, _)| prefix)
}

/// Returns the registry whose controller owns an object with this name.
pub(crate) fn controller_of(name: &str) -> Option<&str> {
    name.strip_prefix(CONTROLLER_PREFIX)?.split('.').next()
}

impl Name {
    /// True if the owner of an object with this name is a controller. Unlike for teams, no config
    /// is needed to tell.
    pub fn belongs_to_controller(&self) -> bool {
        self.controller().is_some()
    }

    /// Returns the name of the registry whose controller owns an object with this name.
    pub fn controller(&self) -> Option<&str> {
        controller_of(self.as_str())
    }
}
