use model::cluster::{ClusterMember, Voting};
use proptest::{collection::vec, prelude::*, sample::select};

use super::{
    Fitness::{Current, Late, Lost, Stable},
    *,
};

/// Members with ids from 1 on. Each letter is the zone of one member, and `-` never votes.
fn cluster(zones: &str, voters_max: u32) -> Cluster {
    let node = |zone: char| ClusterMember {
        voting: Voting {
            zone: zone.to_string(),
            never_votes: zone == '-',
            voters_max: Some(voters_max),
        },
        ..ClusterMember::default()
    };
    Cluster {
        nodes: (1..).map(NodeId).zip(zones.chars().map(node)).collect(),
        ..Cluster::default()
    }
}

fn chosen(cluster: &Cluster, voters: &[u64], others: Fitness, lost: &[u64]) -> Vec<u64> {
    let voters = voters.iter().copied().map(NodeId).collect();
    let fitness = |id: NodeId| if lost.contains(&id.0) { Lost } else { others };
    choose(cluster, &voters, Some(NodeId(1)), fitness)
        .into_iter()
        .map(|id| id.0)
        .collect()
}

#[test]
fn the_number_of_voters_is_odd_and_limited() {
    let counts = |max| {
        (1..=8).map(move |nodes| chosen(&cluster(&"a".repeat(nodes), max), &[1], Stable, &[]).len())
    };
    assert!(counts(3).eq([1, 2, 3, 3, 3, 3, 3, 3]));
    assert!(counts(5).eq([1, 2, 3, 3, 5, 5, 5, 5]));
    assert!(counts(7).eq([1, 2, 3, 3, 5, 5, 7, 7]));
    assert!(counts(u32::MAX).eq(counts(7)) && counts(0).eq(counts(3)));
}

#[test]
fn a_new_member_replaces_a_lost_voter_at_once_but_adds_no_vote() {
    let five = cluster("aaaaa", 5);
    assert_eq!(chosen(&five, &[1, 2, 3], Current, &[]), [1, 2, 3]);
    assert_eq!(chosen(&five, &[1, 2, 3], Current, &[2]), [1, 3, 4]);
    assert_eq!(chosen(&five, &[1, 2, 3], Late, &[2]), [1, 2, 3]);
}

#[test]
fn a_new_member_becomes_the_third_voter_at_once() {
    assert_eq!(chosen(&cluster("aaa", 3), &[1, 2], Current, &[]), [1, 2, 3]);
    assert_eq!(
        chosen(&cluster("aaaaa", 5), &[1, 2], Current, &[]),
        [1, 2, 3]
    );
    assert_eq!(chosen(&cluster("aaa", 3), &[1, 2], Late, &[]), [1, 2]);
    assert_eq!(chosen(&cluster("aa", 3), &[1], Current, &[]), [1]);
}

#[test]
fn two_new_members_join_a_single_voter_at_once() {
    assert_eq!(chosen(&cluster("aaa", 3), &[1], Current, &[]), [1, 2, 3]);
    assert_eq!(chosen(&cluster("aaaaa", 5), &[1], Current, &[]), [1, 2, 3]);
    assert_eq!(chosen(&cluster("aaa", 3), &[1], Current, &[3]), [1]);
}

#[test]
fn voters_become_fewer_only_if_that_tolerates_more() {
    let five = cluster("aaaaa", 5);
    let all = [1, 2, 3, 4, 5];
    assert_eq!(chosen(&five, &all, Stable, &[2]), all);
    assert_eq!(chosen(&five, &all, Stable, &[2, 3]), [1, 4, 5]);
    assert_eq!(chosen(&five, &all, Stable, &[2, 3, 4]), [1, 2, 5]);
    assert_eq!(
        chosen(&cluster("aaa", 5), &[1, 2, 3], Stable, &[2, 3]),
        [1, 2, 3]
    );
}

#[test]
fn a_draining_voter_hands_over_and_does_not_get_its_vote_back() {
    let mut cluster = cluster("aaaa", 3);
    cluster.nodes.get_mut(&NodeId(1)).unwrap().presence = Presence::Draining;
    assert_eq!(chosen(&cluster, &[1, 2, 3], Current, &[]), [2, 3, 4]);
    cluster.nodes.get_mut(&NodeId(1)).unwrap().presence = Presence::Running;
    assert_eq!(chosen(&cluster, &[2, 3, 4], Stable, &[]), [2, 3, 4]);
}

#[test]
fn two_sites_and_a_third_voter_survive_the_loss_of_a_site() {
    let sites = cluster("aaabbbw", 3);
    assert_eq!(chosen(&sites, &[1, 2, 3], Stable, &[]), [1, 4, 7]);
    assert_eq!(chosen(&sites, &[1, 4, 7], Stable, &[4]), [1, 5, 7]);
    assert_eq!(chosen(&sites, &[1, 4, 7], Stable, &[4, 5, 6]), [1, 4, 7]);
    assert_eq!(chosen(&sites, &[1, 4, 7], Stable, &[7]), [1, 4, 7]);
    assert_eq!(chosen(&sites, &[1, 2, 7], Current, &[]), [1, 2, 7]);
    assert_eq!(chosen(&sites, &[1, 2, 7], Stable, &[]), [1, 4, 7]);
}

#[test]
fn a_change_of_the_number_of_voters_gives_no_zone_a_majority() {
    assert_eq!(chosen(&cluster("aaabc", 5), &[1], Stable, &[]), [1, 4, 5]);
    assert_eq!(
        chosen(&cluster("aaabc", 5), &[1, 4, 5], Stable, &[]),
        [1, 4, 5]
    );
    assert_eq!(
        chosen(&cluster("aabbc", 5), &[1, 2, 3, 4, 5], Stable, &[3, 4]),
        [1, 3, 5]
    );
}

#[test]
fn a_scale_in_to_one_zone_keeps_the_quorum() {
    let mut cluster = cluster("aaabc", 3);
    cluster.nodes.get_mut(&NodeId(5)).unwrap().presence = Presence::Stopped;
    assert_eq!(chosen(&cluster, &[1, 4, 5], Stable, &[]), [1, 4, 5]);
    cluster.nodes.get_mut(&NodeId(4)).unwrap().presence = Presence::Draining;
    assert_eq!(chosen(&cluster, &[1, 4, 5], Stable, &[]), [1, 2, 3]);
}

#[test]
fn the_removal_of_the_last_member_of_a_zone_frees_its_vote() {
    assert_eq!(
        chosen(&cluster("aab", 3), &[1, 3, 4], Stable, &[]),
        [1, 2, 3]
    );
}

#[test]
fn a_member_that_never_votes_gives_up_its_vote_unless_it_has_the_only_one() {
    assert_eq!(chosen(&cluster("aa--", 3), &[1, 2, 3], Stable, &[]), [1, 2]);
    assert_eq!(
        chosen(&cluster("aaa-", 3), &[1, 2, 3], Stable, &[2]),
        [1, 2, 3]
    );
    assert_eq!(chosen(&cluster("--", 3), &[1], Stable, &[]), [1]);
}

/// A cluster, its voters, and the fitness of its members.
fn situation() -> impl Strategy<Value = (Cluster, BTreeSet<NodeId>, BTreeMap<NodeId, Fitness>)> {
    let fitness = select(vec![Stable, Stable, Current, Late, Lost]);
    let member = (
        select(vec!['a', 'a', 'b', 'c', '-']),
        any::<bool>(),
        fitness,
    );
    (vec(member, 1..14), select(vec![3_u32, 5, 7])).prop_map(|(members, max)| {
        let zones: String = members.iter().map(|member| member.0).collect();
        let numbered = || (1..).map(NodeId).zip(&members);
        let voters: BTreeSet<NodeId> = numbered()
            .filter(|(id, member)| id.0 == 1 || member.1)
            .map(|(id, _)| id)
            .collect();
        let fitness: BTreeMap<NodeId, Fitness> =
            numbered().map(|(id, member)| (id, member.2)).collect();
        (cluster(&zones, max), voters, fitness)
    })
}

proptest! {
    #[test]
    fn no_sequence_of_faults_gives_a_zone_a_majority(
        more in "[abcd]{0,7}",
        max in select(vec![3_u32, 5, 7]),
        events in vec((0..10_u64, select(vec![Stable, Stable, Current, Late, Lost, Lost])), 1..40),
    ) {
        let cluster = cluster(&format!("abc{more}"), max);
        let mut fitness: BTreeMap<NodeId, Fitness> =
            cluster.nodes.keys().map(|id| (*id, Stable)).collect();
        let mut voters = choose(&cluster, &BTreeSet::from([NodeId(1)]), None, |_| Stable);
        for (at, next) in events {
            fitness.insert(NodeId(1 + at % cluster.nodes.len() as u64), next);
            let spare = |voters: &BTreeSet<NodeId>| {
                let healthy = voters.iter().filter(|id| fitness[*id] != Lost).count();
                healthy.checked_sub(voters.len() / 2 + 1)
            };
            // Without a quorum, the voters can't change.
            if spare(&voters).is_none() {
                continue;
            }
            let chosen = choose(&cluster, &voters, None, |id| fitness[&id]);
            prop_assert!(spare(&chosen) >= spare(&voters));
            for zone in ["a", "b", "c", "d"] {
                let in_zone = chosen
                    .iter()
                    .filter(|id| cluster.nodes[*id].voting.zone == zone)
                    .count();
                prop_assert!(
                    2 * in_zone < chosen.len(),
                    "{:?} became {:?}",
                    voters,
                    chosen
                );
            }
            voters = chosen;
        }
    }

    #[test]
    fn only_fit_members_get_a_vote((cluster, voters, fitness) in situation()) {
        let chosen = choose(&cluster, &voters, None, |id| fitness[&id]);
        let may_vote = |id: &NodeId| !cluster.nodes[id].voting.never_votes;
        prop_assert!(
            chosen
                .difference(&voters)
                .all(|id| may_vote(id) && fitness[id] <= Current)
        );
        prop_assert!(chosen.len() >= voters.iter().filter(|id| may_vote(id)).count().clamp(1, 3));
        if chosen != voters || voters.iter().any(may_vote) {
            prop_assert!(chosen.iter().all(may_vote));
            prop_assert!(chosen.len() <= cluster.voters_max());
            prop_assert!(chosen.len() == 2 || chosen.len() % 2 == 1);
        }
    }

    #[test]
    fn a_choice_is_final_while_nothing_changes((cluster, voters, fitness) in situation()) {
        let chosen = choose(&cluster, &voters, None, |id| fitness[&id]);
        let again = choose(&cluster, &chosen, None, |id| fitness[&id]);
        // A vote makes a new member count as proven, which can allow two more voters. A late
        // member without its vote is no candidate, which can leave two fewer.
        prop_assert!(again == chosen || again.len() != chosen.len());
        prop_assert_eq!(choose(&cluster, &again, None, |id| fitness[&id]), again);
    }

    #[test]
    fn a_change_never_tolerates_fewer_failures((cluster, voters, fitness) in situation()) {
        let spare = |voters: &BTreeSet<NodeId>| {
            let healthy = voters.iter().filter(|id| fitness[*id] != Lost).count();
            healthy.checked_sub(voters.len() / 2 + 1)
        };
        let is_allowed = voters.len() >= 3
            && voters.len() <= cluster.voters_max()
            && voters
                .iter()
                .all(|id| !cluster.nodes[id].voting.never_votes);
        let chosen = choose(&cluster, &voters, None, |id| fitness[&id]);
        prop_assert!(!is_allowed || spare(&chosen) >= spare(&voters));
    }

    #[test]
    fn no_zone_has_two_voters_more_than_a_zone_with_a_stable_spare(
        (cluster, voters, fitness) in situation(),
    ) {
        let chosen = choose(&cluster, &voters, None, |id| fitness[&id]);
        let zone = |id: &NodeId| cluster.nodes[id].voting.zone.clone();
        let beside = |id: &NodeId| {
            chosen
                .iter()
                .filter(|other| zone(other) == zone(id))
                .count()
        };
        let is_spare =
            |id: &&NodeId| !chosen.contains(*id) && fitness[*id] == Stable && zone(id) != "-";
        for spare in cluster.nodes.keys().filter(is_spare) {
            let is_full = beside(spare) >= chosen.len() / 2;
            prop_assert!(chosen.iter().all(|id| beside(id) <= beside(spare) + 1));
            prop_assert!(is_full || chosen.iter().all(|id| fitness[id] != Lost));
        }
    }
}
