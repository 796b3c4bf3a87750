//! The resources that the node gets from the operating system.

pub(crate) mod data_dir;
pub(crate) mod descriptors;
pub(crate) mod disk;
