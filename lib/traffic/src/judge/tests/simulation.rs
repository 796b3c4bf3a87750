//! Simulated guards and canaries. `JUDGE_RUNS=10000` sets the number of runs, and `--no-capture` shows the
//! results.

use super::*;

/// The time of the change, and the length of the guard or step.
const CHANGE_S: u64 = 300;
const GUARD_S: u64 = 300;

/// A route whose rate drifts by 20 %, and half of whose requests fail for 2 s about every 10 minutes.
struct Model {
    random: Random,
    requests_per_s: f64,
    errors: f64,
    client_errors: f64,
    /// The phase of the drift, whose cycle takes 10 minutes.
    phase: f64,
    bursts_s: Vec<u64>,
}

impl Model {
    /// The rate is between `rate_min` and 1,000 requests a second (log-uniform).
    fn new(seed: u64, rate_min: f64) -> Self {
        let mut random = Random(seed);
        Self {
            requests_per_s: rate_min * (1_000.0 / rate_min).powf(random.share()),
            errors: 0.02 * random.share(),
            client_errors: 0.1 * random.share(),
            phase: random.share(),
            bursts_s: (0..CHANGE_S + GUARD_S).filter(|_| random.share() < 1.0 / 600.0).collect(),
            random,
        }
    }

    /// Returns a slice with a `part` of the traffic. `harm` is an additional share of errors, and `flood`
    /// is the number of additional refused requests for each usual request.
    fn slice(&mut self, from_s: u64, part: f64, harm: f64, flood: f64) -> Slice {
        let drift = 0.2 * ((from_s as f64 / 600.0 + self.phase) * std::f64::consts::TAU).sin();
        let mean = 3.0 * part * self.requests_per_s * (1.0 + drift);
        let is_burst =
            |at_s: &u64| self.bursts_s.iter().any(|start_s| (*start_s..start_s + 2).contains(at_s));
        let working = mean * (1.0 - (from_s..from_s + SLICE_S).filter(is_burst).count() as f64 / 6.0);
        let good = working * (1.0 - self.errors - harm - self.client_errors);
        let refused = working * self.client_errors;
        let [fast, slow, errors, client_errors] =
            [0.99 * good, 0.01 * good, mean - good - refused, refused + flood * mean]
                .map(|mean| u32::try_from(self.random.events(mean)).unwrap());
        let requests = fast + slow + errors + client_errors;
        Slice { requests, errors, client_errors, timed: requests, slow }
    }
}

/// True if a change is reverted within `seconds`. In one guard of ten, a flood triples the traffic.
fn is_reverted(mut model: Model, harm: f64, seconds: u64) -> bool {
    let (mut before, mut after) = (Series::default(), Series::default());
    (0..CHANGE_S).step_by(3).for_each(|from_s| before.add(from_s, model.slice(from_s, 1.0, 0.0, 0.0)));
    let baseline = Baseline::new(&before, CHANGE_S, &[]);
    let flood_after_s = model.random.share() * 10.0 * GUARD_S as f64;
    // The slice of the change itself is not judged.
    let first_s = CHANGE_S + SLICE_S;
    (first_s..CHANGE_S + seconds).step_by(3).any(|from_s| {
        let flood = if (from_s - CHANGE_S) as f64 >= flood_after_s { 2.0 } else { 0.0 };
        after.add(from_s, model.slice(from_s, 1.0, harm, flood));
        judge_change(&baseline, &after, first_s, from_s + SLICE_S).is_some()
    })
}

/// True if a canary with a `part` of the traffic fails in a step. Both sides have the additional share of
/// errors `outage` for a minute.
fn has_failed(mut model: Model, part: f64, harm: f64, outage: f64) -> bool {
    let (mut stable, mut canary) = (Series::default(), Series::default());
    let has_failed_early = (0..GUARD_S).step_by(3).any(|from_s| {
        let shared = if (60..120).contains(&from_s) { outage } else { 0.0 };
        stable.add(from_s, model.slice(from_s, 1.0 - part, shared, 0.0));
        canary.add(from_s, model.slice(from_s, part, shared + harm, 0.0));
        judge_canary(&stable, &canary, 0, from_s + SLICE_S).is_some()
    });
    has_failed_early || judge_canary_totals(stable.sum(&(0..GUARD_S)), canary.sum(&(0..GUARD_S))).is_some()
}

/// Returns and prints the percentage of seeds for which `run` is true.
fn percentage(name: &str, run: impl Fn(u64) -> bool) -> f64 {
    let runs = std::env::var("JUDGE_RUNS").map_or(500, |runs| runs.parse::<u64>().unwrap());
    let percent = 100.0 * (0..runs).filter(|seed| run(*seed)).count() as f64 / runs as f64;
    println!("{name}: {percent:.2} % of {runs}");
    percent
}

#[test]
fn at_most_2_percent_of_harmless_changes_are_reverted() {
    let run = |seed| is_reverted(Model::new(seed, 1.0), 0.0, GUARD_S);
    assert!(percentage("harmless changes reverted", run) <= 2.0);
}

#[test]
fn at_least_95_percent_of_changes_with_5_points_of_errors_are_reverted_within_90_seconds() {
    let run = |seed| is_reverted(Model::new(seed, 20.0), 0.05, 90);
    assert!(percentage("harmful changes reverted", run) >= 95.0);
}

#[test]
fn a_shared_outage_fails_no_canary() {
    let run = |seed| has_failed(Model::new(seed, 1.0), if seed & 1 == 0 { 0.05 } else { 0.5 }, 0.0, 0.6);
    assert!(percentage("harmless canaries failed", run) < 0.1);
}

#[test]
fn at_least_95_percent_of_canaries_with_5_points_of_errors_fail_at_a_quarter_of_the_traffic() {
    let run = |seed| has_failed(Model::new(seed, 20.0), 0.25, 0.05, 0.0);
    assert!(percentage("harmful canaries failed", run) >= 95.0);
}
