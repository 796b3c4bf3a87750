//! Finds and runs the commands that `gwctl doctor` suggests.

use serde_json::Value;

use crate::Cluster;

/// The commands and subcommands that change nothing.
const READING: [&str; 9] = [
    "get", "history", "limits", "list", "requests", "status", "targets", "traffic", "usage",
];

/// Returns the arguments of each `gwctl` command in a text. A command ends at a quote or at
/// punctuation.
pub fn find_commands(text: &str) -> Vec<Vec<&str>> {
    let mut commands = Vec::new();
    for rest in text.split("gwctl ").skip(1) {
        let sentence = rest.split(". ").next().unwrap_or_default();
        let command = sentence
            .split(['`', '"', ',', ';'])
            .next()
            .unwrap_or_default();
        commands.push(command.split_whitespace().collect());
    }
    commands
}

/// Runs the commands in the next step of a problem on the first node, except those that change
/// something. Each must succeed.
pub fn follow(cluster: &Cluster, problem: &Value) {
    let socket = cluster.admin(0).socket().display().to_string();
    let next = problem["next"].as_str().expect("a problem has a next step");
    for command in find_commands(next) {
        if command.iter().take(2).any(|word| READING.contains(word)) {
            let mut arguments = vec!["--socket", socket.as_str()];
            arguments.extend(command);
            cluster.gwctl(&arguments);
        }
    }
}
