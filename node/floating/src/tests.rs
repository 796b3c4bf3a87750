//! The promises, one by one, in simulated time.

mod simulation;
mod world;

use std::net::IpAddr;

use self::world::{GRACE_MS, World};
use crate::{HandoverStep, NodeId, Obstacle, Trouble};

/// Returns clusters with different timings, each with an address and its holder.
fn clusters(nodes: u64, ips: u8) -> impl Iterator<Item = (World, IpAddr, NodeId)> {
    (0..20).map(move |seed| {
        let mut world = World::new(seed, nodes, nodes, ips);
        world.run(15_000 + seed * 30);
        world.takes.clear();
        let ip = world.ips[0];
        let holder = world.server(ip).unwrap();
        (world, ip, holder)
    })
}

fn takeover_ms(world: &mut World, ip: IpAddr, holder: NodeId) -> u64 {
    world.run_until(|world| world.server(ip).is_some_and(|server| server != holder))
}

fn trouble(world: &World, ip: IpAddr) -> Option<Trouble> {
    world
        .nodes
        .values()
        .find_map(|node| node.machine.as_ref()?.trouble(ip))
}

#[test]
fn another_node_answers_within_2_s_also_without_a_majority() {
    let faults: [fn(&mut World, NodeId); 4] = [
        World::kill,
        World::kill_announcer,
        |world, id| world.node(id).is_paused = true,
        |world, id| world.node(id).is_unplugged = true,
    ];
    for (fault, (nodes, limit_ms)) in faults
        .into_iter()
        .flat_map(|fault| [(fault, (3, 1_200)), (fault, (2, 1_700))])
    {
        for (mut world, ip, holder) in clusters(nodes, 1) {
            fault(&mut world, holder);
            assert!(takeover_ms(&mut world, ip, holder) <= limit_ms);
            let server = world.server(ip);
            assert_eq!(world.run_until(|world| world.server(ip) != server), 60_000);
            assert_eq!(trouble(&world, ip), None);
        }
    }
}

#[test]
fn the_return_of_an_unplugged_or_paused_node_moves_nothing() {
    for ((mut world, ip, _), id) in clusters(3, 1).zip((1..=3).cycle()) {
        for is_pause in [false, true] {
            let node = world.node(id);
            node.is_paused = is_pause;
            node.is_unplugged = !is_pause;
            world.run(8_000);
            let server = world.server(ip).unwrap();
            let node = world.node(id);
            node.is_paused = false;
            node.is_unplugged = false;
            assert!(world.run_until(|world| world.holders(ip) == [server]) <= 1_000);
            world.run(1_000);
            assert_eq!(
                world.run_until(|world| world.server(ip) != Some(server)),
                60_000
            );
        }
    }
}

#[test]
fn a_holder_that_hears_no_other_node_loses_the_address_although_it_answers_probes() {
    for is_heard in [false, true] {
        for (mut world, ip, holder) in clusters(3, 1) {
            world.cuts.extend((1..=3).map(|other| (other, holder)));
            world
                .cuts
                .extend((1..=3).filter(|_| !is_heard).map(|other| (holder, other)));
            assert!(takeover_ms(&mut world, ip, holder) <= 3_000);
            world.run(30_000);
            assert_eq!((world.holders(ip).len(), world.takes.len()), (1, 1));
            assert!(matches!(
                trouble(&world, ip),
                Some(Trouble::UnknownHolder(_))
            ));
        }
    }
}

#[test]
fn a_cut_between_two_nodes_or_between_all_nodes_moves_nothing() {
    for (mut world, ip, holder) in clusters(3, 1) {
        let other = holder % 3 + 1;
        let all = (1..=3)
            .flat_map(|from| (1..=3).map(move |to| (from, to)))
            .collect();
        for cuts in [
            vec![(holder, other), (other, holder)],
            Vec::new(),
            all,
            Vec::new(),
        ] {
            world.cuts = cuts;
            world.run(10_000);
            assert_eq!(world.holders(ip), [holder]);
            assert!(matches!(
                trouble(&world, ip),
                None | Some(Trouble::UnknownHolder(_))
            ));
        }
        assert_eq!(world.takes, []);
    }
}

#[test]
fn the_last_node_holds_all_addresses_and_spreading_moves_only_the_surplus() {
    for (mut world, _, _) in clusters(3, 7) {
        assert_eq!(world.loads(), [2, 2, 3]);
        for id in 1..=3 {
            world.kill(id);
        }
        world.start(3);
        assert!(world.run_until(|world| world.loads() == [0, 0, 7]) <= 1_500);
        world.takes.clear();
        for id in 1..=2 {
            world.start(id);
        }
        world.run(9_900);
        assert_eq!(world.takes, []);
        world.run(30_000);
        assert_eq!((world.loads(), world.takes.len()), (vec![2, 2, 3], 4));
    }
}

#[test]
fn a_handover_takes_its_steps_in_order_and_waits_for_connections() {
    use HandoverStep::{Close, Drain, Notify};
    for ((mut world, ip, holder), is_busy) in clusters(3, 1).zip([false, true].into_iter().cycle())
    {
        let node = world.node(holder);
        node.obstacle = Some(Obstacle::Stopping);
        node.is_busy = is_busy;
        let start = world.now;
        let mut steps = Vec::new();
        while world.holders(ip) == [holder] {
            steps.extend(
                world.nodes[&holder]
                    .machine
                    .as_ref()
                    .unwrap()
                    .steps()
                    .into_values(),
            );
            world.step();
        }

        steps.dedup();
        let (expected, duration) = if is_busy {
            (&[Notify, Drain, Close][..], 3_500..3_900)
        } else {
            (&[Notify, Drain][..], 1_250..1_400)
        };
        assert!(
            steps == expected && duration.contains(&(world.now - start)),
            "{steps:?}"
        );
        assert!(takeover_ms(&mut world, ip, holder) <= 50);
    }
}

#[test]
fn a_stopping_node_keeps_its_address_while_no_other_node_can_hold_it() {
    for (mut world, ip, holder) in clusters(3, 1) {
        world.node(holder).obstacle = Some(Obstacle::Stopping);
        world.run(500);
        for id in 1..=3 {
            world.node(id).obstacle = Some(Obstacle::Stopping);
        }
        assert_eq!(
            world.run_until(|world| world.server(ip) != Some(holder)),
            60_000
        );
        assert!(
            world.nodes[&holder]
                .machine
                .as_ref()
                .unwrap()
                .steps()
                .is_empty()
        );
    }
}

#[test]
fn the_address_of_another_machine_is_reported_and_taken_when_it_becomes_free() {
    let mut world = World::new(1, 3, 3, 1);
    let ip = world.ips[0];
    let conflict = Some(Trouble::Conflict([99; 6]));
    world.foreign.push(ip);
    world.run(3_000);
    assert_eq!(
        world.run_until(|world| trouble(world, ip) != conflict || !world.takes.is_empty()),
        60_000
    );
    world.foreign.clear();
    assert!(world.run_until(|world| world.server(ip).is_some()) <= 1_500);
    world.run(100);
    assert_eq!(trouble(&world, ip), None);

    // The holder also finds a machine that does not announce the address.
    world.run(10_000);
    world.foreign.push(ip);
    assert!(world.run_until(|world| trouble(world, ip) == conflict) <= 15_000);
    assert!(world.server(ip).is_some());
}

#[test]
fn without_a_candidate_each_node_gives_its_reason() {
    let (mut world, ip, _) = clusters(2, 1).next().unwrap();
    world.node(1).obstacle = Some(Obstacle::NotAllowed);
    world.node(2).obstacle = Some(Obstacle::NoInterface);
    world.run(3_000);
    let expected = vec![(2, Obstacle::NoInterface), (1, Obstacle::NotAllowed)];
    assert_eq!(
        (world.holders(ip), trouble(&world, ip)),
        (vec![], Some(Trouble::NoCandidate(expected)))
    );
}

#[test]
fn a_node_that_reaches_fewer_targets_holds_an_address_only_without_a_better_node() {
    for (mut world, ip, holder) in clusters(3, 1) {
        let better = holder % 3 + 1;
        world.node(holder).better = vec![better];
        world.run(30_000);
        assert_eq!(world.takes, [(ip, better)]);
        world.node(better % 3 + 1).better = vec![better];
        world.run(1_000);
        world.kill(better);
        assert!(takeover_ms(&mut world, ip, better) <= 3_000);
    }
}

#[test]
fn a_longer_timeout_outlasts_a_pause_and_lost_frames() {
    for seed in 0..20 {
        let mut world = World::new(seed, 3, 3, 1);
        world.timeout_ms = 5_000;
        for id in 1..=3 {
            world.start(id);
        }
        world.run(15_000);
        world.takes.clear();

        let ip = world.ips[0];
        let holder = world.server(ip).unwrap();
        for fault in [(true, false), (false, false), (false, true), (false, false)] {
            let node = world.node(holder);
            (node.is_paused, node.is_unplugged) = fault;
            world.run(4_000);
        }
        assert_eq!((world.server(ip), world.takes.len()), (Some(holder), 0));
        world.kill(holder);
        assert!(takeover_ms(&mut world, ip, holder) <= 5_200);
    }
}

#[test]
fn spreading_waits_for_long_requests_within_a_bound_and_a_fault_does_not() {
    for (has_long_request, obstacle, limit_ms) in [
        (false, None, 2_000),
        (true, Some(Obstacle::NotReady), 2_000),
        (true, None, 45_000),
    ] {
        let mut world = World::new(1, 2, 2, 2);
        world.kill(2);
        world.run(5_000);
        world.node(1).has_long_request = true;
        world.start(2);
        world.run(30_000);
        assert_eq!(world.loads(), [0, 2]);
        let node = world.node(1);
        node.has_long_request = has_long_request;
        node.obstacle = obstacle;
        assert!(world.run_until(|world| world.takes.iter().any(|(_, id)| *id == 2)) <= limit_ms);
    }
}

/// True while the node holds the address, and accepts new connections to it.
fn accepts_connections(world: &World, id: NodeId, ip: IpAddr) -> bool {
    let steps = world.nodes[&id].machine.as_ref().unwrap().steps();
    world.server(ip) == Some(id)
        && steps
            .get(&ip)
            .is_none_or(|step| *step == HandoverStep::Notify)
}

#[test]
fn a_stopping_holder_accepts_connections_while_it_waits_for_long_requests_within_grace() {
    let lengths_ms = [0, 3_000, 7_000, GRACE_MS, 60_000].into_iter().cycle();
    for ((mut world, ip, holder), request_ms) in clusters(3, 1).zip(lengths_ms) {
        let node = world.node(holder);
        node.obstacle = Some(Obstacle::Stopping);
        node.has_long_request = true;
        node.is_busy = true;

        let start = world.now;
        while accepts_connections(&world, holder, ip) {
            let has_long_request = world.now < start + request_ms;
            world.node(holder).has_long_request = has_long_request;
            world.step();
        }

        // The first step of a handover goes on for 1 s after the last long request.
        let accepted_ms = world.now - start;
        let expected_ms = GRACE_MS.min(request_ms + 1_000);
        assert!(
            accepted_ms.abs_diff(expected_ms) <= 150,
            "{request_ms}: {accepted_ms}"
        );
        // Clients repeat a dropped SYN after 3 s.
        assert!(takeover_ms(&mut world, ip, holder) <= 2_900);
    }
}

#[test]
fn a_stop_during_a_postponed_handover_waits_for_the_whole_grace() {
    let mut world = World::new(1, 2, 2, 2);
    world.kill(2);
    world.run(5_000);
    world.node(1).has_long_request = true;
    world.start(2);
    world.run(30_000);

    world.node(1).obstacle = Some(Obstacle::Stopping);
    let accepted_ms = world.run_until(|world| {
        !world
            .ips
            .iter()
            .all(|ip| accepts_connections(world, 1, *ip))
    });
    assert!(accepted_ms.abs_diff(GRACE_MS) <= 150, "{accepted_ms}");
}
