//! The memory that this process may use, from which the defaults of its limits follow.

use std::{path::Path, sync::LazyLock};

/// The machine's memory in bytes, or the limit of the cgroup if it is lower.
static MEMORY_BYTES: LazyLock<usize> =
    LazyLock::new(|| find_memory(|path| std::fs::read_to_string(path).ok()));

/// Returns the memory that this process may use in bytes, or `usize::MAX` if it is unknown.
pub(super) fn memory_bytes() -> usize {
    *MEMORY_BYTES
}

/// Returns the lowest limit in the files of Linux. `read` returns the content of a file.
fn find_memory(read: impl Fn(&Path) -> Option<String>) -> usize {
    let meminfo = read(Path::new("/proc/meminfo")).unwrap_or_default();
    let mut lowest = parse_total(&meminfo).unwrap_or(usize::MAX);

    let cgroups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    for line in cgroups.lines() {
        let fields: Vec<&str> = line.splitn(3, ':').collect();
        let (mount, cgroup, file) = match fields[..] {
            [_, "", cgroup] => ("/sys/fs/cgroup", cgroup, "memory.max"),
            [_, "memory", cgroup] => ("/sys/fs/cgroup/memory", cgroup, "memory.limit_in_bytes"),
            _ => continue,
        };

        // The limits of parents apply too. A container may see its own cgroup as the root.
        for directory in Path::new(cgroup.trim_start_matches('/')).ancestors() {
            let path = Path::new(mount).join(directory).join(file);
            if let Some(text) = read(&path)
                && let Ok(limit) = text.trim().parse::<usize>()
            {
                lowest = lowest.min(limit);
            }
        }
    }
    lowest
}

/// Returns `MemTotal` of `/proc/meminfo` in bytes.
fn parse_total(meminfo: &str) -> Option<usize> {
    let (_, rest) = meminfo.split_once("MemTotal:")?;
    let kib: usize = rest.split_whitespace().next()?.parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(cgroups: &str, limits: &[(&str, &str)]) -> usize {
        let mut files = vec![
            ("/proc/meminfo", "MemTotal:   8 kB\nMemFree:   1 kB\n"),
            ("/proc/self/cgroup", cgroups),
        ];
        files.extend_from_slice(limits);
        find_memory(|path| {
            let (_, text) = files.iter().find(|(name, _)| Path::new(name) == path)?;
            Some((*text).to_owned())
        })
    }

    #[test]
    fn the_lowest_limit_of_the_machine_and_the_cgroups_counts() {
        assert_eq!(find_memory(|_| None), usize::MAX);
        let unlimited = [("/sys/fs/cgroup/memory.max", "max\n")];
        assert_eq!(find("0::/\n", &unlimited), 8_192);

        let nested = [
            ("/sys/fs/cgroup/pod/node/memory.max", "5000\n"),
            ("/sys/fs/cgroup/pod/memory.max", "4000\n"),
        ];
        assert_eq!(find("0::/pod/node\n", &nested), 4_000);

        let version_1 = [("/sys/fs/cgroup/memory/memory.limit_in_bytes", "3000\n")];
        assert_eq!(find("5:cpu:/\n4:memory:/docker/a\n", &version_1), 3_000);
    }
}
