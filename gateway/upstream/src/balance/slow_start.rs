//! Slow start: a target that has just become available gets its share of requests gradually.

use std::sync::atomic::Ordering::Relaxed;

use base::random;
use gateway_core::support::timer;

use crate::endpoint::state::TargetState;

/// True if the target accepts this request. During the window, it accepts only a fraction.
pub(super) fn accepts(target: &TargetState, window_ms: u64) -> bool {
    let now_ms = timer::now().as_millis();
    let elapsed_ms = now_ms.saturating_sub(target.in_use_since_ms.load(Relaxed));
    is_accepted(elapsed_ms, window_ms)
}

/// The fraction grows linearly from a tenth (Envoy's "Slow start mode" with an aggression of 1).
fn is_accepted(elapsed_ms: u64, window_ms: u64) -> bool {
    elapsed_ms >= window_ms || random::below(window_ms) < elapsed_ms.max(window_ms / 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_grows_linearly_from_a_tenth() {
        for (passed_ms, want) in [
            (0, 1_000_usize),
            (500, 5_000),
            (900, 9_000),
            (1_000, 10_000),
            (5_000, 10_000),
        ] {
            let accepted = (0..10_000)
                .filter(|_| is_accepted(passed_ms, 1_000))
                .count();
            assert!(accepted.abs_diff(want) < 300, "{passed_ms}: {accepted}");
        }
    }
}
