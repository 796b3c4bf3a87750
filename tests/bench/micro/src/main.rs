//! The benchmarks that are written in Rust: `microbench NAME [--smoke] [ARGUMENTS]`.
//!
//! `cargo xtask bench` builds and runs this program. See docs/inside/performance.md.

mod cases;
mod fixtures;
mod harness;
mod rules;

use std::process::ExitCode;

use harness::Bench;

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let Some(run) = arguments.next().as_deref().and_then(cases::find) else {
        eprintln!(
            "usage: microbench NAME [--smoke] [ARGUMENTS]\n`cargo xtask bench` lists the names."
        );
        return ExitCode::from(2);
    };
    run(&Bench::new(arguments.collect()));
    ExitCode::SUCCESS
}
