//! Reads the age of a process from `/proc`.

use std::{fs, time::Duration};

/// Clock ticks per second in `/proc`, on every Linux (time(7), `USER_HZ`).
const TICKS: f64 = 100.0;

/// Returns the time since the process was started, with a precision of 10 ms.
pub(super) fn age(pid: u32) -> Duration {
    let read =
        |path: &str| fs::read_to_string(path).unwrap_or_else(|error| panic!("{path}: {error}"));
    let stat = read(&format!("/proc/{pid}/stat"));
    let uptime = read("/proc/uptime");
    parse_age(&stat, &uptime).unwrap_or_else(|| panic!("no start time in {stat:?} and {uptime:?}"))
}

/// Calculates the age from the content of `/proc/PID/stat` and `/proc/uptime` (proc(5)).
fn parse_age(stat: &str, uptime: &str) -> Option<Duration> {
    // The name may contain any character. The start time is the 20th field after its closing
    // parenthesis.
    let (_, fields) = stat.rsplit_once(')')?;
    let began: f64 = fields.split_whitespace().nth(19)?.parse().ok()?;
    let up: f64 = uptime.split_whitespace().next()?.parse().ok()?;
    Some(Duration::from_secs_f64((up - began / TICKS).max(0.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_is_calculated_from_the_start_time() {
        let stat = "7 (a ) b) S 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 12345 20 21";
        let fields = stat.rsplit_once(')').unwrap().1.split_whitespace().nth(19);
        assert_eq!(fields, Some("12345"));
        assert_eq!(parse_age(stat, "125.45 1.0"), Some(Duration::from_secs(2)));
        assert_eq!(parse_age("7 (gwnode) S 1", "125.45 1.0"), None);
        assert!(age(std::process::id()) < Duration::from_secs(3_600));
    }
}
