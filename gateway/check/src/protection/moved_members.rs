//! Finds the members that a policy no longer hides, because another policy moves them first. After
//! `{'data': body}`, a removal of `ssn` misses `data.ssn`. A policy also stops hiding members if
//! the route or another policy changes what its condition reads.
//!
//! The last `transform` of a route gets a response first. It counts as a loss to add, edit or
//! remove a policy that changes what the condition reads.

use std::collections::BTreeSet;

use gateway_routes::Matched;
use model::Name;
use policy::{BodyMembers, Declaration};

use super::{
    changed_conditions::{self, Writer},
    losses::View,
    replacements::replaces,
};

const WHOLE_BODY: &[String] = &[];

/// The policies of a route or a step in one version of the config, in the order in which they get a
/// request.
pub(super) struct Chain<'c> {
    view: &'c View<'c>,
    policies: Box<[Name]>,
    /// `None` for a step.
    matched: Option<Matched<'c>>,
}

impl<'c> Chain<'c> {
    /// The order comes from the config, because a view has not compiled the changed policies.
    pub(super) fn for_request(view: &'c View<'c>, matched: Matched<'c>) -> Self {
        let route = matched.route;
        let listed = view.compiled.config.policies_of(&route.name, route.spec());
        let mut names = listed.names();
        names.retain(|name| matched.runs(name));
        Self {
            view,
            policies: view.affected.kinds.sort(names),
            matched: Some(matched),
        }
    }

    pub(super) fn for_step(view: &'c View<'c>, names: &[Name]) -> Self {
        Self {
            view,
            policies: view.affected.kinds.sort(names.iter().collect()),
            matched: None,
        }
    }

    /// True if `new` moves a member past the successor of `policy`, and this chain does not. Also
    /// true if the condition of `policy` gets other inputs there.
    pub(super) fn is_undone_in(&self, new: &Chain<'_>, policy: &Name) -> bool {
        let Some(hider) = self.view.affected.policy(policy) else {
            return false;
        };
        let hider = hider.declaration();
        let old_position = self.policies.iter().position(|own| own == policy);
        let mut successors = new.policies.iter();
        let new_position = successors.position(|own| replaces(new.view, own, self.view, policy));
        let Some((old_position, new_position)) = old_position.zip(new_position) else {
            return false;
        };

        let old_moved = self.find_moved(old_position, hider);
        !new.find_moved(new_position, hider).is_subset(&old_moved)
            || new.find_writers(new_position, hider) != self.find_writers(old_position, hider)
    }

    fn find_writers(&self, position: usize, hider: &Declaration) -> Vec<Writer<'c>> {
        changed_conditions::find_writers(self.view, self.matched, &self.policies, position, hider)
    }

    /// Returns the members of `hider` that may have moved when they get to this position.
    fn find_moved<'h>(&self, position: usize, hider: &'h Declaration) -> BTreeSet<&'h [String]> {
        let mut moved = BTreeSet::new();
        if self
            .matched
            .is_some_and(|matched| matched.route.spec().compose.is_some())
        {
            moved.extend(hider.response_members.hidden.iter().map(Vec::as_slice));
        }
        for (index, name) in self.policies.iter().enumerate() {
            let Some(other) = self.view.affected.policy(name) else {
                continue;
            };
            let other = other.declaration();
            if index < position {
                moved.extend(overlap(&hider.request_members, &other.request_members));
            } else if index > position {
                moved.extend(overlap(&hider.response_members, &other.response_members));
            }
        }
        moved
    }
}

/// Returns the members of `hider` that pass if `mover` gets the body first.
fn overlap<'h>(hider: &'h BodyMembers, mover: &BodyMembers) -> Vec<&'h [String]> {
    let touches = |paths: &[Vec<String>], member: &[String]| {
        let mut paths = paths.iter();
        paths.any(|path| member.starts_with(path) || path.starts_with(member))
    };
    let mut tested = hider.tested.iter();
    if tested.any(|member| touches(&mover.moved, member) || touches(&mover.hidden, member)) {
        return vec![WHOLE_BODY];
    }

    let hidden = hider.hidden.iter().map(Vec::as_slice);
    hidden
        .filter(|member| touches(&mover.moved, member))
        .collect()
}
