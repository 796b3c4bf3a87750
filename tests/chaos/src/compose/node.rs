//! Controls single nodes.

use std::{fs, path::Path, process::Command};

use phalanx_tests::{
    Member,
    docker::{self, docker, must},
    gwctl::GwctlOutput,
    until,
};
use serde_json::Value;

use super::{Compose, NodeOptions};

impl Compose {
    /// The node as seen by its clients.
    pub fn member(&self, index: usize) -> &Member {
        &self.nodes[index].member
    }

    /// The data directory on this machine.
    pub fn data(&self, index: usize) -> &Path {
        &self.project.plans[index].data
    }

    /// The address for other nodes, as `HOST:PORT`.
    pub fn peer(&self, index: usize) -> &str {
        &self.project.plans[index].advertise
    }

    /// The image of the node.
    pub fn image(&self, index: usize) -> &str {
        self.project.image(index)
    }

    fn id(&self, index: usize) -> &str {
        &self.nodes[index].id
    }

    pub(super) fn inspect(&self, index: usize, what: &str) -> String {
        docker(&["inspect", "-f", what, self.id(index)])
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&self, index: usize) {
        self.kill_all(&[index]);
    }

    /// Kills several nodes with SIGKILL at the same time.
    pub fn kill_all(&self, indexes: &[usize]) {
        let ids: Vec<&str> = indexes.iter().map(|index| self.id(*index)).collect();
        docker(&[&["kill", "-s", "KILL"], &ids[..]].concat());
        for index in indexes {
            self.wait_for_exit(*index);
        }
    }

    /// Requests a graceful shutdown with SIGTERM, waits for it, and returns the exit code.
    pub fn stop(&self, index: usize) -> i32 {
        docker(&["stop", self.id(index)]);
        self.wait_for_exit(index)
    }

    /// Waits until a node exits, and returns the exit code.
    pub fn wait_for_exit(&self, index: usize) -> i32 {
        until("the node exits", || self.exit_code(index))
    }

    /// Returns the exit code of a stopped node, or `None` if it is running.
    pub fn exit_code(&self, index: usize) -> Option<i32> {
        let state = self.inspect(index, "{{.State.Status}} {{.State.ExitCode}}");
        state
            .strip_prefix("exited ")
            .and_then(|code| code.parse().ok())
    }

    /// Starts a stopped node. Links that were cut stay cut.
    pub fn start(&self, index: usize) {
        self.start_all(&[index]);
    }

    /// Starts several stopped nodes.
    pub fn start_all(&self, indexes: &[usize]) {
        let ids: Vec<&str> = indexes.iter().map(|index| self.id(*index)).collect();
        docker(&[&["start"], &ids[..]].concat());
        for index in indexes {
            self.restore_cuts(*index);
        }
        self.start_announcers(indexes);
    }

    /// Pauses a node. Its connections stay open.
    pub fn pause(&self, index: usize) {
        docker(&["pause", self.id(index)]);
    }

    /// Resumes a paused node.
    pub fn resume(&self, index: usize) {
        docker(&["unpause", self.id(index)]);
    }

    /// Disconnects a node from the network between the nodes. Clients and origins still reach it.
    pub fn disconnect(&self, index: usize) {
        docker(&["network", "disconnect", &self.peers(), self.id(index)]);
    }

    /// Reconnects a node to the network between the nodes. Without overrides, its address may
    /// change.
    pub fn connect(&self, index: usize) {
        let alias = format!("{}.peers", self.project.plans[index].name);
        let mut command = Command::new("docker");
        command.args(["network", "connect", "--alias", &alias]);
        if self.project.has_overrides {
            let address = self.project.address(index).ip().to_string();
            command.args(["--ip", &address]);
        }
        must(command.arg(self.peers()).arg(self.id(index)));
    }

    fn peers(&self) -> String {
        format!("{}_peers", self.project.name)
    }

    /// The process id of a node on this machine, for `nsenter` and similar tools. `None` if it is
    /// not running.
    pub fn pid(&self, index: usize) -> Option<u32> {
        docker::pid(self.id(index))
    }

    /// Runs `gwctl` in the container of a node.
    pub fn gwctl(&self, index: usize, words: &[&str]) -> GwctlOutput {
        docker::gwctl(self.id(index), words)
    }

    /// Returns the cluster status as this node sees it, or null if the node does not respond.
    pub fn status(&self, index: usize) -> Value {
        if self.project.has_overrides {
            return self.member(index).admin.status();
        }
        let output = self.gwctl(index, &["-o", "json", "cluster", "status"]);
        serde_json::from_str(&output.out).unwrap_or_default()
    }

    /// Returns the log of a node, including the logs of its earlier containers.
    pub fn logs(&self, index: usize) -> String {
        let before = fs::read_to_string(self.saved_log(index)).unwrap_or_default();
        let logged = Command::new("docker")
            .args(["logs", self.id(index)])
            .output();
        let logged = logged.unwrap_or_else(|error| panic!("run docker logs: {error}"));
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        before + &text(&logged.stdout) + &text(&logged.stderr)
    }

    /// Writes the log of each node to a file in this folder, which is created if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the folder or a file can't be written.
    pub fn save_logs(&self, folder: &Path) -> std::io::Result<()> {
        fs::create_dir_all(folder)?;
        for (index, plan) in self.project.plans.iter().enumerate() {
            fs::write(folder.join(format!("{}.log", plan.name)), self.logs(index))?;
        }
        Ok(())
    }

    fn saved_log(&self, index: usize) -> std::path::PathBuf {
        self.project
            .dir
            .join(format!("{}.log", self.project.plans[index].name))
    }

    /// Changes the options of a stopped node, except for its data directory. They take effect at
    /// its next start.
    pub fn change(&mut self, index: usize, change: impl FnOnce(&mut NodeOptions)) {
        self.wait_for_exit(index);
        change(&mut self.project.plans[index].options);
        let log = self.saved_log(index);
        fs::write(&log, self.logs(index))
            .unwrap_or_else(|error| panic!("{}: {error}", log.display()));
        self.remove_announcer(index);
        docker(&["rm", self.id(index)]);
        self.nodes[index].id = self.project.create_node(index);
        self.create_announcer(index);
        self.connect_container(index);
    }

    /// Connects a new container to the network between the nodes. docker-compose 1 would do so only
    /// when it starts the container.
    pub(super) fn connect_container(&self, index: usize) {
        if !self
            .inspect(index, "{{json .NetworkSettings.Networks}}")
            .contains(&self.peers())
        {
            self.connect(index);
        }
    }

    /// Stops a node, and starts it with another image.
    pub fn upgrade(&mut self, index: usize, image: &str) {
        self.stop(index);
        self.change(index, |options| options.image = Some(image.to_owned()));
        self.start(index);
    }
}
