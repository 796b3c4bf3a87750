//! Background tasks. `run` starts them with the member.

pub(crate) mod audit_log;
pub(crate) mod catch_up;
pub(crate) mod certificates;
pub(crate) mod clocks;
pub(crate) mod drains;
pub(crate) mod expired_limits;
pub(crate) mod expiry;
pub(crate) mod freshness;
pub(crate) mod listing;
pub(crate) mod private_keys;
pub(crate) mod purges;
pub(crate) mod quotas;
pub(crate) mod rotation;
