//! Checks the gate: it refuses each change with a loss, each refusal has a true example, and its
//! flag is enough.

use std::collections::BTreeSet;

use gateway_check::{Write, gate};
use model::{
    Owner,
    gate::{Intent, Losses, UNCHECKED},
};
use serde_json::Value;

use super::{
    Faults, Loss, Trial, parse_example,
    state::stem_of,
    world::{CERTIFICATE, CREDENTIAL, Needs, Request, WITHIN_LIMIT},
};

/// What the gate has said about a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Passed,
    Refused,
    Incomplete,
}

impl Trial {
    fn gate(&self, unprotect: BTreeSet<String>) -> Result<(), Losses> {
        let write = Write {
            before: &self.before.compiled.config,
            after: &self.after.compiled.config,
            ops: &self.ops,
            sender: Owner::Platform,
            intent: &Intent {
                unprotect,
                ..Intent::default()
            },
        };
        gate(&self.before.compiled, write)
    }

    /// Returns the needs whose loss must be confirmed. A limit counts only if it is required.
    pub(super) fn gated(needs: Needs, required: Needs) -> Needs {
        needs & (required | !WITHIN_LIMIT)
    }

    /// `losses` are the true losses, and `reported` is what the plan says.
    pub(super) fn check_gate(
        &self,
        losses: &[Loss<'_>],
        reported: &[Value],
        faults: &mut Faults,
    ) -> Verdict {
        let mut gated = losses.iter().filter(|loss| loss.is_gated);
        let Err(refusal) = self.gate(BTreeSet::new()) else {
            faults.extend(
                gated
                    .next()
                    .map(|loss| ("unconfirmed loss", format!("{loss:?}"))),
            );
            return Verdict::Passed;
        };
        if refusal.unprotect.iter().any(|name| name == UNCHECKED) {
            return Verdict::Incomplete;
        }

        for violation in &refusal.violations {
            let from = violation.path.trim_start_matches("routes.");
            let is_true_in = |trial: &Self| trial.is_true_message(from, &violation.message);
            let is_true = is_true_in(self)
                || self.beneath_redirects().as_ref().is_some_and(is_true_in)
                || is_checked_in_plan(&violation.message, reported);
            if !is_true {
                faults.insert("refusal without a true example", violation.to_string());
            }
        }

        let names = BTreeSet::from_iter(refusal.unprotect);
        if let Err(further) = self.gate(names.clone()) {
            faults.insert("the flag is not enough", further.to_string());
        }
        // The confirmation of all other routes covers no loss of this one.
        if let Some(loss) = gated.find(|loss| loss.is_by_change) {
            let rules = self
                .before
                .world
                .rules
                .iter()
                .chain(&self.after.world.rules);
            let others = rules
                .map(|rule| rule.name.clone())
                .filter(|name| name != loss.from);
            if self.gate(others.collect()).is_ok() {
                faults.insert("another route confirms a loss", format!("{loss:?}"));
            }
        }
        Verdict::Refused
    }

    fn is_true_message(&self, from: &str, message: &str) -> bool {
        self.is_true_example(from, message)
            || self.is_true_bypass(message) == Some(true)
            || self.is_true_new_host(from, message) == Some(true)
            || self.needs_at_former_path(message).is_some()
            || self.is_true_wider_route(from, message) == Some(true)
    }

    /// True if a message begins with a request that reaches a target without a protection of `from`.
    fn is_true_example(&self, from: &str, message: &str) -> bool {
        let example = message.split([',', ':']).next().unwrap_or_default();
        let example = example.split(" would ").next().unwrap_or_default();
        let example = example.split(" fits ").next().unwrap_or_default();
        let Some(request) = parse_example(example) else {
            return false;
        };
        let Some(new) = self
            .after
            .send(request)
            .ok()
            .filter(|new| new.reaches_target)
        else {
            return false;
        };

        let expected = if message.contains(" fits ") {
            let rule = self.after.rule(from);
            let claimed = rule.filter(|rule| self.after.fits_any_spelling(rule, request));
            claimed.map(|rule| self.after.world.stated_needs(rule))
        } else {
            self.former_needs(from, request)
        };
        let required = self.required_somewhere();
        expected.is_some_and(|needs| Self::gated(needs & !new.needs, required) != 0)
    }

    /// True if the first request of a message lacks the required policy that the second one needs.
    fn is_true_bypass(&self, message: &str) -> Option<bool> {
        let (open, rest) = message
            .strip_prefix("requirement base: ")?
            .split_once(" reaches ")?;
        let (_, guarded) = rest.split_once(", which ")?;
        let guarded = parse_example(guarded)?;
        let pages = [guarded].into_iter().chain(stem_of(guarded));
        let required = pages.fold(0, |all, page| all | self.after.world.required_needs(page));
        let request = Request {
            has_header: open.contains("x-h"),
            ..parse_example(open)?
        };
        let outcome = self.after.send(request).ok()?;
        Some(outcome.reaches_target && required & !outcome.needs != 0)
    }

    /// True if the request of a message needs no credential on a route that also has a host with mTLS.
    fn is_true_wider_route(&self, from: &str, message: &str) -> Option<bool> {
        let (host, rest) = message.strip_prefix("host ")?.split_once(' ')?;
        let (_, example) = rest.split_once(", as in ")?;
        let request = parse_example(example.split(':').next()?)?;
        let open = self.after.send(request).ok()?;
        Some(
            self.after.world.has_mtls(host)
                && open.rule.name == from
                && open.rule.has_host(host)
                && open.reaches_target
                && open.needs & (CERTIFICATE | CREDENTIAL) == 0,
        )
    }

    /// True if the request of a message needs less than the route `from` needed on its former host.
    fn is_true_new_host(&self, from: &str, message: &str) -> Option<bool> {
        let (_, rest) = message.split_once(" gains a host, so ")?;
        let (example, rest) = rest.split_once(" is served ")?;
        let (_, rest) = rest.split_once(" gives it on ")?;
        let (host, _) = rest.split_once(':')?;
        let request = parse_example(example)?;
        let old = self.before.send(Request { host, ..request }).ok()?;
        let new = self.after.send(request).ok()?;
        let lost = Self::gated(old.needs & !new.needs, self.required_somewhere());
        Some(old.rule.name == from && new.reaches_target && lost != 0)
    }

    /// Returns the same change without the redirects, which may end at any time. The gate may stop
    /// the losses beneath them.
    fn beneath_redirects(&self) -> Option<Self> {
        let [old, new] = [&self.before, &self.after].map(|state| {
            let mut world = state.world.clone();
            world.rules.retain(|rule| {
                self.after
                    .rule(&rule.name)
                    .is_none_or(|new| new.status != 302)
            });
            world
        });
        Self::new(&self.before.install(old)?, new)
    }

    /// Returns what a request needed before the change, if the route `from` had it, or lay beneath a
    /// changed redirect.
    pub(super) fn former_needs(&self, from: &str, request: Request<'_>) -> Option<Needs> {
        let old = self.before.send(request).ok();
        let beneath = self
            .beneath
            .as_ref()
            .and_then(|state| state.send(request).ok());
        let outcome = old
            .into_iter()
            .chain(beneath)
            .find(|outcome| outcome.rule.name == from)?;
        Some(outcome.needs)
    }

    /// Returns what a requirement of either config demands of any request.
    fn required_somewhere(&self) -> Needs {
        let worlds = [&self.before.world, &self.after.world];
        let policies = worlds
            .into_iter()
            .filter_map(|world| Some(world.policy_needs(world.requirement?.2)));
        policies.fold(0, |all, needs| all | needs)
    }
}

/// True if the plan has this bypass too. Its bypasses are checked one by one.
fn is_checked_in_plan(message: &str, reported: &[Value]) -> bool {
    let mut bypasses = reported.iter().filter(|loss| loss["cause"] == "bypass");
    bypasses.any(|loss| message.contains(loss["advice"].as_str().unwrap()))
}
