//! Compares the steps of a composition with the route that gets its requests after a change.

use expression::{MemberUse, ParsedExpression};
use gateway_routes::{CompiledRoute, Matched};
use model::{
    Name,
    compose::{Compose, Step},
};

/// The way by which another route gets the page of a step.
#[derive(Clone, Copy)]
pub(super) enum Successor<'r> {
    /// A step of its own composition, with its name.
    Step(&'r Compose, &'r str, &'r Step),
    /// The route forwards requests to the upstream of the step.
    Forward(&'r CompiledRoute),
}

impl<'r> Successor<'r> {
    /// Returns the successor in `open` of a step of `guarded`, if `open` gets the same page.
    pub(super) fn find(
        guarded: Matched<'_>,
        name: &str,
        step: &Step,
        open: &'r CompiledRoute,
    ) -> Option<Self> {
        let is_same_route = guarded.route.name == open.name;
        let Some(compose) = &open.spec().compose else {
            let has_same_page = (is_same_route || guarded.pattern().matches(&step.path))
                && open.upstreams().any(|upstream| *upstream == step.upstream);
            return has_same_page.then_some(Self::Forward(open));
        };

        let same_name = compose.steps.get_key_value(name).filter(|_| is_same_route);
        let (name, other) = same_name.or_else(|| {
            let mut others = compose.steps.iter();
            others.find(|(_, other)| other.upstream == step.upstream && other.path == step.path)
        })?;
        Some(Self::Step(compose, name, other))
    }

    pub(super) fn policies(self) -> &'r [Name] {
        match self {
            Self::Step(_, _, step) => &step.policies,
            Self::Forward(route) => &route.spec().policies,
        }
    }

    /// True if the client may get all members of a step of `old`, which has left out some.
    pub(super) fn reveals_members(self, old: &Compose, name: &str, step: &Step) -> bool {
        let was_picked = !step.pick.is_empty();
        let old_body = response_body(old);
        let old_uses = old_body.as_ref().map(|body| body.member_uses(name));
        let was_selected = old_uses.as_deref().is_some_and(|uses| !copies_all(uses));
        match self {
            Self::Step(_, _, new) if !new.pick.is_empty() => false,
            Self::Step(new, name, _) if let Some(body) = response_body(new) => {
                // Naming a step that was not returned at all is like naming one more member.
                let was_partial = was_selected && old_uses.is_some_and(|uses| !uses.is_empty());
                (was_picked && may_return_whole(new, &body, name))
                    || (was_partial && copies_all(&body.member_uses(name)))
            }
            _ => was_picked || was_selected,
        }
    }
}

fn copies_all(uses: &[MemberUse<'_>]) -> bool {
    uses.iter().any(MemberUse::copies_everything)
}

fn response_body(compose: &Compose) -> Option<ParsedExpression<'_>> {
    ParsedExpression::new(compose.respond.as_ref()?.body.as_deref()?)
}

/// True unless `body`, and the lists that other steps extend, name single members of a step.
fn may_return_whole(compose: &Compose, body: &ParsedExpression<'_>, step: &str) -> bool {
    let uses_whole = |expression: &ParsedExpression<'_>| {
        let uses = expression.member_uses(step);
        uses.iter().any(|used| used.path.is_empty())
    };
    let fan_outs = compose.steps.values().filter_map(|step| step.each.as_ref());
    let mut extended = fan_outs
        .filter(|each| each.add.is_some())
        .filter_map(|each| ParsedExpression::new(&each.list));
    uses_whole(body) || extended.any(|list| uses_whole(&list))
}
