//! The accuracy of rate limits in simulated clusters, compared with one central limiter.
//!
//! Prints a table for each cluster size. docs/inside/rate-limits.md has a summary. Arguments:
//! `[--each] [NODES …]`. `--each` prints a row for every limit.

use phalanx_tests::limits::{
    Deviation, Disruption, LIMITS, Net, Runs, Scenario, measure, measure_disruption,
};

use crate::harness::Bench;

pub(super) fn run(bench: &Bench) {
    let (seeds, limits) = bench.size((5_u64, LIMITS.to_vec()), (1, vec![LIMITS[2]]));
    let (each, sizes) = (bench.has_option("--each"), bench.numbers());
    for nodes in if sizes.is_empty() { bench.size(vec![3, 10, 50], vec![3]) } else { sizes } {
        println!("\nN = {nodes}, {seeds} runs each\n");
        println!(
            "| scenario | over mean, % | worst cold, % | worst warm, % | under mean, % | worst, % | records a second and node |"
        );
        println!("|---|---|---|---|---|---|---|");
        let mut all = Runs::default();
        for scenario in Scenario::ALL {
            let mut sum = Runs::default();
            for &(name, limit, window_ms) in &limits {
                let mut one = Runs::default();
                (1..=seeds).for_each(|seed| {
                    one.add(&measure(scenario, nodes, (limit, window_ms), &Net::default(), seed));
                });
                if each {
                    row(&format!("{}, {name}", scenario.name()), &one);
                }
                sum.merge(&one);
            }
            if !each {
                row(scenario.name(), &sum);
            }
            all.merge(&sum);
        }
        row("**all**", &all);
        for disruption in Disruption::ALL {
            let mut sums = [(); 3].map(|()| Runs::default());
            for &(_, limit, window_ms) in &limits {
                for seed in 1..=seeds {
                    let deviation = measure_disruption(disruption, nodes, (limit, window_ms), seed);
                    sums.iter_mut().zip(&deviation).for_each(|(sum, deviation)| sum.add(deviation));
                }
            }
            for (part, sum) in ["until it is noticed", "from then on", "afterwards"].iter().zip(&sums) {
                row(&format!("{}, {part}", disruption.name()), sum);
            }
        }
    }
    // All scenarios would take hours in a cluster of the maximum size.
    let nodes = bench.size(256, 13);
    let mut sum = Runs::default();
    sum.add(&measure(Scenario::Uniform, nodes, (100, 1_000), &Net::default(), 1));
    row(&format!("N = {nodes}: {}, 100/s", Scenario::Uniform.name()), &sum);
}

fn row(name: &str, sum: &Runs) {
    let worst = |figure: fn(&Deviation) -> u64| match sum.requests(figure) {
        0 => format!("{:.1}", sum.percent(figure)),
        requests => format!("{:.1}; {requests} of 10", sum.percent(figure)),
    };
    let records = sum.mean(|deviation| deviation.records);
    println!(
        "| {name} | {:.2} | {} | {} | {:.2} | {} | {} |",
        sum.mean(|deviation| deviation.over_mean),
        worst(|deviation| deviation.over_cold),
        worst(|deviation| deviation.over_warm),
        sum.mean(|deviation| deviation.under_mean),
        worst(|deviation| deviation.under_worst),
        if records == 0.0 { String::new() } else { format!("{records:.0}") },
    );
}
