//! Finds the requests that get past a protection: by a change (`moves`), or within one config
//! (`losses` lists these searches).

mod bypasses;
pub(crate) mod losses;
pub(crate) mod moves;
mod new_hosts;
pub(crate) mod operations;
mod outranked;
mod replacements;
mod wider_routes;
