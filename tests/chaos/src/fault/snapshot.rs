//! A new node needs a snapshot, over slow links.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use phalanx_tests::{
    Admin,
    links::{NetworkQuality, Protocol},
    until,
};
use serde_json::Value;

use super::{Fault, Requirement, membership};
use crate::metrics::Metric::{Elections, Failed, Lost, Settled};

/// The number of log entries after which a node takes a snapshot and removes the older log. The
/// snapshot also has the outcome of each entry, which makes it larger than 1 MB.
const ENTRIES: usize = 10_500;
const CLIENTS: usize = 32;
/// The delay of each segment to and from the new node.
const SLOW: NetworkQuality = NetworkQuality {
    loss_percent: 0,
    delay_ms: 200..300,
};

pub(super) const FAULTS: &[Fault] = &[Fault {
    name: "a snapshot for a new node, over a slow way",
    requires: &[Requirement::Relays],
    limits: &[
        (Failed, 0.0),
        (Lost, 0.0),
        (Elections, 0.0),
        (Settled, 60.0),
    ],
    inject: |experiment| {
        let leader = experiment.nodes.leader();
        fill_log(experiment.nodes.admin(leader));
        let index = membership::add(experiment);
        for other in 0..index {
            for (from, to) in [(other, index), (index, other)] {
                experiment
                    .links()
                    .set_link_quality(Protocol::Tcp, from, to, &SLOW);
            }
        }

        let since = Instant::now();
        let id = membership::join(experiment, index, leader);
        membership::wait_until_settled(experiment, &[leader], id, since);
        let [sent, received] = [leader, index].map(|index| snapshots(experiment.nodes.data(index)));
        assert!(
            received.intersection(&sent).count() > 0,
            "the new node received no snapshot of the leader: it has {received:?}, the leader \
             {sent:?}"
        );
        experiment.nodes.heal();
        experiment.measure_convergence(Instant::now());
    },
}];

/// Returns the names of the snapshots in a data directory. They identify the content.
fn snapshots(data: &Path) -> BTreeSet<OsString> {
    let files = fs::read_dir(data.join("snapshots"))
        .into_iter()
        .flatten()
        .flatten();
    files.map(|file| file.file_name()).collect()
}

/// Adds [`ENTRIES`] entries to the log that do not change the config: each deletes a token that
/// does not exist.
fn fill_log(admin: &Admin) {
    thread::scope(|scope| {
        for client in 0..CLIENTS {
            let admin = admin.within(Duration::from_secs(10));
            scope.spawn(move || {
                for number in 0..ENTRIES / CLIENTS {
                    let target = format!("/v1/cluster/tokens/none-{client}-{number}");
                    until("an entry is committed", || {
                        let answer = admin.ask("DELETE", &target, &Value::Null).ok()?;
                        matches!(answer.status, 200..300 | 404).then_some(())
                    });
                }
            });
        }
    });
}
