//! The pipelines of many teams run at once while the leader is killed.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
};

use phalanx_tests::{Admin, Cluster, gwctl::Gwctl, until, until_true};
use serde_json::{Value, json};

use super::{HOST, apply, document, fixed_route, log_in};

const TEAMS: usize = 10;
const ROUNDS: usize = 5;

/// The state that the pipelines share with the thread that kills the leader.
#[derive(Default)]
struct Progress {
    acknowledged: AtomicUsize,
    is_leader_killed: AtomicBool,
}

/// In each round, a pipeline replaces the only route of its team.
struct Pipeline {
    team: String,
    gwctl: Gwctl,
}

impl Pipeline {
    fn route_name(&self, round: usize) -> String {
        format!("{}.r{round}", self.team)
    }

    /// Returns the revision of each round. Each one is the base of the next round, so the changes
    /// of other teams lie in between.
    fn run(&self, mut base: u64, progress: &Progress) -> Vec<u64> {
        let mut revisions = Vec::new();
        for round in 0..ROUNDS {
            if round == ROUNDS - 1 {
                until_true("the leader is killed", || {
                    progress.is_leader_killed.load(Ordering::Relaxed)
                });
            }
            base = self.deploy(round, base);
            revisions.push(base);
            progress.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        revisions
    }

    /// Applies the document of a round until the cluster has it, and returns its revision.
    fn deploy(&self, round: usize, base: u64) -> u64 {
        let name = self.route_name(round);
        let route = fixed_route(&format!("/{}", self.team), 200);
        let text = document(json!({"routes": {&name: route}}));
        let command = format!("apply -f - --prune --base {base} -o json");

        let mut may_be_applied = false;
        until(&format!("{name} is applied without a conflict"), || {
            let ran = self.gwctl.feed(&command, &text);
            match ran.code {
                0 => read_number(&ran.out, "revision"),
                // The only allowed conflict is with the pipeline's own earlier attempt.
                4 if may_be_applied => {
                    let stored = self.gwctl.run(&format!("route get {name} -o json"));
                    read_number(&stored.out, "created")
                }
                5 => None,
                6 => {
                    may_be_applied = true;
                    None
                }
                _ => panic!("{name}: {ran:?}"),
            }
        })
    }

    /// Asserts that the team had only the route of each round at that round's revision.
    fn check_history(&self, admin: &Admin, revisions: &[u64]) {
        for (round, revision) in revisions.iter().enumerate() {
            let target = format!("/v1/config?team={}&revision={revision}", self.team);
            let config = admin.must("GET", &target, &Value::Null);
            let names: Vec<_> = config["routes"]
                .as_object()
                .unwrap()
                .keys()
                .cloned()
                .collect();
            assert_eq!(names, [self.route_name(round)], "{target}");
        }
    }
}

fn read_number(output: &str, member: &str) -> Option<u64> {
    serde_json::from_str::<Value>(output).ok()?[member].as_u64()
}

#[test]
fn teams_do_not_conflict_and_lose_nothing_when_the_leader_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::form(3);
    let token = cluster.formed["admin_token"].as_str().unwrap();
    let platform = Gwctl::with_token(dir.path(), &cluster, token);
    let mut pipelines = Vec::new();
    for number in 0..TEAMS {
        let team = format!("t{number}");
        let spec = json!({"owns": [format!("{HOST}/{team}")]});
        cluster
            .admin(0)
            .must("PUT", &format!("/v1/teams/{team}"), &spec);
        let gwctl = log_in(&cluster, &platform, &team);
        pipelines.push(Pipeline { team, gwctl });
    }
    // After this change, all nodes know the tokens.
    let base = apply(
        &platform,
        json!({"routes": {"status": fixed_route("/status", 200)}}),
    );

    let leader = cluster.leader();
    let progress = &Progress::default();
    let revisions: Vec<Vec<u64>> = thread::scope(|scope| {
        let mut threads = Vec::new();
        for pipeline in &pipelines {
            threads.push(scope.spawn(move || pipeline.run(base, progress)));
        }
        until_true("the pipelines are busy", || {
            progress.acknowledged.load(Ordering::Relaxed) >= TEAMS
        });
        cluster.nodes[leader].kill();
        progress.is_leader_killed.store(true, Ordering::Relaxed);
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .collect()
    });

    for index in cluster.others(leader) {
        let admin = cluster.admin(index);
        let (revision, routes) = admin.routes();
        assert_eq!(revision, base + (TEAMS * ROUNDS) as u64);
        assert_eq!(routes.len(), TEAMS + 1, "{routes:?}");
        for (pipeline, revisions) in pipelines.iter().zip(&revisions) {
            assert!(routes.contains_key(&pipeline.route_name(ROUNDS - 1)));
            pipeline.check_history(admin, revisions);
        }
    }
}
