//! Shared code of all benchmarks: arguments, the timing loops, and the rows of the output.

use std::{
    hint::black_box,
    time::{Duration, Instant},
};

/// How long one step is measured.
const STEP_TIME: Duration = Duration::from_millis(300);
/// The minimum length of a round. Rounds are short, so that other processes don't interrupt all of
/// them.
const ROUND_TIME: Duration = Duration::from_micros(100);

/// One run of a benchmark.
pub(crate) struct Bench {
    arguments: Vec<String>,
}

impl Bench {
    /// Creates a run with the arguments that follow the name of the benchmark.
    pub(crate) fn new(arguments: Vec<String>) -> Self {
        Self { arguments }
    }

    /// True if an option such as `--each` is among the arguments.
    pub(crate) fn has_option(&self, option: &str) -> bool {
        self.arguments.iter().any(|argument| argument == option)
    }

    /// Returns the numeric arguments.
    pub(crate) fn numbers(&self) -> Vec<usize> {
        self.arguments
            .iter()
            .filter_map(|argument| argument.parse().ok())
            .collect()
    }

    /// Returns the first argument that is neither an option nor a number.
    pub(crate) fn file(&self) -> Option<&str> {
        let mut arguments = self.arguments.iter().map(String::as_str);
        arguments.find(|argument| !argument.starts_with("--") && argument.parse::<usize>().is_err())
    }

    /// Returns `full`, or `smoke` with `--smoke`. A smoke run only checks that the benchmark works.
    pub(crate) fn size<T>(&self, full: T, smoke: T) -> T {
        if self.has_option("--smoke") {
            smoke
        } else {
            full
        }
    }

    /// Measures a call of `step`, and prints its time.
    pub(crate) fn measure<T>(&self, name: &str, mut step: impl FnMut() -> T) {
        self.measure_with(name, || (), |_| step());
    }

    /// Like [`Bench::measure`], for a step that changes its input. `prepare` creates the input of
    /// each call, and is not timed. The result is the average of the fastest round.
    pub(crate) fn measure_with<I, T>(
        &self,
        name: &str,
        mut prepare: impl FnMut() -> I,
        mut step: impl FnMut(&mut I) -> T,
    ) {
        let end = Instant::now() + self.size(STEP_TIME, Duration::ZERO);
        let mut best = Duration::MAX;
        let mut calls = 1_u32;
        loop {
            let mut inputs: Vec<I> = (0..calls).map(|_| prepare()).collect();
            let start = Instant::now();
            for input in &mut inputs {
                black_box(step(black_box(input)));
            }
            let time = start.elapsed();
            best = best.min(time / calls);
            if Instant::now() >= end {
                break;
            }
            if time < ROUND_TIME {
                calls *= 2;
            }
        }
        print_time(name, best);
    }
}

/// Calls a slow `step` `calls` times, at least once. Returns the shortest time and the last result.
pub(crate) fn time_fastest<T>(calls: usize, mut step: impl FnMut() -> T) -> (Duration, T) {
    let mut time_once = || {
        let start = Instant::now();
        let result = black_box(step());
        (start.elapsed(), result)
    };
    let (mut best, mut last) = time_once();
    for _ in 1..calls {
        let (time, result) = time_once();
        best = best.min(time);
        last = result;
    }
    (best, last)
}

/// Returns the resident memory of this process in bytes.
pub(crate) fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("/proc is mounted");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))
        .expect("a line for VmRSS");
    line.trim()
        .trim_end_matches(" kB")
        .parse::<usize>()
        .expect("a number of KiB")
        * 1_024
}

/// Prints a row with a time.
pub(crate) fn print_time(name: &str, time: Duration) {
    println!("{time:>12.1?}  {name}");
}

/// Prints a row with a size.
pub(crate) fn print_bytes(name: &str, bytes: usize) {
    let (size, unit) = if bytes < 10_000_000 {
        (bytes / 1_000, "KB")
    } else {
        (bytes / 1_000_000, "MB")
    };
    println!("{size:>10}{unit}  {name}");
}
