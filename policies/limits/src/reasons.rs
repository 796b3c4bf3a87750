//! The reasons that only this crate gives. `docs/reference/monitoring.md` explains each of them.

policy::declare_reasons! {
    RATE_LIMITED "rate_limited" "exhausted" Client,
    TOO_MANY_IN_FLIGHT "too_many_in_flight" "exhausted" Client,
    CUT_OFF "cut_off" "unavailable" Unreachable,
}
