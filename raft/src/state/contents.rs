//! Applies the changes of the config's files, and converts them for the log.

use std::collections::BTreeSet;

use base::clock::Timestamp;
use cluster_proto::{command, convert};
use model::{
    Code,
    cluster::ClusterOutcome,
    files::{
        BATCH_CHUNKS_MAX, CHUNK_BYTES, Chunk, ContentsChange, Digest, Holder, RecordKey, Refusal,
    },
};

use super::{FILES, State, history::Past, json, key, record::Step};

impl Past {
    /// Returns the versions of files that must stay, because the config uses them or the revert of
    /// the open change needs them.
    pub fn versions_in_use(&self, holder: &Holder, now: Timestamp) -> BTreeSet<Digest> {
        let mut versions = self.config.versions_in_use(holder, now);
        if self.history.unconfirmed().is_some() {
            versions.extend(self.without_open_change().versions_in_use(holder, now));
        }
        versions
    }
}

impl State {
    /// Applies a change in the log entry `index`, which was proposed at the time `at`.
    pub(super) fn apply_contents_change(
        &mut self,
        holder: &Holder,
        change: &ContentsChange,
        (index, at): (u64, Timestamp),
        steps: &mut Vec<Step>,
    ) -> ClusterOutcome {
        if let Some(team) = &holder.0
            && !self.config.teams.contains_key(team)
        {
            return ClusterOutcome::Refused {
                code: Code::NotFound,
                reason: format!("there is no team {team}"),
            };
        }

        let past = self.past();
        let in_use = || past.versions_in_use(holder, at);
        match self
            .config
            .contents
            .apply(holder, change, in_use, (index, at))
        {
            Ok(touched) => {
                self.add_contents_steps(&touched, steps);
                ClusterOutcome::Done
            }
            Err(refusal) => ClusterOutcome::Refused {
                code: match refusal {
                    Refusal::NoRoom => Code::Exhausted,
                    Refusal::Excess | Refusal::NoUpload | Refusal::Outdated => Code::Conflict,
                },
                reason: refusal.to_string(),
            },
        }
    }

    /// Adds the steps that store these records, or delete them.
    pub(super) fn add_contents_steps(&self, touched: &[RecordKey], steps: &mut Vec<Step>) {
        for record in touched {
            let payload = self.config.contents.record(record);
            steps.push(Step::set(key(FILES, &json(record)), payload));
        }
    }
}

/// Returns the text that stands for a holder in messages and backups.
pub(crate) fn holder_text(holder: &Holder) -> &str {
    holder.0.as_ref().map_or("", model::Name::as_str)
}

/// Reverses [`holder_text`].
pub(crate) fn read_holder(text: &str) -> Result<Holder, convert::Error> {
    if text.is_empty() {
        return Ok(Holder(None));
    }
    Ok(Holder(Some(convert::parse_name(text)?)))
}

/// Returns the message for a change, as used between nodes and in the log.
pub(crate) fn message(holder: &Holder, change: &ContentsChange) -> command::ContentsChange {
    let chunks = match change {
        ContentsChange::Store { chunks, .. } => &chunks[..],
        _ => &[],
    };
    command::ContentsChange {
        holder: holder_text(holder).to_owned(),
        change: json(change).into(),
        chunks: chunks
            .iter()
            .map(|chunk| chunk.data().to_vec().into())
            .collect(),
    }
}

/// Reads a change from its message.
pub(crate) fn read(
    message: &command::ContentsChange,
) -> Result<(Holder, ContentsChange), convert::Error> {
    let malformed = || convert::Error::Missing("a valid change of files");
    let is_too_large = message.chunks.len() > BATCH_CHUNKS_MAX
        || message.chunks.iter().any(|data| data.len() > CHUNK_BYTES);
    if is_too_large {
        return Err(malformed());
    }

    let mut change = serde_json::from_slice(&message.change).map_err(|_| malformed())?;
    if let ContentsChange::Store { chunks, .. } = &mut change {
        chunks.extend(message.chunks.iter().map(|data| Chunk::new(&data[..])));
    }
    Ok((read_holder(&message.holder)?, change))
}
