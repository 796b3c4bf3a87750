//! Runs libFuzzer on the target that `PHALANX_FUZZ_TARGET` names during the build.
//!
//! libFuzzer reads the coverage counters of the whole program after each input. With a constant
//! name, the linker can remove the other targets and their counters.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let name = option_env!("PHALANX_FUZZ_TARGET").unwrap_or_default();
    fuzz::find_target(name).expect("PHALANX_FUZZ_TARGET names a target during the build")(data);
});
