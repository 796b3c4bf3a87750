//! The announcers of the nodes, which have the same options as in `docker-compose.cluster.yml`.
//!
//! They are created with docker, because docker-compose 1 can't create a container in the network
//! namespace of a node that is not running. Without overrides, the file has its own announcers.

use std::{
    net::{IpAddr, Ipv4Addr},
    process::Command,
};

use phalanx_tests::docker::{docker, must, try_run};

use super::Compose;

impl Compose {
    /// Returns as many floating IPs as there are nodes. All announcers allow them.
    pub fn floating_ips(&self) -> Vec<IpAddr> {
        let [a, b, c] = self.project.clients_net();
        (200..u8::MAX)
            .take(self.count())
            .map(|last| Ipv4Addr::new(a, b, c, last).into())
            .collect()
    }

    fn announcer(&self, index: usize) -> String {
        format!(
            "{}_{}",
            self.project.name,
            self.project.announcer_volume(index)
        )
    }

    /// Creates the announcer for the current container of a node, without starting it.
    pub(super) fn create_announcer(&self, index: usize) {
        if !self.project.has_overrides {
            return;
        }

        // The container has the same name as its volume.
        let name = self.announcer(index);
        let project = &self.project;
        let [a, b, c] = project.clients_net();
        let mut command = Command::new("docker");
        command.args([
            "create",
            "--name",
            &name,
            "--volume",
            &format!("{name}:/announcer"),
        ]);
        command.args([
            "--label",
            &format!("com.docker.compose.project={}", project.name),
        ]);
        command.args(["--network", &format!("container:{}", self.nodes[index].id)]);
        command.args([
            "--user",
            &format!("0:{}", project.owner().1),
            "--restart",
            "unless-stopped",
        ]);
        command.args([
            "--cap-drop",
            "ALL",
            "--cap-add",
            "NET_ADMIN",
            "--cap-add",
            "NET_RAW",
        ]);

        command.args([
            "--read-only",
            "--security-opt",
            "no-new-privileges:true",
            "--no-healthcheck",
        ]);
        command.args([
            project.image.as_str(),
            "announcer",
            "--socket",
            "/announcer/socket",
        ]);
        must(command.args(["--allow", &format!("{a}.{b}.{c}.192/26")]));
    }

    /// Removes the announcer of a node.
    pub(super) fn remove_announcer(&self, index: usize) {
        docker(&["rm", "-fv", &self.announcer(index)]);
    }

    /// Starts the announcers of these nodes, unless they are running.
    pub(super) fn start_announcers(&self, indexes: &[usize]) {
        if !self.project.has_overrides {
            return;
        }

        let names = indexes.iter().map(|index| self.announcer(*index));
        // This fails if a node has already exited, as it does with damaged data.
        if let Err(why) = try_run(Command::new("docker").arg("start").args(names)) {
            eprintln!("an announcer did not start: {why}");
        }
    }
}
