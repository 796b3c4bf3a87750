//! Adds and removes nodes.

use std::fs;

use phalanx_tests::Member;
use serde_json::{Value, json};

use super::{Compose, NodeOptions};

impl Compose {
    /// Starts a new node, and returns its index. The node joins the cluster, unless its options say
    /// otherwise.
    pub fn add_node(&mut self, options: NodeOptions) -> usize {
        let join = (!options.joins_manually).then(|| self.prepare_join(&[]));
        let index = self.nodes.len();
        self.project.plan(self.network, options, join);
        self.relay(index);
        let id = self.project.create_node(index);
        self.add_container(index, id);
        self.connect_container(index);
        self.start(index);
        index
    }

    /// Removes a node from the cluster permanently. Its container stays unchanged.
    pub fn remove(&mut self, index: usize) {
        let id = self.member(index).admin.id();
        self.remove_id(id, &[index]);
        self.nodes[index].is_removed = true;
    }

    /// Removes the member with this id from the cluster permanently. The request goes to a running
    /// node that is not in `excluded`.
    pub fn remove_id(&self, id: u64, excluded: &[usize]) {
        self.ready_member(excluded).admin.must(
            "DELETE",
            &format!("/v1/cluster/members/{id}"),
            &Value::Null,
        );
    }

    /// Empties the data directory of a stopped node. At its next start, the node joins as a new
    /// member. The old member must be removed first, because two members can't have the same
    /// address.
    pub fn wipe(&mut self, index: usize) {
        self.empty(index);
        self.nodes[index].is_removed = false;
        self.project.plans[index].join = Some(self.prepare_join(&[index]));
        self.change(index, |_| {});
    }

    /// Empties the data directory of a stopped node.
    pub fn empty(&self, index: usize) {
        self.wait_for_exit(index);
        let data = self.data(index);
        empty(data).unwrap_or_else(|error| panic!("empty {}: {error}", data.display()));
    }

    /// Creates a join token, and stores it where nodes look for one. Returns the address of a
    /// member that is not in `excluded`.
    fn prepare_join(&self, excluded: &[usize]) -> String {
        let made = self
            .ready_member(excluded)
            .admin
            .must("POST", "/v1/cluster/tokens", &json!({}));
        let file = self.project.dir.join("shared/join-token");
        let new = self.project.dir.join("shared/new");
        let token = made["token"].as_str().expect("a token");
        fs::write(&new, token)
            .and_then(|()| fs::rename(&new, &file))
            .expect("the folder is writable");

        let name = &self.ready_member(excluded).name;
        let plan = self
            .project
            .plans
            .iter()
            .find(|plan| plan.name == *name)
            .expect("each node has a plan");
        plan.advertise.clone()
    }

    fn ready_member(&self, excluded: &[usize]) -> &Member {
        let is_candidate =
            |(index, node): &(usize, &super::Node)| !node.is_removed && !excluded.contains(index);
        let mut others = self
            .nodes
            .iter()
            .enumerate()
            .filter(is_candidate)
            .map(|(_, node)| &node.member);
        others
            .find(|member| member.admin.is_ready())
            .expect("another node of the cluster runs")
    }
}

/// Removes the content of a folder, which may be a mount point, but not the folder.
fn empty(folder: &std::path::Path) -> std::io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let remove = if entry.file_type()?.is_dir() {
            fs::remove_dir_all
        } else {
            fs::remove_file
        };
        remove(entry.path())?;
    }
    Ok(())
}
