//! Metrics of the process, under the names that Prometheus' client libraries use.

use std::fs;

use rustix::{
    process::{Resource, getrlimit},
    time::{ClockId, Timespec, clock_gettime},
};

use super::ComputedMetric;

/// Ticks per second in `/proc/self/stat`: `USER_HZ`, which is 100 on all common platforms.
const TICKS_PER_S: f64 = 100.0;
/// The position of the start time in `/proc/self/stat`, counted from the field after the binary's
/// name (proc(5)).
const START_TIME_FIELD: usize = 19;

/// Returns the metrics. A metric has no value if the system does not report it.
pub(super) fn metrics() -> [ComputedMetric; 7] {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let status_value = |field: &str| {
        let value = status.lines().find_map(|line| line.strip_prefix(field))?;
        value.split_whitespace().next()?.parse::<f64>().ok()
    };
    // The file gives sizes in KiB.
    let status_bytes = |field| status_value(field).map(|kib| kib * 1_024.0);
    let open_fds = fs::read_dir("/proc/self/fd")
        .ok()
        .map(|open_fds| open_fds.count() as f64);
    let max_fds = getrlimit(Resource::Nofile).current.map(|max| max as f64);
    let cpu = seconds(clock_gettime(ClockId::ProcessCPUTime));
    [
        ComputedMetric {
            name: "process_cpu_seconds_total",
            help: "CPU time of the process.",
            value: Some(cpu),
        },
        ComputedMetric {
            name: "process_start_time_seconds",
            help: "When the process started, in seconds since 1970.",
            value: start_time(),
        },
        ComputedMetric {
            name: "process_resident_memory_bytes",
            help: "Resident memory of the process.",
            value: status_bytes("VmRSS:"),
        },
        ComputedMetric {
            name: "process_virtual_memory_bytes",
            help: "Virtual memory of the process.",
            value: status_bytes("VmSize:"),
        },
        ComputedMetric {
            name: "process_threads",
            help: "Threads of the process.",
            value: status_value("Threads:"),
        },
        ComputedMetric {
            name: "process_open_fds",
            help: "Open file descriptors.",
            value: open_fds,
        },
        ComputedMetric {
            name: "process_max_fds",
            help: "The limit for open file descriptors.",
            value: max_fds,
        },
    ]
}

/// When the process started, in seconds since the Unix epoch.
fn start_time() -> Option<f64> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The binary's name is in parentheses, and may itself contain spaces and parentheses.
    let (_, fields) = stat.rsplit_once(") ")?;
    let ticks: f64 = fields.split(' ').nth(START_TIME_FIELD)?.parse().ok()?;
    let age_s = seconds(clock_gettime(ClockId::Boottime)) - ticks / TICKS_PER_S;
    Some(base::clock::unix_time().as_secs_f64() - age_s)
}

fn seconds(time: Timespec) -> f64 {
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_has_started_lately_and_uses_memory() {
        let metrics = metrics();
        let value = |name: &str| -> f64 {
            let found = metrics
                .iter()
                .find(|metric| metric.name == name)
                .and_then(|metric| metric.value);
            found.unwrap_or_else(|| panic!("{name} is not in {metrics:?}"))
        };
        let now = base::clock::unix_time().as_secs_f64();
        let age_s = now - value("process_start_time_seconds");
        assert!((-1.0..86_400.0).contains(&age_s), "{age_s}");

        for name in [
            "process_resident_memory_bytes",
            "process_threads",
            "process_open_fds",
        ] {
            assert!(value(name) >= 1.0, "{name}");
        }
        assert!(value("process_max_fds") >= value("process_open_fds"));
        assert!(value("process_cpu_seconds_total") >= 0.0);
    }
}
