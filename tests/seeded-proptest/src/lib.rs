//! proptest with a fixed seed. The workspace imports this crate under the name `proptest`.
//!
//! `PHALANX_SEED` selects another seed: a number, or `random`. proptest has a variable for the seed
//! too, but it never prints a seed that it has drawn itself.

use std::hash::{BuildHasher, RandomState};

#[doc(hidden)]
pub use ::proptest as unseeded;
use ::proptest::test_runner::{Config, RngSeed};
pub use ::proptest::{
    array, collection, option, prop_assert, prop_assert_eq, sample, strategy, test_runner,
};

/// The prelude of proptest, with the seeded macro.
pub mod prelude {
    pub use ::proptest::prelude::*;

    pub use crate::proptest;
}

const VARIABLE: &str = "PHALANX_SEED";
const DEFAULT_SEED: u64 = 0;

/// Defines property tests like the original macro, and seeds them.
#[macro_export]
macro_rules! proptest {
    (#![proptest_config($config:expr)] $($tests:tt)*) => {
        $crate::unseeded::proptest! {
            #![proptest_config($crate::with_seed($config))]
            $($tests)*
        }
    };
    ($($tests:tt)*) => {
        $crate::proptest! {
            #![proptest_config($crate::test_runner::Config::default())]
            $($tests)*
        }
    };
}

/// Returns the seed that `PHALANX_SEED` selects for the current test, and prints how to repeat the
/// test with it. Returns `None` without the variable.
///
/// # Panics
/// If the variable is neither a number nor `random`.
pub fn selected_seed() -> Option<u64> {
    let seed = match std::env::var(VARIABLE).ok()?.as_str() {
        "" => return None,
        "random" => RandomState::new().hash_one(0_u8),
        text => text
            .parse()
            .unwrap_or_else(|_| panic!("{VARIABLE} must be a number or `random`, but is {text:?}")),
    };
    print_how_to_repeat(seed);
    Some(seed)
}

/// Sets the seed of a property. A failure writes no file into the checkout.
pub fn with_seed(config: Config) -> Config {
    let seed = selected_seed().unwrap_or_else(|| {
        print_how_to_repeat(DEFAULT_SEED);
        DEFAULT_SEED
    });
    Config {
        rng_seed: RngSeed::Fixed(seed),
        failure_persistence: None,
        ..config
    }
}

/// The test harness shows this output only if the test fails.
fn print_how_to_repeat(seed: u64) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or_default();
    let cases = match std::env::var("PROPTEST_CASES") {
        Ok(count) => format!(" PROPTEST_CASES={count}"),
        Err(_) => String::new(),
    };
    println!("To repeat: {VARIABLE}={seed}{cases} cargo test {test} -- --include-ignored");
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::{VARIABLE, prelude::*};

    proptest! {
        #[test]
        #[should_panic(expected = "minimal failing input")]
        fn a_false_property_fails(input in any::<u64>().no_shrink()) {
            println!("input: {input}");
            prop_assert_eq!(input, 0);
        }
    }

    /// Runs the false property in a new process, and returns its output.
    fn run_property(seed: &str) -> String {
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["a_false_property_fails", "--show-output"])
            .env(VARIABLE, seed)
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    fn word_after(output: &str, label: &str) -> String {
        let (_, rest) = output.split_once(label).expect(output);
        rest.split_whitespace().next().unwrap().to_owned()
    }

    fn draw(seed: &str) -> String {
        word_after(&run_property(seed), "input: ")
    }

    #[test]
    fn each_run_draws_the_same_inputs() {
        assert_eq!(draw(""), draw(""));
    }

    #[test]
    fn a_random_run_prints_the_seed_that_repeats_it() {
        let output = run_property("random");
        let input = word_after(&output, "input: ");
        assert_ne!(draw("random"), input);
        assert_eq!(draw(&word_after(&output, "PHALANX_SEED=")), input);
        assert_eq!(
            word_after(&output, "cargo test "),
            "tests::a_false_property_fails"
        );
    }
}
