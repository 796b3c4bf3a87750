//! Searches for the worst-case inputs of a WAF rule set, as an attacker would.
//!
//! Arguments: `[ARCHIVE] [LEVEL [TRIES]]`, for example `coreruleset-4.28.0.tar.gz 1 1000`. The
//! numbers in the example are the defaults. Each value has 64 KB.

use std::{cmp::Reverse, time::Duration};

use phalanx_tests::rng::Rng;
use waf_engine::{request::Syntax, rules::Scratch};

use crate::{
    harness::{Bench, print_time, time_fastest},
    rules::{compile, field, inspect, post, read_rules},
};

#[rustfmt::skip]
const PARTS: &[&str] = &[
    "a", "1", " ", "\n", "\t", "\0", "'", "\"", "`", "\\", "/", "%", "&", ";", "|", "$", "(", ")",
    "{", "}", "[", "]", "<", ">", "=", ",", ".", "-", "_", "+", "*", "?", "!", "@", "#", "^", "~",
    ":", "é", "\u{2028}", "0x", "%25", "%u0027", "&#x27;", "&lt", "\\x41", "\\u0041", "/*", "*/",
    "--", "../", "..\\", "${", "$(", "#{", "<?", "?>", "<%", "<!--", "<a", "on", "or", "and",
    "union", "select", "from", "sleep(", "char(", "concat", "script", "style", "href", "src",
    "data:", "http://", "file:", "eval", "system", "exec", "cat", "bash", "cmd", "powershell",
    "echo", "curl", "wget", "java", "alert", "document", "window", "x=x", "1=1", "a.b", "a[b",
    "a(b", "::", "->", "=>", "<<", ">>", "||", "&&", "==", "!=", "\r\n", "Content-Type:",
    "etc/passwd", "proc/self", ".git", ".php", "localhost",
];

pub(super) fn run(bench: &Bench) {
    let (default_tries, bytes): (usize, usize) = bench.size((1_000, 64 * 1024), (4, 256));
    let numbers = bench.numbers();
    let level = numbers.first().copied().unwrap_or(1);
    let tries = numbers.get(1).copied().unwrap_or(default_tries);
    let program = compile(&read_rules(bench.file()), level);
    let mut scratch = Scratch::default();
    let mut time_pattern = |pattern: &str, calls: usize| {
        let value = pattern.repeat(bytes / pattern.len());
        let arguments = vec![field("comment", &value)];
        let request = post(Syntax::Json, "application/json", value, arguments);
        time_fastest(calls, || inspect(&program, &request, &mut scratch))
    };
    let mut rng = Rng::new(1, 0);

    // Inspection stops early on a detected attack, so the slowest values look harmless.
    let mut slowest: Vec<(Duration, String)> = Vec::new();
    for _ in 0..tries {
        let parts = 1 + rng.below(4);
        let mut pattern: String = (0..parts).map(|_| *rng.choose(PARTS)).collect();
        // Half of the tries extend a pattern that was slow before.
        if !slowest.is_empty() && rng.percent(50) {
            let (_, known) = rng.choose(&slowest);
            pattern.insert_str(if rng.percent(50) { 0 } else { pattern.len() }, known);
        }
        let (time, _) = time_pattern(&pattern, 4);
        slowest.push((time, pattern));
        slowest.sort_by_key(|(time, _)| Reverse(*time));
        slowest.truncate(20);
    }

    for (_, pattern) in slowest {
        let (time, outcome) = time_pattern(&pattern, 20);
        print_time(
            &format!(
                "{:.2} of the estimate  {pattern:?}",
                time.div_duration_f64(outcome.estimate)
            ),
            time,
        );
    }
}
