//! Runs the nodes in containers.

use std::{net::IpAddr, path::Path};

use phalanx_tests::{
    Admin, Member,
    links::{Links, Protocol},
    until, until_true,
};
use serde_json::Value;

use super::Nodes;
use crate::compose::{Compose, NodeOptions};

/// The data directory in a container.
const FOLDER: &str = "/data";

impl Nodes for Compose {
    fn count(&self) -> usize {
        self.count()
    }

    fn member(&self, index: usize) -> Member {
        self.member(index).clone()
    }

    fn admin(&self, index: usize) -> &Admin {
        &self.member(index).admin
    }

    fn data(&self, index: usize) -> &Path {
        self.data(index)
    }

    fn folder(&self, _place: usize) -> &Path {
        Path::new(FOLDER)
    }

    fn log(&self, index: usize) -> String {
        self.logs(index)
    }

    fn peer(&self, index: usize) -> String {
        self.peer(index).to_owned()
    }

    fn pid(&self, index: usize) -> Option<u32> {
        self.pid(index)
    }

    fn host(&self) -> IpAddr {
        self.host()
    }

    fn links(&self) -> Option<&Links> {
        self.links()
    }

    fn add(&mut self) -> usize {
        let index = self.add_node(NodeOptions {
            joins_manually: true,
            ..NodeOptions::default()
        });
        until_true("the admin socket responds", || self.responds(index));
        index
    }

    fn try_start(&mut self, index: usize) -> Result<(), i32> {
        Self::start(self, index);
        self.wait_until_started(index)
    }

    fn start_all(&mut self, indexes: &[usize]) {
        Self::start_all(self, indexes);
        for index in indexes {
            let started = self.wait_until_started(*index);
            assert!(
                started.is_ok(),
                "the node ended: {started:?}\n{}",
                self.logs(*index)
            );
        }
    }

    fn kill(&mut self, indexes: &[usize]) {
        let running: Vec<usize> = indexes
            .iter()
            .copied()
            .filter(|index| self.pid(*index).is_some())
            .collect();
        if !running.is_empty() {
            self.kill_all(&running);
        }
    }

    fn stop(&mut self, index: usize) -> i32 {
        Self::stop(self, index)
    }

    fn wait_for_exit(&mut self, index: usize) -> i32 {
        Self::wait_for_exit(self, index)
    }

    fn pause(&self, index: usize) {
        Self::pause(self, index);
    }

    fn resume(&self, index: usize) {
        Self::resume(self, index);
    }

    fn wipe(&mut self, index: usize) {
        self.empty(index);
        self.change(index, |options| options.joins_manually = true);
    }

    fn build(&self, index: usize) -> String {
        self.image(index).to_owned()
    }

    fn set_build(&mut self, index: usize, build: &str) {
        self.change(index, |options| options.image = Some(build.to_owned()));
    }

    fn set_variable(&mut self, index: usize, name: &str, value: &str) {
        self.change(index, |options| {
            options
                .environment
                .insert(name.to_owned(), value.to_owned());
        });
    }

    fn cut_protocol(&self, protocol: Protocol, from: usize, to: usize) {
        self.cut_protocol(protocol, from, to);
    }

    fn heal(&self) {
        self.heal();
    }

    fn floating_ips(&self) -> Vec<IpAddr> {
        self.floating_ips()
    }
}

impl Compose {
    /// Waits until the admin socket responds or the node exits. Returns the exit code as an error.
    fn wait_until_started(&self, index: usize) -> Result<(), i32> {
        until(
            "the admin socket responds or the node exits",
            || match self.exit_code(index) {
                Some(code) => Some(Err(code)),
                None => self.responds(index).then_some(Ok(())),
            },
        )
    }

    /// Returns true if the admin socket of a node responds.
    fn responds(&self, index: usize) -> bool {
        self.member(index)
            .admin
            .ask("GET", "/healthz", &Value::Null)
            .is_ok()
    }
}
