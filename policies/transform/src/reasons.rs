//! The reasons that only this crate gives. `docs/reference/monitoring.md` explains each of them.

policy::declare_reasons! {
    OPERATION_UNKNOWN "operation_unknown" "not_found" Client,
    CONTRACT_BROKEN "contract_broken" "invalid" Client,
    CONTRACT_BROKEN_BY_TARGET "contract_broken_by_target" "bad_gateway" Server,
}
