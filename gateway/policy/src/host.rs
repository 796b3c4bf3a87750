//! What a host needs to compile and run policies. The proxy and `testkit` are hosts. A policy type
//! needs nothing from this module.

pub use crate::{
    catalog::{
        Registration,
        compiler::{CompileResult, Compiler},
        grouped::{GroupedPolicy, build_override},
    },
    request::{
        hooks::queue::HookQueue,
        parts::{Environment, RoutedRequest},
    },
};
