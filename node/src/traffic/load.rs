//! Reads how busy the machine is. Its load delays requests, whatever the config is.

/// Returns how many threads want to run now for each core of the machine, or `None` if the system
/// does not say. The load average would lag by a minute.
pub(super) fn read() -> Option<f64> {
    parse(&std::fs::read_to_string("/proc/stat").ok()?)
}

fn parse(stat: &str) -> Option<f64> {
    let mut lines = stat.lines();
    // The line `cpu` has the sums of the lines `cpu0`, `cpu1` and so on.
    let cores = lines
        .clone()
        .filter(|line| line.starts_with("cpu") && !line.starts_with("cpu "))
        .count();
    let running: u32 = lines
        .find_map(|line| line.strip_prefix("procs_running "))?
        .parse()
        .ok()?;
    // One of the threads is this one.
    (cores > 0).then(|| f64::from(running.saturating_sub(1)) / cores as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_is_the_number_of_other_running_threads_for_each_core() {
        assert_eq!(
            parse("cpu  2 0\ncpu0 1 0\ncpu1 1 0\nctxt 7\nprocs_running 9\n"),
            Some(4.0)
        );
        assert_eq!(parse("procs_running 9\n"), None);
        assert_eq!(parse("cpu0 1 0\n"), None);
    }
}
