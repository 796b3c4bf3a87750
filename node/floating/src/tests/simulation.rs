//! Random faults. `FLOATING_RUNS` sets the number of runs, and `PHALANX_SEED` their first seed.

use super::world::{STEP_MS, World};
use crate::Obstacle;

/// The time after the last fault in which an address may have no holder, or several.
const RECOVERY_MS: u64 = 3_000;

fn inject_fault(world: &mut World) {
    let count = world.nodes.len() as u64;
    let id = 1 + world.below(count);
    let other = 1 + world.below(count);
    match world.below(14) {
        0 => world.kill(id),
        1 => world.start(id),
        2 => world.node(id).is_paused ^= true,
        3 => world.node(id).is_unplugged ^= true,
        4 => world.cuts.push((id, other)),
        5 => world.cuts.extend((1..=count).map(|from| (from, id))),
        6 => world.cuts.extend(
            (1..=id)
                .flat_map(|low| (id + 1..=count).flat_map(move |high| [(low, high), (high, low)])),
        ),
        7 => world.loss_percent = world.below(80),
        8 => world.node(id).obstacle = Some(Obstacle::Stopping),
        9 => world.node(id).obstacle = Some(Obstacle::NotReady),
        10 if world.node(id).obstacle.is_none() => world.kill_announcer(id),
        11 => world.node(id).better = (1..id).collect(),
        12 => world.node(id).has_long_request = true,
        _ => end_faults(world),
    }
}

fn end_faults(world: &mut World) {
    world.cuts = Vec::new();
    world.loss_percent = 0;
    for id in 1..=world.nodes.len() as u64 {
        let node = world.node(id);
        node.is_paused = false;
        node.is_unplugged = false;
        node.obstacle = None;
        node.has_long_request = false;
        node.better.clear();
        if node.machine.is_none() {
            world.start(id);
        }
    }
}

fn simulate(seed: u64) {
    let mut world = World::new(seed, 1, 1, 1);
    let nodes = 1 + world.below(7);
    let ips = 1 + world.below(6);
    let voters = nodes.min(3 + 2 * world.below(2));
    let mut world = World::new(
        world.below(u32::MAX.into()),
        nodes,
        voters,
        u8::try_from(ips).unwrap(),
    );
    for id in 1..=nodes {
        world.node(id).is_busy = world.below(3) == 0;
    }
    for _ in 0..=world.below(12) {
        let wait_ms = world.below(3_000);
        world.run(wait_ms);
        inject_fault(&mut world);
    }

    let wait_ms = world.below(6_000);
    world.run(wait_ms);
    end_faults(&mut world);
    world.run(RECOVERY_MS);

    for _ in 0..20_000 / STEP_MS {
        for ip in world.ips.iter().copied() {
            let holders = world.holders(ip);
            let now = world.now;
            if !(holders.is_empty() && world.is_being_passed(ip)) {
                assert_eq!(
                    holders.len(),
                    1,
                    "seed {seed}, at {now} ms: {ip} is on {holders:?}"
                );
                assert_eq!(
                    world.server(ip),
                    Some(holders[0]),
                    "seed {seed}, at {now} ms: {ip} is not announced"
                );
            }
        }
        world.step();
    }

    let loads = world.loads();
    assert!(
        loads[loads.len() - 1] - loads[0] <= 1,
        "seed {seed}: the nodes hold {loads:?}"
    );
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn after_any_faults_each_address_has_one_holder_and_the_nodes_are_even() {
    let first = proptest::selected_seed().unwrap_or_default();
    let runs = std::env::var("FLOATING_RUNS").map_or(500, |runs| runs.parse().unwrap());
    for run in 0..runs {
        simulate(first.wrapping_add(run));
    }
}
