//! Selects the requests by which an overlap grows. The routes of a known overlap get a further one
//! if either of them gains requests.

use gateway_core::message::matcher::Head;
use gateway_routes::{CompiledConfig, CompiledRoute, Matched};

use crate::search::{host_match::HostMatch, overlaps::HostMatchIndex};

/// The config before a change.
pub(super) struct Growth<'p> {
    old: &'p CompiledConfig,
    new: &'p CompiledConfig,
    /// The old host matches near the changed ones.
    former: HostMatchIndex<'p>,
}

/// Some of the requests that an open host match takes from a protected one.
pub(super) enum Part<'p> {
    /// The requests that the protected route did not match with these host matches.
    NewlyProtected(Vec<HostMatch<'p>>),
    /// The requests that were closed, or went to another target. A search avoids a whole route if it
    /// had one request, so each `donor` that may have had some others needs a search of its own.
    NewlyOpen { donor: Option<HostMatch<'p>> },
}

impl<'p> Growth<'p> {
    pub(super) fn new([old, new]: [&'p CompiledConfig; 2], changed: &[HostMatch<'_>]) -> Self {
        Self {
            old,
            new,
            former: HostMatchIndex::near(old, changed, |_| true),
        }
    }

    /// Returns the parts in which the overlap of two host matches may have grown.
    pub(super) fn parts(&self, guard: &HostMatch<'p>, open: &HostMatch<'p>) -> Vec<Part<'p>> {
        let mut near = self.former.overlapping(guard);
        near.retain(|other| other.may_overlap(guard));

        let mut parts = Vec::new();
        if guard.counterpart(self.old).is_none() {
            // A deleted route may have got a new name.
            let own = near.iter().filter(|other| {
                other.route.name == guard.route.name
                    || (other.route.may_protect()
                        && !self.new.routes.contains_key(&other.route.name))
            });
            parts.push(Part::NewlyProtected(own.copied().cloned().collect()));
        }
        if open.route.reaches_target() {
            parts.push(Part::NewlyOpen { donor: None });
            let is_added = open.counterpart(self.old).is_none();
            near.retain(|donor| {
                donor.may_overlap(open)
                    && (is_added || donor.counterpart(self.new).is_none())
                    && !self.was_as_open(guard, donor.route, open.route)
            });
            let donors = near.into_iter().cloned();
            parts.extend(donors.map(|donor| Part::NewlyOpen { donor: Some(donor) }));
        }
        parts
    }

    /// Returns the old match by which a request of `guard` lies outside a part.
    pub(super) fn exclude(
        &self,
        part: &Part<'p>,
        guard: &HostMatch<'p>,
        head: &Head<'_>,
    ) -> Option<Matched<'p>> {
        match part {
            Part::NewlyProtected(former) => {
                let own = former.iter().find(|own| own.fits(head));
                own.map(HostMatch::matched)
            }
            Part::NewlyOpen { .. } => {
                let new = self.new.matched(head)?;
                let old = self.old.matched(head);
                old.filter(|old| self.was_as_open(guard, old.route, new.route))
            }
        }
    }

    /// True if a request of `guard` gets no further with the route `new` than with the route `old`.
    fn was_as_open(&self, guard: &HostMatch<'_>, old: &CompiledRoute, new: &CompiledRoute) -> bool {
        if !new.reaches_target() {
            return true;
        }
        let targets = self.new.targets_of(guard.route);
        let had_guarded_target = || {
            let old_targets = self.old.targets_of(old);
            let former = self.old.routes.get(&guard.route.name);
            !old_targets.is_disjoint(&targets)
                || former
                    .is_some_and(|former| !old_targets.is_disjoint(&self.old.targets_of(former)))
        };
        old.reaches_target()
            && (self.new.targets_of(new).is_disjoint(&targets) || had_guarded_target())
    }
}

impl<'p> Part<'p> {
    /// Returns the host match among whose requests the part lies, besides the two of its overlap.
    pub(super) fn donor(&self) -> Option<&HostMatch<'p>> {
        match self {
            Self::NewlyProtected(_) => None,
            Self::NewlyOpen { donor } => donor.as_ref(),
        }
    }
}
