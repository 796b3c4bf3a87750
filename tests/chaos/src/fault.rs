//! The faults that can be injected into a cluster. Each file has one fault, or a group of similar
//! ones.
//!
//! Each fault declares its time limits, for example:
//!
//! | after | until | limit |
//! |---|---|---|
//! | the leader is killed or paused, or its syncs hang | there is a new leader | 5 s |
//! | the leader's disk is full | there is a new leader | 10 s |
//! | a restart, a partition, 30% packet loss or a damaged file | the node has caught up | 5 s |
//! | a large change for a follower behind a thin link | the follower has caught up | 30 s |
//! | a power failure of all nodes | every node serves clients | 10 s |

mod clock;
mod counts;
mod damage;
mod disk;
mod distance;
mod gossip;
mod kill;
mod lifecycle;
mod membership;
mod packet_loss;
mod partition;
mod pause;
mod power;
mod restart;
mod scaling;
mod snapshot;
mod upstream;

use crate::{
    compose::NetworkMode, disk::Disk, experiment::Experiment, metrics::Limit, nodes::Platform,
};

/// A fault that is injected into a cluster under load.
pub struct Fault {
    /// The name.
    pub name: &'static str,
    /// The fault's requirements for the cluster and the machine.
    pub requires: &'static [Requirement],
    /// Time limits and other requirements in addition to the promises.
    pub limits: &'static [Limit],
    /// Injects the fault, and ends it again.
    pub inject: fn(&mut Experiment),
}

/// A requirement of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requirement {
    /// Simulated disks.
    Disks,
    /// Relays between the nodes.
    Relays,
    /// Adjustable clocks.
    Clocks,
    /// A previous release to upgrade from.
    BuildBefore,
    /// Nodes that are processes of this machine.
    Processes,
}

impl Requirement {
    /// Returns why the requirement is not met, or `None` if it is met.
    fn unmet_requirement(self, platform: Platform) -> Option<&'static str> {
        let is_process = platform == Platform::Processes;
        match self {
            Self::Disks => {
                (!Disk::is_possible()).then_some("simulated disks need access to /dev/fuse")
            }
            Self::Relays => (platform == Platform::Containers(NetworkMode::Direct))
                .then_some("the nodes have no relays"),
            Self::Processes => (!is_process).then_some("the fault needs nodes that are processes"),
            Self::Clocks if !is_process || clock::is_node_static() => {
                Some("libfaketime does not work with static programs")
            }
            Self::Clocks => clock::library()
                .is_none()
                .then_some("libfaketime is not installed"),
            Self::BuildBefore if is_process => Self::build_before(platform)
                .is_none()
                .then_some("$PHALANX_GWNODE_BEFORE is not set"),
            Self::BuildBefore => Self::build_before(platform)
                .is_none()
                .then_some("$PHALANX_IMAGE_BEFORE is not set"),
        }
    }

    /// The previous release: the path of a program, or the name of an image.
    fn build_before(platform: Platform) -> Option<String> {
        let name = if platform == Platform::Processes {
            "PHALANX_GWNODE_BEFORE"
        } else {
            "PHALANX_IMAGE_BEFORE"
        };
        std::env::var(name).ok()
    }
}

impl Fault {
    /// Starts a cluster that meets the fault's requirements.
    ///
    /// # Errors
    /// As for [`Experiment::start`].
    pub fn start_experiment(
        &self,
        platform: Platform,
        nodes: usize,
        seed: u64,
    ) -> std::io::Result<Experiment> {
        // The previous release may not support the feature level of a new cluster.
        let before = Requirement::build_before(platform)
            .filter(|_| self.requires.contains(&Requirement::BuildBefore));
        let has_disks = self.requires.contains(&Requirement::Disks);
        Experiment::start(platform, before, nodes, has_disks, seed)
    }

    /// Injects the fault, ends it again, and waits until the cluster works. Observes the floating
    /// IPs and changes a consumer's plan before and after the fault.
    pub fn run(&self, experiment: &mut Experiment) {
        experiment.add_floating_ips();
        experiment.change_plan();
        (self.inject)(experiment);
        experiment.change_plan();
        experiment.wait_for_writes();
    }

    /// Returns why the fault can't be injected on this platform, or `None` if it can.
    pub fn unmet_requirement(&self, platform: Platform) -> Option<&'static str> {
        self.requires
            .iter()
            .find_map(|requirement| requirement.unmet_requirement(platform))
    }
}

/// All faults.
pub fn all() -> impl Iterator<Item = &'static Fault> {
    let kinds = [
        kill::FAULTS,
        pause::FAULTS,
        partition::FAULTS,
        packet_loss::FAULTS,
        distance::FAULTS,
        clock::FAULTS,
        disk::FAULTS,
        damage::FAULTS,
        power::FAULTS,
        restart::FAULTS,
        membership::FAULTS,
        scaling::FAULTS,
        lifecycle::FAULTS,
        gossip::FAULTS,
        upstream::FAULTS,
        snapshot::FAULTS,
        counts::FAULTS,
    ];
    kinds.into_iter().flatten()
}
