//! The oracle for "bad changes are undone, good ones stay, and the diagnosis is true".
//!
//! It generates clients that retry, give up, grow, pause and scan. It adds restarts, a busy
//! machine, outages and dead upstreams, and then a change. The generator knows which route gets
//! each request, and whom the change harms. The requests take the real path from counting to the
//! decision of the leader or of `doctor`, in simulated time.
//!
//! `ORACLE_RUNS` sets the number of runs, and `ORACLE_FIRST_SEED` their first seed. `--no-capture`
//! shows the rates, and the first wrong runs. `ORACLE_SEED` repeats one run of a test, and prints
//! its scenario and each round.
//!
//! The changes edit policies and targets, and add, move and delete routes. A test fails only if
//! chance can't explain its rate (p < 0.001).

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod bars;
mod cluster;
mod doctor;
mod guard;
mod outcome;
mod random;
mod revision;
mod scenario;
mod world;

use std::ops::Range;

use self::{
    bars::{Bar, Run},
    outcome::{Class, Ending, OVERTIME_S, TRACED_SEED, classify, is_traced, read_number},
    random::Random,
    scenario::{Edit, Scenario, Watch},
    world::World,
};

/// The classes of the changes that harm 20 % of the clients or more.
const BAD: &[Class] = &[Class::Bad, Class::BadEitherWay, Class::BadWithoutWayBack];
const HARMLESS: &[Class] = &[Class::Good, Class::GoodInTrouble];

const BAD_STAYS: Bar = Bar {
    name: "bad changes with a way back that are not reverted",
    classes: &[Class::Bad],
    wrong: &[Ending::Kept, Ending::Undecided, Ending::Passed],
    percent_max: 2.0,
};
const BAD_PASSES: Bar = Bar {
    name: "bad changes that pass",
    classes: BAD,
    wrong: &[Ending::Passed],
    // The aim is 0. But with that bar, one unlucky seed would fail the weekly run.
    percent_max: 0.005,
};
const BAD_PASSES_FIRST_PHASE: Bar = Bar {
    name: "bad changes that reach all nodes",
    // One node has a third of the requests, and the last phase judges the change again.
    percent_max: 25.0,
    ..BAD_PASSES
};
const REVERT_STRANDS: Bar = Bar {
    name: "bad changes without a way back that are reverted",
    classes: &[Class::BadWithoutWayBack],
    wrong: &[Ending::Reverted],
    percent_max: 25.0,
};
const HARMLESS_IS_BLAMED: Bar = Bar {
    name: "harmless changes that are blamed",
    classes: HARMLESS,
    wrong: &[
        Ending::Reverted,
        Ending::Kept,
        Ending::Blamed,
        Ending::BlamedLate,
    ],
    percent_max: 0.5,
};
const HARMLESS_MOVE_IS_BLAMED: Bar = Bar {
    // A guard can't tell scanners of unknown hosts from the returning clients of a deleted route.
    percent_max: 1.5,
    ..HARMLESS_IS_BLAMED
};
const GOOD_DOES_NOT_PASS: Bar = Bar {
    name: "harmless changes without other trouble that don't pass",
    classes: &[Class::Good],
    wrong: &[Ending::Reverted, Ending::Kept, Ending::Undecided],
    percent_max: 5.0,
};
const BAD_IS_NOT_NAMED: Bar = Bar {
    name: "bad changes that doctor does not name within a minute",
    classes: BAD,
    wrong: &[Ending::BlamedLate, Ending::NotBlamed],
    percent_max: 2.0,
};

/// Runs of one kind, and their bars.
struct Suite {
    watch: Watch,
    edits: &'static [&'static [Edit]],
    bars: &'static [Bar],
}

const GUARDS: Suite = Suite {
    watch: Watch::Guard,
    edits: &[Edit::IN_PLACE],
    bars: &[
        BAD_STAYS,
        BAD_PASSES,
        REVERT_STRANDS,
        HARMLESS_IS_BLAMED,
        GOOD_DOES_NOT_PASS,
    ],
};
/// A harmless change need not pass: a route that takes or loses no requests is not tested.
const GUARDS_OF_ROUTES: Suite = Suite {
    watch: Watch::Guard,
    edits: &[Edit::OF_ROUTES],
    bars: &[
        BAD_STAYS,
        BAD_PASSES,
        REVERT_STRANDS,
        HARMLESS_MOVE_IS_BLAMED,
    ],
};
const FIRST_PHASES: Suite = Suite {
    watch: Watch::FirstPhase,
    edits: &[Edit::IN_PLACE, Edit::OF_ROUTES],
    bars: &[
        BAD_PASSES_FIRST_PHASE,
        HARMLESS_IS_BLAMED,
        GOOD_DOES_NOT_PASS,
    ],
};
const DIAGNOSES: Suite = Suite {
    watch: Watch::Doctor,
    edits: &[Edit::IN_PLACE, Edit::OF_ROUTES],
    bars: &[BAD_IS_NOT_NAMED, HARMLESS_IS_BLAMED],
};

impl Suite {
    fn run(&self, seed: u64) -> Run {
        let mut random = Random(base::random::mix_bits(seed));
        let scenario = Scenario::generate(&mut random, self.watch, &self.edits.concat());
        let world = World::play(&scenario, random, scenario.end_s() + OVERTIME_S);
        let class = classify(&scenario, &world.truth);
        let harmed = world.truth.harmed_share();
        let summary = format!("{class:?} ({harmed:.2}): {}", scenario.summarize());
        if is_traced() {
            println!("{summary}\n{scenario:.2?}");
        }

        let outcome = match self.watch {
            Watch::Guard | Watch::FirstPhase => guard::run_guard(&scenario, &world.requests),
            Watch::Doctor => doctor::run_doctor(&scenario, &world.requests),
        };
        Run {
            seed,
            edit: scenario.edit,
            class,
            summary,
            outcome,
        }
    }

    fn check(&self, seeds: Range<u64>) {
        let runs: Vec<Run> = seeds.map(|seed| self.run(seed)).collect();
        let mut missed = Vec::new();
        for bar in self.bars {
            if !bar.check(&runs) {
                missed.push(bar.name);
            }
        }
        assert!(missed.is_empty(), "{:?}: too many {missed:?}", self.watch);
    }
}

/// Returns the seeds of a test that gets `ORACLE_RUNS / divisor` runs.
fn seeds(divisor: u64) -> Range<u64> {
    if let Some(seed) = *TRACED_SEED {
        return seed..seed + 1;
    }
    let first = read_number("ORACLE_FIRST_SEED").unwrap_or(0);
    let runs = read_number("ORACLE_RUNS").unwrap_or(600);
    first..first + runs.div_ceil(divisor)
}

#[test]
fn a_few_runs_of_each_kind_meet_the_bars() {
    for suite in [GUARDS, GUARDS_OF_ROUTES, FIRST_PHASES, DIAGNOSES] {
        suite.check(0..10);
    }
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn bad_changes_are_undone_and_good_ones_stay() {
    GUARDS.check(seeds(1));
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn guards_follow_the_requests_that_move() {
    GUARDS_OF_ROUTES.check(seeds(4));
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn the_first_node_stops_most_bad_changes_and_no_good_ones() {
    FIRST_PHASES.check(seeds(8));
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn doctor_blames_the_bad_changes_and_no_others() {
    DIAGNOSES.check(seeds(4));
}
