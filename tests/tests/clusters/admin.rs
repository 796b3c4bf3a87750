//! The admin API and the console: changes of the config, their history, and their rollout.

mod address_lists;
mod blocks;
mod config_history;
pub(crate) mod console;
mod deletions;
mod extreme_values;
mod files;
mod gate;
mod gitops;
mod imports;
mod plans;
mod rollouts;
mod switches;
mod trials;
mod undo;
