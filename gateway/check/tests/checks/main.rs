//! Tests of the checks through their public interface.

#![allow(clippy::unwrap_used, reason = "a test that can not go on has failed")]

mod gate;
mod oracle;
mod requirements;
mod teams;
