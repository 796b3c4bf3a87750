//! When this node has crashed. A crash loses the newest counts of traffic and quotas, so the
//! reports for billing ask all members for their crashes.

use std::{ops::Range, sync::Arc, time::Duration};

use base::clock::Timestamp;
use journal::DataDir;
use model::api::Crash;
use serde::{Deserialize, Serialize};

use super::Node;
use crate::{
    cluster::{member::Member, questions::Question},
    os::{data_dir::SOCKET_FILE, stored_file::StoredFile},
    traffic::MINUTE_S,
};

/// The crashes of this node. The age of the file shows when the node was last running.
const FILE: StoredFile = StoredFile("crashes");
const TOUCH_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum number of stored crashes. Beyond it, the two closest crashes become one.
const CRASHES_MAX: usize = 32;

/// The crashes of a node, oldest first. Each range is in Unix seconds, from the last sign of life
/// to the next start.
pub(crate) type CrashTimes = Vec<Range<u64>>;

/// Returns the stored crashes, and that of the previous process. Call it before the admin socket is
/// opened. Blocks on file I/O.
pub(crate) fn load(data: &DataDir) -> CrashTimes {
    let mut crashes: CrashTimes = FILE.load_json(data);

    // A clean shutdown removes the socket.
    if let Ok(socket) = data.path().join(SOCKET_FILE).metadata() {
        // Version 0.3.0 writes no file, so only the start of its process is known.
        let age = FILE
            .age(data)
            .or_else(|| socket.modified().ok()?.elapsed().ok())
            .unwrap_or_default();
        let now_s = Timestamp::now().as_secs();
        add(&mut crashes, now_s.saturating_sub(age.as_secs() + 1)..now_s);
    }
    crashes
}

/// Adds a crash. No crash is ever forgotten: only its time gets less exact.
fn add(crashes: &mut CrashTimes, crash: Range<u64>) {
    crashes.push(crash);
    // The clock may have been set back.
    crashes.sort_by_key(|crash| crash.start);

    let gap_s = |index: &usize| {
        crashes[*index]
            .start
            .saturating_sub(crashes[*index - 1].end)
    };
    if crashes.len() > CRASHES_MAX
        && let Some(index) = (1..crashes.len()).min_by_key(gap_s)
    {
        let later = crashes.remove(index);
        let earlier = &mut crashes[index - 1];
        earlier.end = earlier.end.max(later.end);
    }
}

/// Stores the crashes, and then keeps recording that the node is running.
pub(crate) async fn keep_stored(node: Arc<Node>) {
    let mut written = None;
    loop {
        let crashes = Some(node.crashes.clone());
        if FILE.update_json(&node.data, crashes, &mut written).await {
            FILE.touch(&node.data).await;
        }
        tokio::time::sleep(TOUCH_INTERVAL).await;
    }
}

/// Asks a member when it has crashed.
#[derive(Serialize, Deserialize)]
pub(super) struct GetCrashes;

impl Question for GetCrashes {
    const NAME: &'static str = "crashes";
    type Answer = CrashTimes;
}

pub(super) async fn respond(node: Arc<Node>, _: GetCrashes) -> Result<CrashTimes, String> {
    Ok(node.crashes.clone())
}

/// Returns the crashes of all members that may have lost counts of this range of Unix seconds.
/// Members that don't answer are left out, and so are members of version 0.3.0.
pub(crate) async fn find(member: &Member, times_s: Range<u64>) -> Vec<Crash> {
    let answers = member.ask(&GetCrashes).await.answers;
    let mut found = Vec::new();
    for (node_id, crashes) in answers {
        let relevant = crashes.iter().filter(|crash| affects(crash, &times_s));
        found.extend(relevant.map(|crash| Crash {
            node_id,
            from_s: crash.start,
            to_s: crash.end,
        }));
    }
    found
}

/// True if a crash may have lost counts of this time. It loses at most the minute before it.
fn affects(crash: &Range<u64>, times_s: &Range<u64>) -> bool {
    crash.start.saturating_sub(MINUTE_S) < times_s.end && times_s.start <= crash.end
}

#[cfg(test)]
mod tests {
    use std::{fs::File, time::SystemTime};

    use super::*;

    #[test]
    fn a_crash_is_known_since_the_last_sign_of_life_and_survives_clean_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::plain(dir.path());
        let socket = dir.path().join(SOCKET_FILE);
        let set_age = |file: File, age_s: u64| {
            let time = SystemTime::now() - Duration::from_secs(age_s);
            file.set_modified(time).unwrap();
        };
        let length_s = |crash: &Range<u64>| crash.end - crash.start;
        assert!(load(&data).is_empty());

        set_age(File::create(&socket).unwrap(), 9_000);
        assert!(length_s(&load(&data)[0]) >= 9_000);

        assert!(FILE.save(&data, b"[]"));
        set_age(File::open(dir.path().join(FILE.0)).unwrap(), 500);
        let crashes = load(&data);
        assert!((500..9_000).contains(&length_s(&crashes[0])));

        assert!(FILE.save(&data, &serde_json::to_vec(&crashes).unwrap()));
        std::fs::remove_file(socket).unwrap();
        assert_eq!(load(&data), crashes);
    }

    #[test]
    fn a_crash_loop_displaces_no_earlier_crash() {
        let mut crashes = CrashTimes::new();
        add(&mut crashes, 10..20);
        for start_s in (5_000..6_000).step_by(5) {
            add(&mut crashes, start_s..start_s + 2);
        }
        assert_eq!(crashes.len(), CRASHES_MAX);
        assert_eq!(crashes[0], 10..20);
        for start_s in (5_000..6_000).step_by(5) {
            assert!(crashes.iter().any(|crash| crash.contains(&start_s)));
        }
    }

    #[test]
    fn a_crash_affects_its_own_time_and_the_minute_before() {
        for (times_s, expected) in [
            (0..940, false),
            (0..941, true),
            (1_010..1_020, true),
            (1_100..2_000, true),
            (1_101..2_000, false),
        ] {
            assert_eq!(affects(&(1_000..1_100), &times_s), expected, "{times_s:?}");
        }
    }
}
