//! The simulated disks of a cluster, one for each node.

use std::{fs, io, path::PathBuf};

use tempfile::TempDir;

use crate::{
    disk::{Disk, Loss},
    nodes::Nodes,
};

/// Simulated disks. They must be dropped after the nodes that use them.
pub struct Disks {
    each: Vec<Disk>,
    /// The mount points. Must be dropped after the disks.
    _folders: TempDir,
}

impl Disks {
    /// Mounts this many disks.
    ///
    /// # Errors
    /// Fails if this machine can't mount simulated disks.
    pub fn mount(count: usize) -> io::Result<Self> {
        let folders = TempDir::new()?;
        let mut each = Vec::new();
        for number in 1..=count {
            let path = folders.path().join(format!("node{number}"));
            fs::create_dir(&path)?;
            each.push(Disk::mount(&path)?);
        }
        Ok(Self {
            each,
            _folders: folders,
        })
    }

    /// The folders of the disks, by the index of the node.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.each
            .iter()
            .map(|disk| disk.path().to_owned())
            .collect()
    }

    /// The disk of a node.
    pub fn get(&self, index: usize) -> &Disk {
        &self.each[index]
    }

    /// All disks.
    pub fn iter(&self) -> impl Iterator<Item = &Disk> {
        self.each.iter()
    }

    /// Simulates a power failure of all nodes: kills them, and drops changes on their disks that
    /// are not durable. Does not start them again.
    pub fn lose_power(&self, nodes: &mut dyn Nodes, loss: Loss) {
        nodes.kill(&nodes.indexes());
        for disk in &self.each {
            disk.lose_power(loss);
            let boot = disk.path().join("store-boot");
            if boot.exists() {
                // The id of the last boot changes, because a real power failure includes a reboot.
                fs::write(boot, "the previous boot").expect("the disk takes writes");
            }
        }
    }
}
