//! The reasons that only this crate gives.

policy::declare_reasons! {
    /// The processor of an `ext-proc` policy was not reachable, did not answer in time, or sent an
    /// error or an invalid answer.
    /// Next: Check the processor and its upstream. See
    /// docs/reference/policies/ext-proc.md#failures.
    /// Teams: Ask the platform.
    PROCESSOR_FAILED "processor_failed" "unavailable" Server,
}
