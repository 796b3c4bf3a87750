//! The benchmarks. `cargo xtask bench` lists the files in `cases` with the first line of their doc
//! comments, and prints the whole comment for `--help`.

mod balancer;
mod compiled_config;
mod conversions;
mod counters;
mod expression_cost;
mod expressions;
mod http_heads;
mod limiter;
mod limits_live;
mod limits_simulated;
mod router;
mod rule_set;
mod rule_set_worst;
mod training;
mod validation;

use crate::harness::Bench;

/// Returns the benchmark with this name, which is the name of its file.
pub(crate) fn find(name: &str) -> Option<fn(&Bench)> {
    let run: fn(&Bench) = match name {
        "balancer" => balancer::run,
        "compiled_config" => compiled_config::run,
        "conversions" => conversions::run,
        "counters" => counters::run,
        "expression_cost" => expression_cost::run,
        "expressions" => expressions::run,
        "http_heads" => http_heads::run,
        "limiter" => limiter::run,
        "limits_live" => limits_live::run,
        "limits_simulated" => limits_simulated::run,
        "router" => router::run,
        "rule_set" => rule_set::run,
        "rule_set_worst" => rule_set_worst::run,
        "training" => training::run,
        "validation" => validation::run,
        _ => return None,
    };
    Some(run)
}
