//! Checks whether each floating IP has a holder and a standby, and no other machine answers for it.

use floating::{Obstacle, Trouble};
use model::{
    NodeId,
    api::{FoundProblem, ProblemKind},
};

use super::{CheckContext, list_names};
use crate::cluster::member;

/// The reason and the next step for a member whose report does not arrive.
const SILENT: (&str, &str) = (
    "it is not heard, or has no setting `announcer`",
    "start that node with the setting `announcer`, and allow UDP to the peer port",
);

pub(super) fn check(visit: &CheckContext<'_>) -> Vec<FoundProblem> {
    let config = visit.node.config.borrow().clone();
    let problems = config.floating_ips.iter().filter_map(|(name, entry)| {
        let ip = entry.spec.ip;
        let problem = |what: String, clients: &str, next: &str| {
            FoundProblem::new(
                ProblemKind::FloatingIpDown,
                name.as_str(),
                what,
                clients,
                next,
            )
        };
        let conflict = |mac: [u8; 6]| {
            let mac = mac.map(|byte| format!("{byte:02x}")).join(":");
            format!("another machine ({mac}) answers for {ip}, the floating IP {name}")
        };
        Some(match visit.node.floating.trouble(ip)? {
            Trouble::Conflict(mac) => problem(
                conflict(mac),
                "their connections to this address may reach that machine",
                "remove the address from that machine, for example by stopping keepalived. A node \
                 then takes it",
            )
            .critical(),
            Trouble::UnknownHolder(mac) => problem(
                conflict(mac),
                "not affected if that machine is a member which this node does not hear",
                "compare the MAC address with those of the members (`ip link`)",
            ),
            Trouble::NoCandidate(mut obstacles) => {
                // All nodes must give the same text. The last obstacle is the closest to holding.
                obstacles
                    .sort_unstable_by_key(|(id, obstacle)| (std::cmp::Reverse(*obstacle), *id));
                let reason = |(id, obstacle): &(u64, Obstacle)| {
                    format!(
                        "{} ({})",
                        visit.member.name_of(NodeId(*id)),
                        describe(*obstacle).0
                    )
                };
                let reasons: Vec<String> = obstacles.iter().map(reason).collect();
                let what = format!(
                    "no node can hold {ip}, the floating IP {name}: {}",
                    list_names(&reasons)
                );
                problem(
                    what,
                    "no node answers at this address",
                    describe(obstacles.first()?.1).1,
                )
                .critical()
            }
        })
    });
    problems.collect()
}

/// Checks the addresses that this node holds.
pub(super) fn check_standbys(visit: &CheckContext<'_>) -> Vec<FoundProblem> {
    let (config, me) = (
        visit.node.config.borrow().clone(),
        visit.member.identity.node_id,
    );
    let others = member::others(&visit.member.consensus.cluster().borrow(), me);
    let held = visit.node.floating.held_by(me);
    let addresses = config
        .floating_ips
        .iter()
        .filter(|(_, entry)| held.contains(&entry.spec.ip));
    let problems = addresses.filter_map(|(name, entry)| {
        let ip = entry.spec.ip;
        let obstacles = visit.node.floating.machine.lock().as_ref()?.obstacles(ip);
        let has_standby = obstacles.values().any(Option::is_none);
        let reasons = others.iter().filter_map(|id| match obstacles.get(&id.0) {
            Some(Some(Obstacle::NoTargets)) => Some((*id, describe(Obstacle::NoTargets))),
            _ if has_standby => None,
            Some(obstacle) => obstacle.map(|obstacle| (*id, describe(obstacle))),
            None => Some((*id, SILENT)),
        });
        let (reasons, steps): (Vec<String>, Vec<&str>) = reasons
            .map(|(id, (why, next))| (format!("{} ({why})", visit.member.name_of(id)), next))
            .unzip();
        let (who, clients) = match has_standby {
            true => (
                "not all nodes",
                "not affected; another node holds the address",
            ),
            false => ("no second node", "lose this address if its holder fails"),
        };
        let what = format!(
            "{who} can hold {ip}, the floating IP {name}: {}",
            list_names(&reasons)
        );
        Some(FoundProblem::new(
            ProblemKind::FloatingIpAtRisk,
            name.as_str(),
            what,
            clients,
            *steps.first()?,
        ))
    });
    problems.collect()
}

/// Returns the reason and the next step.
fn describe(obstacle: Obstacle) -> (&'static str, &'static str) {
    match obstacle {
        Obstacle::Stopping => ("it is stopping", "start a node"),
        Obstacle::NotReady => (
            "it is not ready",
            "run `gwnode health` on that machine, which says why",
        ),
        Obstacle::NoListener => (
            "it has no listener on 0.0.0.0 or [::] for this IP version",
            "set `proxy` to [::]:PORT, which serves IPv4 and IPv6, and restart the node",
        ),
        Obstacle::NoAnnouncer => (
            "it has no setting `announcer`",
            "start `gwnode announcer` on each machine, and give its socket to the node in the \
             setting `announcer`",
        ),
        Obstacle::AnnouncerSilent => (
            "its announcer does not answer",
            "start `gwnode announcer` (the unit phalanx-announcer), and check that the node may \
             open its socket",
        ),
        Obstacle::NotAllowed => (
            "the address is not in --allow of its announcer",
            "add the address to --allow (/etc/phalanx/announcer.env), and restart node and \
             announcer: systemctl restart phalanx",
        ),
        Obstacle::NoInterface => (
            "it has no interface with a link in this subnet",
            "choose a host address that the machines reach without a router (`ip route get`), and \
             check their links",
        ),
        Obstacle::Configured => (
            "another program has configured the address on its machine",
            "remove the address there, for example by stopping keepalived. A node then takes it",
        ),
        Obstacle::NoTargets => (
            "it can't connect to targets that another node reaches",
            "check the network between that machine and the targets: gwctl targets",
        ),
        Obstacle::Failed => (
            "its announcer can't add or announce the address",
            "read the log of the announcer",
        ),
    }
}
