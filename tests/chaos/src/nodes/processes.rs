//! Runs the nodes as processes.

use std::{
    net::{IpAddr, Ipv4Addr},
    path::Path,
    process::ExitStatus,
};

use phalanx_tests::{
    Admin, Cluster, Member,
    links::{Links, Protocol},
};

use super::Nodes;

fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or(-1)
}

impl Nodes for Cluster {
    fn count(&self) -> usize {
        self.nodes.len()
    }

    fn member(&self, index: usize) -> Member {
        self.members().swap_remove(index)
    }

    fn admin(&self, index: usize) -> &Admin {
        &self.nodes[index].admin
    }

    fn data(&self, index: usize) -> &Path {
        &self.nodes[index].data
    }

    fn folder(&self, index: usize) -> &Path {
        &self.nodes[index].data
    }

    fn log(&self, index: usize) -> String {
        self.nodes[index].log_text()
    }

    fn peer(&self, index: usize) -> String {
        self.nodes[index].peer.to_string()
    }

    fn pid(&self, index: usize) -> Option<u32> {
        self.nodes[index].pid()
    }

    fn host(&self) -> IpAddr {
        Ipv4Addr::LOCALHOST.into()
    }

    fn links(&self) -> Option<&Links> {
        Some(self.links())
    }

    fn processes(&mut self) -> Option<&mut Cluster> {
        Some(self)
    }

    fn add(&mut self) -> usize {
        self.add();
        self.nodes.len() - 1
    }

    fn try_start(&mut self, index: usize) -> Result<(), i32> {
        self.nodes[index].try_start().map_err(exit_code)
    }

    fn kill(&mut self, indexes: &[usize]) {
        for index in indexes.iter() {
            self.nodes[*index].kill();
        }
    }

    fn stop(&mut self, index: usize) -> i32 {
        exit_code(self.nodes[index].stop())
    }

    fn stop_all(&mut self, indexes: &[usize]) -> Vec<i32> {
        for index in indexes.iter() {
            self.nodes[*index].terminate();
        }
        indexes
            .iter()
            .map(|index| exit_code(self.nodes[*index].wait_for_exit()))
            .collect()
    }

    fn wait_for_exit(&mut self, index: usize) -> i32 {
        exit_code(self.nodes[index].wait_for_exit())
    }

    fn pause(&self, index: usize) {
        self.nodes[index].pause();
    }

    fn resume(&self, index: usize) {
        self.nodes[index].resume();
    }

    fn wipe(&mut self, index: usize) {
        std::fs::remove_dir_all(&self.nodes[index].data).expect("remove the data directory");
    }

    fn build(&self, index: usize) -> String {
        self.nodes[index].program.display().to_string()
    }

    fn set_build(&mut self, index: usize, build: &str) {
        self.nodes[index].program = build.into();
    }

    fn set_variable(&mut self, index: usize, name: &str, value: &str) {
        self.nodes[index]
            .environment
            .insert(name.to_owned(), value.to_owned());
    }

    fn cut_protocol(&self, protocol: Protocol, from: usize, to: usize) {
        self.links().cut_protocol(protocol, from, to);
    }

    fn heal(&self) {
        self.links().heal();
    }
}
