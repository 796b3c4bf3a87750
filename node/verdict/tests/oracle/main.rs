//! The oracle for "bad changes are undone, and good ones stay".
//!
//! It generates clients that retry, give up, grow, pause and scan. It adds restarts, a busy machine,
//! outages and dead upstreams, and then a change. The generator knows whom that change harms. The
//! requests take the real path from counting to the verdict, in simulated time.
//!
//! `ORACLE_RUNS` sets the number of runs, and `ORACLE_FIRST_SEED` their first seed. `--no-capture`
//! shows the rates, and each run with a wrong verdict.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cluster;
mod random;
mod scenario;
mod world;

use std::{collections::BTreeMap, ops::Range};

use self::{
    cluster::{Ending, OVERTIME_S, run_guard},
    random::Random,
    scenario::{Answer, DeadUpstream, Edit, Scenario},
    world::{Truth, World},
};

/// A change is bad if it harms this share of the clients and of their calls.
const BAD_SHARE: f64 = 0.2;

/// What a run's change really is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    /// It is bad, and going back serves more clients.
    Bad,
    /// It is bad, but going back would serve less than half as many clients as it helps.
    BadWithoutWayBack,
    /// It is bad, and it hardly matters whether it stays.
    BadEitherWay,
    /// It harms less than [`BAD_SHARE`].
    SlightlyBad,
    /// It is harmless, and nothing else goes wrong.
    Good,
    /// It is harmless, but there is a scanner, an outage, a busy machine or a pause.
    GoodInTrouble,
    /// An accepted difference: the change is harmless, but targets begin to fail just as if it had
    /// broken them. No gateway could tell. See [`is_coincidence`].
    Coincidence,
}

/// True if targets fail soon after a change that could have broken them, or at any time after they
/// were replaced.
fn is_coincidence(scenario: &Scenario) -> bool {
    let Some(outage) = &scenario.outage else {
        return false;
    };
    let delay_s = outage.time.start - scenario.change_s;
    match (outage.answer, scenario.edit) {
        (Answer::LoginDown, _) => false,
        (_, Edit::Targets) => delay_s > -1.0,
        (answer, _) => answer != Answer::Unreachable && (-1.0..6.0).contains(&delay_s),
    }
}

fn classify(scenario: &Scenario, truth: &Truth) -> Class {
    let Some(damage) = scenario.damage else {
        let has_trouble = scenario.scanner.is_some()
            || scenario.outage.is_some()
            || !scenario.busy.is_empty()
            || scenario.population.pause.is_some();
        return match has_trouble {
            _ if is_coincidence(scenario) => Class::Coincidence,
            true => Class::GoodInTrouble,
            false => Class::Good,
        };
    };
    if truth.harmed_share() < BAD_SHARE {
        return Class::SlightlyBad;
    }

    let failed_calls = if damage.answer == Answer::Slow {
        0
    } else {
        truth.harmed_calls
    };
    let (helped, stranded) = match scenario.dead_upstream {
        None
        | Some(DeadUpstream::OfOtherRoute {
            requests_per_s: 0.0,
        }) => return Class::Bad,
        Some(DeadUpstream::OfShop) => (0.0, f64::from(truth.served_calls)),
        Some(DeadUpstream::OfOtherRoute { requests_per_s }) => {
            (f64::from(failed_calls), requests_per_s * scenario.guard_s)
        }
    };
    if helped > stranded {
        Class::Bad
    } else if stranded > 2.0 * helped + 10.0 {
        Class::BadWithoutWayBack
    } else {
        Class::BadEitherWay
    }
}

/// Runs one seed, and prints it if the verdict is wrong.
fn run(seed: u64) -> (Class, Ending) {
    let mut random = Random(base::random::mix_bits(seed));
    let scenario = Scenario::generate(&mut random);
    let world = World::play(&scenario, random, scenario.end_s() + OVERTIME_S);
    let class = classify(&scenario, &world.truth);
    let (ending, sentence) = run_guard(&scenario, &world.requests, Random(seed));

    let is_right = match class {
        Class::Bad => ending == Ending::Reverted,
        Class::BadWithoutWayBack => matches!(ending, Ending::Kept | Ending::Undecided),
        Class::BadEitherWay => ending != Ending::Passed,
        Class::Good => ending == Ending::Passed,
        Class::GoodInTrouble => matches!(ending, Ending::Passed | Ending::Undecided),
        Class::SlightlyBad | Class::Coincidence => true,
    };
    if !is_right {
        let harmed = world.truth.harmed_share();
        println!("seed {seed}: {class:?} ({harmed:.2}) is {ending:?}: {sentence}: {scenario:.1?}");
    }
    (class, ending)
}

struct Results(Vec<(Class, Ending)>);

impl Results {
    fn collect(seeds: Range<u64>) -> Self {
        let results = Self(seeds.map(run).collect());
        let mut counts = BTreeMap::<Class, [u32; 4]>::new();
        for (class, ending) in &results.0 {
            counts.entry(*class).or_default()[*ending as usize] += 1;
        }
        println!("reverted, kept, undecided and passed: {counts:?}");
        results
    }

    /// Returns and prints the percentage of the runs of some classes that have one of these endings.
    fn percent(&self, classes: &[Class], endings: &[Ending]) -> f64 {
        let runs = self.0.iter().filter(|(class, _)| classes.contains(class));
        let matching = runs.clone().filter(|(_, ending)| endings.contains(ending));
        let all = runs.count();
        let percent = 100.0 * matching.count() as f64 / all as f64;
        println!("{classes:?} are {endings:?}: {percent:.2} % of {all}");
        percent
    }
}

fn read_number(variable: &str) -> Option<u64> {
    Some(std::env::var(variable).ok()?.parse().unwrap())
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn bad_changes_are_undone_and_good_ones_stay() {
    use Class::{Bad, BadEitherWay, BadWithoutWayBack, Good, GoodInTrouble};
    use Ending::{Kept, Passed, Reverted};

    let first = read_number("ORACLE_FIRST_SEED").unwrap_or(0);
    let results = Results::collect(first..first + read_number("ORACLE_RUNS").unwrap_or(2_000));

    let undone = results.percent(&[Bad], &[Reverted]);
    let missed = results.percent(&[Bad, BadEitherWay, BadWithoutWayBack], &[Passed]);
    let stranded = results.percent(&[BadWithoutWayBack], &[Reverted]);
    let blamed = results.percent(&[Good, GoodInTrouble], &[Reverted, Kept]);
    let passed = results.percent(&[Good], &[Passed]);
    assert!(undone >= 98.0 && missed == 0.0 && stranded <= 25.0);
    assert!(blamed <= 0.5 && passed >= 95.0);
}
