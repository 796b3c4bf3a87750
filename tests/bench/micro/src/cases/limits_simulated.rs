//! The accuracy of limits in simulated clusters, compared with an exact sliding log.
//!
//! Prints the tables of docs/inside/rate-limits.md. Arguments: `[NODES …]`, each at least 3.

use limits::Rule;
use phalanx_tests::limits::{
    Condition, Scenario, Setup, concurrency, flood_concurrency, measure_accuracy, measure_peak,
    per_minute, per_second, quota,
};

use crate::harness::Bench;

/// The runs for each cell of a table.
struct Runs {
    sizes: Vec<usize>,
    seeds: u64,
    windows: u32,
}

pub(super) fn run(bench: &Bench) {
    let mut sizes = bench.numbers();
    if sizes.is_empty() {
        sizes = bench.size(vec![3, 10, 25], vec![3]);
    }
    let runs = Runs {
        sizes,
        seeds: bench.size(2, 1),
        windows: bench.size(10, 2),
    };

    let rates = [
        ("10/min", per_minute(10)),
        ("100/min", per_minute(100)),
        ("100/s", per_second(100)),
        ("1,000/s", per_second(1_000)),
    ];
    print_accuracy(&runs, bench.size(&rates[..], &rates[..1]));

    let kinds = [
        ("100/s", per_second(100)),
        ("100/min", per_minute(100)),
        ("quota of 100", quota(100)),
        ("10 at once", concurrency(10)),
    ];
    print_faults(&runs, bench.size(&kinds[..], &kinds[..1]));
    print_concurrency(&runs, &bench.size(vec![1, 10, 50], vec![1]));
}

fn print_accuracy(runs: &Runs, limits: &[(&str, Rule)]) {
    println!("\nMean error against the exact reference; worst window as a multiple of the limit");
    for &nodes in &runs.sizes {
        let names = limits.iter().map(|(name, _)| name.to_string());
        print_header(&format!("{nodes} nodes"), names.collect());

        for scenario in Scenario::OVERLOADS.into_iter().chain(Scenario::BURSTS) {
            let cells = limits
                .iter()
                .map(|(_, rule)| accuracy_cell(runs, scenario, *rule, nodes));
            print_row(scenario.name(), cells.collect());
        }
    }
}

fn accuracy_cell(runs: &Runs, scenario: Scenario, rule: Rule, nodes: usize) -> String {
    let mut error_sum = 0.0;
    let mut peak = 0.0;
    for seed in 1..=runs.seeds {
        let accuracy = measure_accuracy(scenario, rule, runs.windows, Setup::new(nodes, seed));
        error_sum += accuracy.error;
        peak = accuracy.peak.max(peak);
    }
    format!("{:+.1} %; {peak:.2}", error_sum / runs.seeds as f64)
}

fn print_faults(runs: &Runs, limits: &[(&str, Rule)]) {
    println!("\nHighest usage as a multiple of the limit, while each node gets twice the limit");
    for &nodes in &runs.sizes {
        let names = limits.iter().map(|(name, _)| name.to_string());
        print_header(&format!("{nodes} nodes"), names.collect());

        for condition in Condition::ALL {
            let cells = limits
                .iter()
                .map(|(_, rule)| fault_cell(runs, condition, *rule, nodes));
            print_row(condition.name(), cells.collect());
        }
    }
}

fn fault_cell(runs: &Runs, condition: Condition, rule: Rule, nodes: usize) -> String {
    // Flooding a concurrency limit takes most of the time.
    let seeds = if rule.is_in_flight() { 1 } else { runs.seeds };
    let peaks = (1..=seeds).map(|seed| measure_peak(condition, rule, nodes, seed));
    format!("{:.2}", peaks.fold(0.0, f64::max))
}

fn print_concurrency(runs: &Runs, limits: &[u32]) {
    println!("\nA flooded concurrency limit: mean use; peak at the beginning; later peak");
    print_header(
        "nodes",
        limits
            .iter()
            .map(|limit| format!("limit {limit}"))
            .collect(),
    );

    for &nodes in &runs.sizes {
        let mut cells = Vec::new();
        for &limit in limits {
            let used = flood_concurrency(Condition::Healthy, concurrency(limit), nodes, 1);
            cells.push(format!(
                "{:.2}; {:.2}; {:.2}",
                used.mean, used.peak, used.later_peak
            ));
        }
        print_row(&nodes.to_string(), cells);
    }
}

fn print_header(corner: &str, columns: Vec<String>) {
    let rule = "---|".repeat(columns.len() + 1);
    println!();
    print_row(corner, columns);
    println!("|{rule}");
}

fn print_row(name: &str, cells: Vec<String>) {
    println!("| {name} | {} |", cells.join(" | "));
}
