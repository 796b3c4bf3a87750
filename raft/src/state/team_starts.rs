//! Records when the statistics of a new team begin, so that it sees none of an earlier owner of its
//! prefix.
//!
//! A team sees no summary that begins before its start, and the longest summary is a day. So the
//! start is the beginning of the day, which hides none of the team's own requests. Only if objects
//! with its prefix existed on that day, it is the second after the creation.
//!
//! The start is also part of the keys of the team's limits, so that their counts begin at 0.
//!
//! If the prefix was in use, `traffic` and `usage --month` lack the summary that spans the
//! creation: up to a minute at first, an hour after 7 days, and a day after 60. Charts lack that
//! step. Days are in UTC.
//!
//! A new team's consumers, groups and routes start at 0 in the platform's policies too. The
//! platform's `usage` keeps the earlier counts, and `usage reset` skips them. A team that was
//! created below feature level 4 sees all requests with its prefix, and continues their counts.

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use model::{
    Config, Kind, Name, Op,
    team::TEAMS_MAX,
    usage::{QuotaUsage, property_in},
};

use super::{State, record::Step};

/// The lowest feature level whose state has the starts.
const LEVEL_MIN: u32 = 4;
/// The length of the longest summary of statistics, in seconds.
const DAY_S: u64 = 86_400;
/// From this number of starts on, those of deleted teams are dropped. Until then they stay, because
/// a revert may bring a team back.
const STARTS_MAX: usize = 2 * TEAMS_MAX;

impl State {
    /// Records the start of each team that these applied operations have created.
    pub(super) fn record_team_starts(&mut self, ops: &[Op], at_ms: u64, steps: &mut Vec<Step>) {
        // A restored team has the revision of its first creation.
        let is_new = |name: &&Name| {
            let team = self.config.teams.get(*name);
            team.is_some_and(|team| team.created == self.config.revision)
        };
        let written = ops.iter().filter(|op| op.kind() == Kind::Team);
        let created: Vec<&Name> = written.map(Op::name).filter(is_new).collect();
        if created.is_empty() || self.cluster.feature_level.level < LEVEL_MIN {
            return;
        }

        let at_s = at_ms / 1_000;
        let day_s = at_s / DAY_S * DAY_S;
        let used = self.history.prefixes_changed_since(day_s * 1_000);
        let mut starts_s = self.cluster.team_starts_s.clone();
        if starts_s.len() >= STARTS_MAX {
            starts_s.retain(|team, _| self.config.teams.contains_key(team));
        }
        for &team in &created {
            let was_used = used.contains(team.as_str());
            starts_s.insert(team.clone(), if was_used { at_s + 1 } else { day_s });
        }
        self.config.team_starts_s = Arc::new(starts_s.clone());
        self.change_cluster(steps, |cluster| cluster.team_starts_s = starts_s);

        let names: BTreeSet<&str> = created.into_iter().map(Name::as_str).collect();
        let config = &self.config;
        let marked = self
            .usage
            .mark_as_former(|used| teams_of(config, used).any(|team| names.contains(team)));
        for key in marked {
            steps.push(self.usage_step(key));
        }
    }

    /// Marks the keys that a node has reported before it knew of their present team.
    pub(super) fn with_former_usage_marked<'r>(
        &self,
        report: &'r [QuotaUsage],
    ) -> Cow<'r, [QuotaUsage]> {
        let mut marked = Cow::Borrowed(report);
        if self.config.teams.is_empty() {
            return marked;
        }
        for (index, used) in report.iter().enumerate() {
            if self.is_older_than_team(used) {
                marked.to_mut()[index].mark_as_former();
            }
        }
        marked
    }

    fn is_older_than_team(&self, used: &QuotaUsage) -> bool {
        let Some(revision) = used.reported_at else {
            return false;
        };
        let mut teams = teams_of(&self.config, used).filter_map(|team| self.config.teams.get(team));
        teams.any(|team| revision < team.created)
    }
}

/// Returns the teams whose creation turns a key into former usage: the team of its policy, or else
/// the teams of the objects that it counts. A team keeps seeing its own policy's keys, even if they
/// count another owner's objects.
fn teams_of<'u>(config: &'u Config, used: &'u QuotaUsage) -> impl Iterator<Item = &'u str> {
    let names = if config.owner(&used.policy).team().is_some() {
        [Some(used.policy.as_str()), None, None]
    } else {
        ["consumer", "group", "route"].map(|property| property_in(&used.by, property))
    };
    // A team without a start continues the counts of earlier owners.
    names
        .into_iter()
        .flatten()
        .filter(move |name| config.team_start_s(name).is_some())
        .filter_map(move |name| config.owner(name).team())
}

#[cfg(test)]
mod tests {
    use model::{Change, Revision};

    use super::*;
    use crate::state::{Command, Request};

    /// Creates the team `pay` as revision 1.
    fn create_team(state: &mut State, index: u64) {
        Arc::make_mut(&mut state.cluster).feature_level.level = LEVEL_MIN;
        let creation = Command::Change(Change {
            base: Revision(0),
            ops: vec![Op::Put {
                kind: Kind::Team,
                name: Name::new("pay").unwrap(),
                doc: b"{}".as_slice().into(),
            }],
        });
        state.apply_request(&Request::new("test", creation), index, &mut Vec::new());
    }

    #[test]
    fn the_platform_marks_the_earlier_usage_of_objects_with_the_prefix_of_a_new_team() {
        for (policy, by, expected) in [
            ("plan", "consumer pay.acme", "(former) plan"),
            ("plan", "group pay.gold", "(former) plan"),
            ("plan", "consumer acme, route pay.all", "(former) plan"),
            ("(former) plan", "consumer pay.acme", "(former) plan"),
            ("plan", "consumer payer.acme", "plan"),
            ("plan", "x-user pay.acme", "plan"),
        ] {
            let report = Command::Usage(vec![QuotaUsage {
                policy: policy.to_owned(),
                by: by.to_owned(),
                resets: 1,
                reported_at: Some(Revision(0)),
                ..QuotaUsage::default()
            }]);
            let report = Request::new("test", report);

            let mut early = State::default();
            early.apply_request(&report, 1, &mut Vec::new());
            create_team(&mut early, 2);
            let mut late = State::default();
            create_team(&mut late, 1);
            late.apply_request(&report, 2, &mut Vec::new());
            for state in [early, late] {
                assert_eq!(state.usage.get(0).unwrap().policy, expected, "{by}");
            }
        }
    }

    #[test]
    fn a_new_team_sees_no_key_that_a_node_has_reported_without_knowing_the_team() {
        let mut state = State::default();
        create_team(&mut state, 1);

        for (index, (key, policy, revision, expected)) in (2..).zip([
            (1, "pay.q", 0, "(former) pay.q"),
            (2, "pay.q", 1, "pay.q"),
            (3, "shop.q", 0, "shop.q"),
            // Later reports change no mark.
            (1, "pay.q", 1, "(former) pay.q"),
            (2, "pay.q", 0, "pay.q"),
        ]) {
            let report = Command::Usage(vec![QuotaUsage {
                key,
                policy: policy.to_owned(),
                resets: 1,
                reported_at: Some(Revision(revision)),
                ..QuotaUsage::default()
            }]);
            state.apply_request(&Request::new("test", report), index, &mut Vec::new());
            assert_eq!(state.usage.get(key).unwrap().policy, expected, "{index}");
        }
    }
}
