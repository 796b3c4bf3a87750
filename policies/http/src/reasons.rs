//! The reasons that only this crate gives. `docs/reference/monitoring.md` explains each of them.

policy::declare_reasons! {
    ADDRESS_DENIED "address_denied" "denied" Client,
    ADDRESS_UNREADABLE "address_unreadable" "denied" Client,
    FAULT "fault" "fault" Server,
}
