//! The reasons that only this crate gives. `docs/reference/monitoring.md` explains each of them.

policy::declare_reasons! {
    PROCESSOR_FAILED "processor_failed" "unavailable" Server,
}
