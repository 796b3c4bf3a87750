//! The reasons that only this crate gives. `docs/reference/monitoring.md` explains each of them.

policy::declare_reasons! {
    ATTACK_FOUND "attack_found" "denied",
    REQUEST_UNCLEAR "request_unclear" "invalid",
    LEAK_FOUND "leak_found" "bad_gateway",
}
