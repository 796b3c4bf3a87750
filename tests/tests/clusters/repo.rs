//! Checks of the repository itself. They start no cluster.

mod builds;
mod docs;
mod layers;
mod names;
mod style;
