//! Records when the statistics of a new team begin, so that it sees none of an earlier owner of its
//! prefix.
//!
//! A team sees no summary that begins before its start, and the longest summary is a day. So the
//! start is the beginning of the day, which hides none of the team's own requests. Only if objects
//! with its prefix existed on that day, it is the second after the creation.
//!
//! The start is also part of the keys of the team's limits, so that their counts begin at 0.

use std::{collections::BTreeSet, sync::Arc};

use model::{Kind, Name, Op, team::TEAMS_MAX};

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
        for key in self.usage.mark_as_former(|team| names.contains(team)) {
            steps.push(self.usage_step(key));
        }
    }
}
