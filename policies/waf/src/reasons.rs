//! The reasons that only this crate gives. `docs/reference/monitoring.md` explains each of them.

policy::declare_reasons! {
    ATTACK_FOUND "attack_found" "denied" Client,
    REQUEST_UNCLEAR "request_unclear" "invalid" Client,
    LEAK_FOUND "leak_found" "bad_gateway" Server,
}
