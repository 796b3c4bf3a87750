//! Measures the resource usage of a node.

use std::{fs, path::Path};

/// The resource usage of a node in one minute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ResourceUsage {
    /// Resident memory, in KiB.
    pub memory_kib: u64,
    /// Open file descriptors.
    pub descriptors: u64,
    /// Size of the data directory, in KiB.
    pub disk_kib: u64,
    /// The median latency, in percent of the median latency without a gateway. Other load on the
    /// machine slows down both, and so does not count.
    pub median_percent: u64,
}

/// A resource: its name, and the function that returns its usage.
pub type Resource = (&'static str, fn(&ResourceUsage) -> u64);

impl ResourceUsage {
    /// All resources.
    pub const ALL: [Resource; 4] = [
        ("memory, KiB", |usage| usage.memory_kib),
        ("descriptors", |usage| usage.descriptors),
        ("disk, KiB", |usage| usage.disk_kib),
        ("proxy p50, % of the origin's", |usage| usage.median_percent),
    ];

    /// Measures the process with this id and this data directory.
    pub fn measure(pid: Option<u32>, data: &Path, median_percent: u64) -> Self {
        let process = format!("/proc/{}", pid.unwrap_or_default());
        let status = fs::read_to_string(format!("{process}/status")).unwrap_or_default();
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let resident = resident.and_then(|text| text.trim().trim_end_matches(" kB").parse().ok());
        let descriptors = fs::read_dir(format!("{process}/fd")).map_or(0, Iterator::count);
        Self {
            memory_kib: resident.unwrap_or_default(),
            descriptors: descriptors as u64,
            disk_kib: size(data) / 1_024,
            median_percent,
        }
    }
}

/// Returns the total size of the files in a folder, in bytes.
fn size(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| {
        let metadata = entry.metadata().ok()?;
        Some(if metadata.is_dir() {
            size(&entry.path())
        } else {
            metadata.len()
        })
    });
    sizes.sum()
}
