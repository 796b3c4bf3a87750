//! Puts the daily summaries of all nodes into backups, and restores them
//! (docs/design/statistics.md#copies-of-days).
//!
//! For each node and day, a backup has the summary with the most requests that any member has. A
//! restore stores them as copies of former members. It marks the days of a silent member as
//! incomplete, from its newest copy until the backup, and the time since the backup as a gap of
//! all nodes.
//!
//! The summaries precede the snapshot in a backup, unless there are none. They begin with
//! `PHXDAYS1`, followed by frames of `[length u32][record]`. Each record is a payload with a
//! checksum, which also covers the index of the frame. Integers are little-endian. A payload is:
//!
//! - `[day u64][node u64][requests u64][summary]` for a daily summary,
//! - the same with three zeros and JSON for the *notes*, which version 0.4.0 takes for an old day,
//! - `[time u64][node u64]` for a *silent* member, which did not answer, or
//! - empty, which marks the end.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Cursor, ErrorKind, Read, Write},
    path::Path,
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use base::clock::Timestamp;
use base64::{Engine, engine::general_purpose::STANDARD};
use futures::future::join_all;
use journal::DataDir;
use model::{
    NodeId,
    api::Crash,
    cluster::{ClusterMember, Presence},
};
use serde::{Deserialize, Serialize};
use traffic::{Parts, Summary};

use super::{
    COPIES_FOLDER, FOLDER, Traffic,
    copies::{Copies, Day},
    former::{copy_own_days, record_gap},
    restores::{self, NO_NODE},
    sharing::{FetchDay, HAND_OVER_TIMEOUT, ListDays, ListIncompleteDays, Sharing},
};
use crate::{cluster::handle::ClusterHandle, identity::NodeIdentity};

const MAGIC: &[u8] = b"PHXDAYS1";
/// How long workers may take to pass on the counts of finished requests.
const BATCH_DELAY: Duration = Duration::from_millis(1_200);

/// The day under which a backup has its [`Notes`].
const NOTES_DAY: Day = Day {
    number: 0,
    node: NO_NODE,
    requests: 0,
};

/// What reports need besides the summaries, in order to name their gaps after a restore.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Notes {
    /// The summaries have the requests until this Unix time.
    taken_s: u64,
    crashes: Vec<Crash>,
    /// The numbers of each node's days whose bills lack requests. The summaries may not say so: an
    /// older copy can have the most requests, and a day can be missing.
    #[serde(default)]
    incomplete: BTreeMap<NodeId, BTreeSet<u64>>,
}

impl Notes {
    fn add_incomplete(&mut self, node: NodeId, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            self.incomplete.entry(node).or_default().insert(number);
        }
    }

    fn has_gaps(&self) -> bool {
        !self.crashes.is_empty() || !self.incomplete.is_empty()
    }
}

/// The encoded statistics, which form the first part of a backup.
pub(crate) struct Export {
    /// A temporary file without a name.
    pub(crate) file: File,
    /// The size of the file.
    pub(crate) bytes: u64,
    /// The days with requests, in days since the Unix epoch.
    pub(crate) days: BTreeSet<u64>,
    /// The members that have not answered. Their newest requests may be missing.
    pub(crate) silent: BTreeSet<NodeId>,
    /// The number of frames that were written.
    frames: u64,
}

impl Export {
    fn new(file: File) -> Self {
        Self {
            file,
            bytes: 0,
            days: BTreeSet::new(),
            silent: BTreeSet::new(),
            frames: 0,
        }
    }

    /// Appends a summary. Takes `self` by value, so that it can move to a blocking thread and back.
    fn add(mut self, day: Day, summary: &[u8]) -> io::Result<Self> {
        let numbers = [day.number, day.node.0, day.requests].map(u64::to_le_bytes);
        self.write_frame(&[numbers.as_flattened(), summary].concat())?;
        if day.requests > 0 {
            self.days.insert(day.number);
        }
        Ok(self)
    }

    /// Appends the notes, a frame for each silent member, and the end marker.
    fn finish(mut self, notes: &Notes, now_s: u64) -> io::Result<Self> {
        if self.frames > 0 || notes.has_gaps() {
            self = self.add(NOTES_DAY, &serde_json::to_vec(notes)?)?;
        }
        for id in self.silent.clone() {
            self.write_frame([now_s, id.0].map(u64::to_le_bytes).as_flattened())?;
        }
        if self.frames > 0 {
            self.write_frame(&[])?;
        }
        Ok(self)
    }

    fn write_frame(&mut self, payload: &[u8]) -> io::Result<()> {
        let magic: &[u8] = if self.frames == 0 { MAGIC } else { &[] };
        let frame = [magic, &journal::encode_frame(self.frames, payload)?[..]].concat();
        self.file.write_all(&frame)?;
        self.bytes += frame.len() as u64;
        self.frames += 1;
        Ok(())
    }
}

/// Collects the most complete summary of each node and day, in a temporary file in `data`. It waits
/// for the newest counts, and then for silent members, each for at most `wait_max`. `crashes` are
/// the known crashes of all nodes.
///
/// # Errors
/// Fails if the file can't be written, or if the node is stopping.
pub(crate) async fn export(
    traffic: &Arc<Traffic>,
    cluster: &ClusterHandle,
    data: &Path,
    crashes: Vec<Crash>,
    wait_max: Duration,
) -> anyhow::Result<Export> {
    let mut notes = Notes {
        taken_s: Timestamp::now().as_secs(),
        crashes,
        incomplete: BTreeMap::new(),
    };
    let sharing = Sharing::new(traffic, cluster);
    let data = data.to_owned();
    let file = traffic
        .run_blocking(move |_| tempfile::tempfile_in(data))
        .await??;
    let mut export = Export::new(file);
    tokio::time::sleep(BATCH_DELAY.min(wait_max)).await;

    let me = cluster.identity.node_id;
    let local =
        traffic.run_blocking(move |traffic| [traffic.own_days(me), traffic.copies.days()].concat());
    let mut days_by_holder = vec![(me, local.await?)];
    notes.add_incomplete(me, traffic.run_blocking(Traffic::incomplete_days).await?);
    let members = sharing.others(me);
    let listed = join_all(members.iter().map(|id| list_days(&sharing, *id, wait_max))).await;
    for (id, listing) in members.into_iter().zip(listed) {
        match listing {
            Some(Listing { days, incomplete }) => {
                days_by_holder.push((id, days));
                notes.add_incomplete(id, incomplete);
            }
            None => {
                export.silent.insert(id);
            }
        }
    }

    for replicas in group_replicas(days_by_holder) {
        export = add_best_replica(&sharing, export, &mut notes, replicas).await?;
    }

    let finishing =
        traffic.run_blocking(move |_| export.finish(&notes, Timestamp::now().as_secs()));
    Ok(finishing.await??)
}

/// A daily summary, and a member that stores it.
struct Replica {
    day: Day,
    holder: NodeId,
}

/// Turns the list of each holder into the replicas of each node and day, the oldest day first.
fn group_replicas(days_by_holder: Vec<(NodeId, Vec<Day>)>) -> Vec<Vec<Replica>> {
    let mut groups = BTreeMap::<(u64, NodeId), Vec<Replica>>::new();
    for (holder, days) in days_by_holder {
        for day in days {
            let replicas = groups.entry((day.number, day.node)).or_default();
            replicas.push(Replica { day, holder });
        }
    }
    groups.into_values().collect()
}

/// Adds the most complete replica that can be fetched. A holder that fails counts as silent. The
/// day is noted as incomplete if a replica with more requests can't be fetched.
async fn add_best_replica(
    sharing: &Sharing<'_>,
    mut export: Export,
    notes: &mut Notes,
    mut replicas: Vec<Replica>,
) -> anyhow::Result<Export> {
    // The sort is stable, so this node's copy is preferred to equal ones.
    replicas.sort_by_key(|replica| Reverse(replica.day.requests));
    let Some(best) = replicas.first().map(|replica| replica.day) else {
        return Ok(export);
    };
    for Replica { day, holder } in replicas {
        if export.silent.contains(&holder) {
            continue;
        }
        match fetch(sharing, holder, day).await {
            Ok(Some(summary)) => {
                if day.requests < best.requests {
                    notes.add_incomplete(best.node, [best.number]);
                }
                let adding = sharing
                    .traffic
                    .run_blocking(move |_| export.add(day, &summary));
                return Ok(adding.await??);
            }
            Ok(None) => {}
            Err(error) if holder == sharing.cluster.identity.node_id => return Err(error),
            Err(_) => {
                export.silent.insert(holder);
            }
        }
    }
    notes.add_incomplete(best.node, [best.number]);
    Ok(export)
}

/// The days that a member stores.
struct Listing {
    days: Vec<Day>,
    /// The numbers of its own days whose bills lack requests.
    incomplete: BTreeSet<u64>,
}

/// Returns the days that a member stores, or `None` if it does not answer in time.
async fn list_days(sharing: &Sharing<'_>, member: NodeId, wait_max: Duration) -> Option<Listing> {
    let timeout = HAND_OVER_TIMEOUT.min(wait_max);
    let asking = futures::future::join(
        sharing.ask(member, ListDays),
        sharing.ask(member, ListIncompleteDays),
    );
    // Boxed, because the future is large.
    let answers = tokio::time::timeout(timeout, Box::pin(asking)).await;
    let (days, incomplete) = answers.ok()?;
    Some(Listing {
        days: days.ok()?,
        // Version 0.4.0 does not know this query.
        incomplete: incomplete.unwrap_or_default(),
    })
}

/// Returns the encoded summary of a day from `holder`, or `None` if it no longer has that day.
async fn fetch(sharing: &Sharing<'_>, holder: NodeId, day: Day) -> anyhow::Result<Option<Vec<u8>>> {
    if holder == sharing.cluster.identity.node_id {
        return sharing.load(day).await;
    }
    let text = sharing.ask(holder, FetchDay(day)).await?;
    Ok(text.map(|text| STANDARD.decode(text)).transpose()?)
}

/// The traffic statistics of a backup.
pub(crate) struct Days(Vec<Frame>);

#[derive(Debug, PartialEq, Eq)]
enum Frame {
    /// An encoded daily summary.
    Day(Day, Vec<u8>),
    Notes(Notes),
    /// A member that did not answer at this Unix time. These frames follow all summaries.
    Silent {
        id: NodeId,
        time_s: u64,
    },
}

impl Days {
    /// Reads and verifies the summaries of a backup. Also returns the rest of the backup.
    ///
    /// # Errors
    /// Fails if a frame is damaged or can't be read.
    pub(crate) fn read(input: Box<dyn Read>) -> anyhow::Result<(Self, Box<dyn Read>)> {
        let mut frames = Vec::new();
        let rest = read_frames(input, |frame| frames.push(frame))?;
        Ok((Self(frames), rest))
    }

    /// Like [`Self::read`], but keeps only one summary in memory at a time.
    pub(crate) fn verify(input: Box<dyn Read>) -> anyhow::Result<Box<dyn Read>> {
        read_frames(input, drop)
    }

    /// Returns the number of days on which any node had requests.
    pub(crate) fn count(&self) -> usize {
        let numbers = self.0.iter().filter_map(|frame| match frame {
            Frame::Day(day, _) if day.requests > 0 => Some(day.number),
            _ => None,
        });
        numbers.collect::<BTreeSet<_>>().len()
    }

    fn notes(&self) -> Option<&Notes> {
        self.0.iter().rev().find_map(|frame| match frame {
            Frame::Notes(notes) => Some(notes),
            _ => None,
        })
    }

    /// Returns the crashes of the old cluster.
    pub(crate) fn crashes(&self) -> &[Crash] {
        match self.notes() {
            Some(notes) => &notes.crashes,
            None => &[],
        }
    }

    /// Returns the Unix time of the backup. Without notes, that is the latest time that it knows.
    fn taken_s(&self, members: &BTreeMap<NodeId, ClusterMember>, changed_s: u64) -> u64 {
        if let Some(notes) = self.notes() {
            return notes.taken_s;
        }
        let ends_s = self.0.iter().filter_map(|frame| match frame {
            Frame::Day(_, summary) => Some(Summary::decode(summary, Parts::default()).ok()?.to_s),
            _ => None,
        });
        let joins_s = members.values().map(|node| node.joined_at_ms / 1_000);
        ends_s.chain(joins_s).fold(changed_s, u64::max)
    }

    /// Stores the summaries in the data directory `data`, as copies from former members. The nodes
    /// of a restored cluster have new ids, so no request counts twice. `members` lists the
    /// old cluster, which was last changed at the Unix time `changed_s`. Gaps mark the missing
    /// counts of a member that did not answer, and the time since the backup.
    ///
    /// # Errors
    /// The error of the operating system.
    pub(crate) fn restore(
        &self,
        data: &Path,
        members: &BTreeMap<NodeId, ClusterMember>,
        changed_s: u64,
    ) -> io::Result<()> {
        let copies = open_copies(data);
        for frame in &self.0 {
            match frame {
                Frame::Day(day, summary) => copies.store(*day, summary)?,
                Frame::Notes(_) => {}
                Frame::Silent { id, time_s } => {
                    if let Some(node) = members.get(id) {
                        record_gap(&copies, *id, node, 0..*time_s)?;
                    }
                }
            }
        }

        let now_s = Timestamp::now().as_secs();
        for (id, numbers) in self.notes().into_iter().flat_map(|notes| &notes.incomplete) {
            for number in numbers {
                copies.mark_incomplete(*id, *number, now_s)?;
            }
        }
        restores::record(&copies, self.taken_s(members, changed_s)..now_s)
    }
}

fn open_copies(data: &Path) -> Copies {
    // The node applies its `traffic_disk` when it starts.
    Copies::open(data.join(FOLDER).join(COPIES_FOLDER), u64::MAX)
}

/// Passes each frame to `each`, and returns the rest of the backup.
fn read_frames(
    mut input: Box<dyn Read>,
    mut each: impl FnMut(Frame),
) -> anyhow::Result<Box<dyn Read>> {
    let mut magic = Vec::new();
    (&mut input)
        .take(MAGIC.len() as u64)
        .read_to_end(&mut magic)?;
    if magic != MAGIC {
        // The backup has no statistics. Put back the bytes that were read.
        return Ok(Box::new(Cursor::new(magic).chain(input)));
    }

    let mut number = 0_u64;
    loop {
        let frame = read_frame(&mut input, number);
        match frame.with_context(|| format!("frame {number} of the traffic statistics"))? {
            Some(frame) => each(frame),
            None => return Ok(input),
        }
        number += 1;
    }
}

/// Returns the next frame, or `None` at the end.
fn read_frame(input: &mut impl Read, number: u64) -> anyhow::Result<Option<Frame>> {
    let frame = journal::read_frame(input, number, usize::MAX)?;
    let mut payload = frame.as_slice();
    if payload.is_empty() {
        return Ok(None);
    }

    let day_or_time = read_u64(&mut payload)?;
    let node = NodeId(read_u64(&mut payload)?);
    if payload.is_empty() {
        return Ok(Some(Frame::Silent {
            id: node,
            time_s: day_or_time,
        }));
    }

    let day = Day {
        number: day_or_time,
        node,
        requests: read_u64(&mut payload)?,
    };
    if day == NOTES_DAY {
        return Ok(Some(Frame::Notes(serde_json::from_slice(payload)?)));
    }
    Ok(Some(Frame::Day(day, payload.to_vec())))
}

fn read_u64(input: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    input.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

/// Stores the days that a stopped member has as copies in the data directory `data`. Its own days
/// keep its old id, under which other nodes have copies of them. The other `members` get a gap,
/// unless they have shut down gracefully: the copies lack their newest requests.
///
/// # Errors
/// Fails if some statistics can't be restored. Then all members get a gap.
pub(crate) fn restore_from_member(
    member_data: &DataDir,
    data: &Path,
    members: &BTreeMap<NodeId, ClusterMember>,
) -> anyhow::Result<()> {
    let identity = NodeIdentity::load(member_data).ok().flatten();
    let own_id = identity.map(|identity| identity.node_id);
    restore_folder(&member_data.path().join(FOLDER), own_id, data, members)
}

/// Restores the statistics that the member `own_id` has in the folder `from`.
fn restore_folder(
    from: &Path,
    own_id: Option<NodeId>,
    data: &Path,
    members: &BTreeMap<NodeId, ClusterMember>,
) -> anyhow::Result<()> {
    // Adding up the days writes files, and the source must not change.
    let scratch = tempfile::tempdir_in(data)?;
    let copied = copy_folder(from, scratch.path());
    let converted = own_id
        .context("the id of the member can't be read")
        .and_then(|id| {
            let name = members.get(&id).map_or("", |node| node.name.as_str());
            copy_own_days(scratch.path(), id, name)
        });
    copy_folder(
        &scratch.path().join(COPIES_FOLDER),
        &data.join(FOLDER).join(COPIES_FOLDER),
    )?;

    let has_failed = copied.is_err() || converted.is_err();
    let copies = open_copies(data);
    for (id, node) in members {
        if has_failed || (Some(*id) != own_id && node.presence != Presence::Stopped) {
            record_gap(&copies, *id, node, 0..Timestamp::now().as_secs())?;
        }
    }
    copied?;
    converted
}

/// Copies a directory recursively and durably. Does nothing if `from` does not exist.
fn copy_folder(from: &Path, to: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(from) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };

    fs::create_dir_all(to)?;
    for entry in entries {
        let entry = entry?;
        let kind = entry.file_type()?;
        let target = to.join(entry.file_name());
        if kind.is_dir() {
            copy_folder(&entry.path(), &target)?;
        } else if kind.is_file() {
            fs::copy(entry.path(), &target)?;
            File::open(&target)?.sync_all()?;
        }
    }
    File::open(to)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::io::Seek;

    use traffic::{Counts, Record};

    use super::*;
    use crate::traffic::store::DAY_S;

    #[test]
    fn summaries_are_read_back_and_damage_is_found() {
        let day = Day {
            number: 20_000,
            node: NodeId(2),
            requests: 7,
        };
        let mut export = Export::new(tempfile::tempfile().unwrap())
            .add(day, b"summary")
            .unwrap();
        export.silent.insert(NodeId(3));

        let notes = Notes {
            taken_s: 8,
            ..Notes::default()
        };
        let frames = vec![
            Frame::Day(day, b"summary".to_vec()),
            Frame::Notes(notes.clone()),
            Frame::Silent {
                id: NodeId(3),
                time_s: 9,
            },
        ];
        let mut file = export.finish(&notes, 9).unwrap().file;
        let mut bytes = Vec::new();
        file.rewind().unwrap();
        file.read_to_end(&mut bytes).unwrap();

        let read = |bytes: Vec<u8>| Days::read(Box::new(Cursor::new(bytes)));
        for (before, expected) in [(&bytes[..], frames), (&bytes[..0], Vec::new())] {
            let (days, rest) = read([before, &b"the snapshot"[..]].concat()).unwrap();
            assert_eq!(
                (days.0, io::read_to_string(rest).unwrap()),
                (expected, "the snapshot".to_owned())
            );
        }
        for at in MAGIC.len()..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(
                read(damaged).is_err() && read(bytes[..at].to_vec()).is_err(),
                "{at}"
            );
        }
    }

    /// Writes a backup that has no summaries, and reads it.
    fn back_up_only(notes: &Notes) -> Days {
        let export = Export::new(tempfile::tempfile().unwrap());
        let mut file = export.finish(notes, notes.taken_s).unwrap().file;
        file.rewind().unwrap();
        Days::read(Box::new(file)).unwrap().0
    }

    #[test]
    fn a_backup_without_summaries_keeps_its_crashes() {
        let notes = Notes {
            crashes: vec![Crash {
                node_id: NodeId(2),
                from_s: 10,
                to_s: 20,
            }],
            ..Notes::default()
        };
        assert_eq!(back_up_only(&notes).crashes(), notes.crashes);
    }

    #[test]
    fn an_incomplete_day_is_incomplete_after_a_restore() {
        let now_s = Timestamp::now().as_secs();
        let mut notes = Notes {
            taken_s: now_s,
            ..Notes::default()
        };
        notes.add_incomplete(NodeId(2), [now_s / DAY_S - 1]);
        let data = tempfile::tempdir().unwrap();
        back_up_only(&notes)
            .restore(data.path(), &BTreeMap::new(), now_s)
            .unwrap();

        let mut counts = Counts::default();
        let copies = open_copies(data.path());
        copies.read(NodeId(2), &(0..now_s), Parts::BILL, &mut |day| {
            counts.add(day);
        });
        assert!(counts.bill.is_incomplete);
    }

    #[test]
    fn a_member_that_has_shut_down_gets_no_gap() {
        let member = |presence| ClusterMember {
            joined_at_ms: Timestamp::now().as_millis(),
            presence,
            ..ClusterMember::default()
        };
        let members = BTreeMap::from([
            (NodeId(2), member(Presence::Stopped)),
            (NodeId(3), member(Presence::Draining)),
        ]);
        let old = tempfile::tempdir().unwrap();
        let new = tempfile::tempdir().unwrap();
        restore_folder(old.path(), Some(NodeId(1)), new.path(), &members).unwrap();

        let days = open_copies(new.path()).days();
        let nodes: BTreeSet<NodeId> = days.iter().map(|day| day.node).collect();
        assert_eq!(nodes, BTreeSet::from([NodeId(3)]));
    }

    #[test]
    fn the_requests_of_a_restored_member_count_only_under_its_old_id() {
        let day = Day {
            number: Timestamp::now().as_secs() / DAY_S - 1,
            node: NodeId(2),
            requests: 1,
        };
        let mut counts = Counts::default();
        counts.count(&Record::default());
        let minute = Timestamp::range_from_secs(day.number * DAY_S..day.number * DAY_S + 60);
        let old = tempfile::tempdir().unwrap();
        let summary = counts.summary(minute, Parts::ALL);
        Traffic::for_tests(old.path()).store.add_minute(&summary);

        let new = tempfile::tempdir().unwrap();
        restore_folder(old.path(), Some(day.node), new.path(), &BTreeMap::new()).unwrap();
        let restored = Traffic::for_tests(&new.path().join(FOLDER));
        assert_eq!(restored.copies.days(), [day]);
        assert_eq!(restored.own_days(NodeId(9)), []);
    }

    #[test]
    fn the_gap_of_a_restore_begins_with_the_backup_or_else_with_its_last_change() {
        let now_s = Timestamp::now().as_secs();
        let notes = Frame::Notes(Notes {
            taken_s: now_s - 100,
            ..Notes::default()
        });
        for (frames, expected_s) in [(vec![notes], now_s - 100), (Vec::new(), now_s - 500)] {
            let data = tempfile::tempdir().unwrap();
            Days(frames)
                .restore(data.path(), &BTreeMap::new(), now_s - 500)
                .unwrap();
            let gaps = restores::read(&open_copies(data.path()), &(0..2 * now_s));
            assert_eq!(gaps[0].from_s, expected_s);
        }
    }
}
