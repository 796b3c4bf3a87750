//! Selects the requests by which an overlap grows. The routes of a known overlap get a further one
//! if either of them gains requests.

use gateway_core::message::matcher::Head;
use gateway_routes::{CompiledRoute, Matched};

use crate::{
    protection::losses::View,
    search::{host_match::HostMatch, overlaps::HostMatchIndex, upstream_mapping::UpstreamMapping},
};

/// The config before a change.
pub(super) struct Growth<'p> {
    old: &'p View<'p>,
    new: &'p View<'p>,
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
    pub(super) fn new([old, new]: [&'p View<'p>; 2], changed: &[HostMatch<'_>]) -> Self {
        Self {
            old,
            new,
            former: HostMatchIndex::near(old.compiled, changed, |_| true),
        }
    }

    /// Returns the parts in which the overlap of two host matches may have grown.
    pub(super) fn parts(&self, guard: &HostMatch<'p>, open: &HostMatch<'p>) -> Vec<Part<'p>> {
        let mut near = self.former.overlapping(guard);
        near.retain(|other| other.may_overlap(guard));

        let mut parts = Vec::new();
        if guard.counterpart(self.old.compiled).is_none() {
            // A deleted route may have got a new name.
            let own = near.iter().filter(|other| {
                other.route.name == guard.route.name
                    || (other.route.may_protect()
                        && !self.new.compiled.routes.contains_key(&other.route.name))
            });
            parts.push(Part::NewlyProtected(own.copied().cloned().collect()));
        }

        parts.push(Part::NewlyOpen { donor: None });
        let is_added = open.counterpart(self.old.compiled).is_none();
        near.retain(|donor| {
            donor.may_overlap(open)
                && (is_added || donor.counterpart(self.new.compiled).is_none())
                && !(self.was_as_open(guard, donor.route, open.route)
                    && has_same_rewrite(donor, open))
        });
        let donors = near.into_iter().cloned();
        parts.extend(donors.map(|donor| Part::NewlyOpen { donor: Some(donor) }));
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
                let new = self.new.compiled.matched(head)?;
                let old = self.old.compiled.matched(head);
                old.filter(|old| {
                    let loss = self
                        .old
                        .routed(head.host, *old)
                        .loss(self.new.routed(head.host, new));
                    loss.is_none()
                        && self.was_as_open(guard, old.route, new.route)
                        && !self.begins_to_reach_page(guard, [*old, new], head.path)
                })
            }
        }
    }

    /// True if only the match `new` sends a path to the same page as `guard`.
    fn begins_to_reach_page(
        &self,
        guard: &HostMatch<'p>,
        [old, new]: [Matched<'p>; 2],
        path: &str,
    ) -> bool {
        let pages = |matched| UpstreamMapping::pages(matched, path);
        let guarded = pages(guard.matched());
        self.new.compiled.share_target(guard.route, new.route)
            && pages(old) != pages(new)
            && !pages(new).is_disjoint(&guarded)
    }

    /// True if a request of `guard` gets no further with the route `new` than with the route `old`.
    fn was_as_open(&self, guard: &HostMatch<'_>, old: &CompiledRoute, new: &CompiledRoute) -> bool {
        if !new.reaches_target() {
            let status = old.fixed_status();
            return old.reaches_target() || status.is_some_and(|status| status.is_success());
        }
        let targets = self.new.compiled.targets_of(guard.route);
        let had_guarded_target = || {
            let compiled = self.old.compiled;
            // A renamed route is known only by its new targets.
            match compiled.routes.get(&guard.route.name) {
                Some(former) => compiled.share_target(old, former),
                None => !compiled.targets_of(old).is_disjoint(&targets),
            }
        };
        old.reaches_target()
            && (self.new.compiled.targets_of(new).is_disjoint(&targets) || had_guarded_target())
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

fn has_same_rewrite(first: &HostMatch<'_>, second: &HostMatch<'_>) -> bool {
    let rewrites = [first, second].map(|host_match| &host_match.route.spec().request.path);
    rewrites[0] == rewrites[1]
}
