"""Upgrades clusters with a full history, and checks that all replicas stay identical.

The previous release forms each cluster. Several owners then change routes, consumers and API keys
until the history drops changes. More changes follow while a node is down, while it starts, and
after that. At each stage, all nodes must have the same history, audit log, config and quota usage.

Each cluster has three nodes, at feature level 2 or 3. They are upgraded with the followers first,
with the leader first, and all at once.

A smoke run only restarts one node of a small cluster, with the same build.

At level 2, one more upgrade runs while a member is off. In another, a member lacks level 3, so the
new node must stop and name that member. No run fills the store of quotas.
"""
import argparse
import contextlib
import itertools
import shutil
import signal
from pathlib import Path

from harness.nodes import find_leader, form_cluster
from harness.processes import Failure, check, repeating, scope, temporary_path, until
from harness.releases import NEW, ReleaseNode, add_old_option, prepare_old_release
from harness.replicas import State, Workload, find_differences, read_state
from harness.report import show
from harness.sizes import size

# The lowest feature level at which this build runs, and the first version that supports it.
BASE_LEVEL, BASE_VERSION = 3, "0.4.0"
# The previous release also runs at this level. A node of this build has it raised.
LOW_LEVEL = 2
# With this environment, a debug build of the previous release supports only the low level.
ONLY_LOW_LEVEL = {"PHALANX_FEATURE_LEVEL": str(LOW_LEVEL)}
# The history keeps 1,000 changes, and from level 3 on as many changes of only consumers.
FILL_ROUNDS = size(1_050, 5)
STAGE_ROUNDS = size(25, 1)
DIFFERENCES_SHOWN = 10


class Cluster:
    """Three nodes of the previous release at this feature level, with a full history."""

    def __init__(self, old: Path, level: int) -> None:
        self.old = old
        self.comparisons = 0
        self.nodes = [ReleaseNode(old, {"PHALANX_FEATURE_LEVEL": str(level)}) for _ in range(3)]
        form_cluster(self.nodes)
        if level == LOW_LEVEL:
            for node in self.nodes:
                node.switch_to(old)
                find_leader(self.nodes)

        self.workload = Workload(self.nodes[0])
        self.workload.run(self.nodes, FILL_ROUNDS)
        history = self.nodes[0].call("GET", "/v1/history?team=busy")
        check(size(history["since"] > 0, True), "the history has dropped no change, so it is not full")
        self.compare("the previous release", level)

        # Filling the history takes long, so all trials begin with a copy of this state.
        self.stop_all()
        self.saved_data = [shutil.copytree(node.data, temporary_path("saved")) for node in self.nodes]
        self.saved_usage = self.workload.admitted.copy()

    def reset(self) -> None:
        """Starts the previous release on all nodes, with the state from before the first trial."""
        for node in self.nodes:
            node.stop()
        for node, saved in zip(self.nodes, self.saved_data, strict=True):
            shutil.rmtree(node.data)
            shutil.copytree(saved, node.data)
        self.workload.admitted = self.saved_usage.copy()
        self.start(self.nodes, self.old)

    def stop_all(self) -> None:
        for node in self.nodes:
            node.popen.send_signal(signal.SIGTERM)
        for node in self.nodes:
            node.popen.wait()

    def start(self, nodes: list[ReleaseNode], build: Path) -> None:
        for node in nodes:
            node.launch(build)
        for node in nodes:
            node.wait_until_ready()

    def others(self, node: ReleaseNode) -> list[ReleaseNode]:
        return [other for other in self.nodes if other is not node]

    def leader_first(self) -> list[ReleaseNode]:
        leader = find_leader(self.nodes)
        return [leader, *self.others(leader)]

    def change(self, nodes: list[ReleaseNode]) -> None:
        self.workload.run(nodes, STAGE_ROUNDS)

    def stop_and_change(self, node: ReleaseNode) -> None:
        """Shuts a node down, and makes changes that it will have to catch up on."""
        node.stop(signal.SIGTERM)
        self.change(self.others(node))

    def replace(self, node: ReleaseNode, build: Path, is_frozen: bool = False) -> None:
        """Gives a node another build. It starts during a freeze, or else during further changes."""
        other = self.others(node)[0]

        def try_change() -> None:
            # A change can fail during an election. The replicas must agree on it in either case.
            with contextlib.suppress(Failure):
                self.workload.change(other)

        self.stop_and_change(node)
        if is_frozen:
            other.gwctl("cluster", "freeze", "upgrade")
            node.switch_to(build)
            self.wait_for_level(BASE_LEVEL, self.nodes)
            check(node.status().get("freeze"), "the freeze has ended")
            other.gwctl("cluster", "unfreeze")
        else:
            with repeating(try_change, 0.02):
                node.switch_to(build)
        self.change(self.nodes)

    def wait_for_level(self, level: int, nodes: list[ReleaseNode]) -> None:
        def has_level() -> bool:
            levels = [node.status()["feature_level"] for node in nodes]
            check(set(levels) == {level}, f"the nodes report the feature levels {levels}, and not {level}")
            return True

        until(has_level, 30)

    def compare(self, stage: str, level: int = BASE_LEVEL) -> State:
        """Checks that all nodes have this feature level and the same state. Returns that state."""
        def read_common_state() -> State:
            first, *rest = [read_state(node) for node in self.nodes]
            for number, state in enumerate(rest, 2):
                check_equal(first, state, f"{stage}: the nodes 1 and {number} differ")
            return first

        self.wait_for_level(level, self.nodes)
        # A smoke run does not wait until the nodes store their counts.
        for node in size(self.nodes, []):
            self.workload.wait_until_replicated(node)
        # The cluster can add an event between two reads. Replicas that have diverged stay so.
        state = until(read_common_state, 20)
        self.comparisons += 1
        events = len(state["audit?limit=100000"]["items"])
        show(f"  {stage}", f"identical at level {level}, with {events:,} events")
        return state


def check_equal(first: State, second: State, message: str) -> None:
    differences = list(itertools.islice(find_differences(first, second), DIFFERENCES_SHOWN))
    check(not differences, "\n".join([message, *differences]))


def roll(cluster: Cluster, order: list[ReleaseNode], is_frozen: bool) -> None:
    """Upgrades the nodes in this order. Then one node goes back, and follows a new leader."""
    for done, node in enumerate(order[:size(3, 1)], 1):
        cluster.replace(node, NEW, is_frozen and done == 1)
        cluster.compare(f"{done} of 3 nodes upgraded")
    if cluster.old != NEW:
        order[0].take_lead(cluster.nodes)
        cluster.replace(order[-1], cluster.old)
        cluster.compare("one node is back at the previous release")


def followers_first(cluster: Cluster) -> None:
    roll(cluster, cluster.leader_first()[::-1], is_frozen=False)


def leader_first_during_a_freeze(cluster: Cluster) -> None:
    roll(cluster, cluster.leader_first(), is_frozen=True)


def all_at_once_with_a_lagging_node(cluster: Cluster) -> None:
    *current, lagging = cluster.leader_first()
    cluster.stop_and_change(lagging)
    cluster.workload.wait_until_replicated(current[0])
    before = read_state(current[0])

    cluster.stop_all()
    # As after a reboot, this node must rebuild its store from the snapshot and the log.
    shutil.rmtree(current[1].data / "store")
    cluster.start([lagging, *current], NEW)

    # No node of the previous release is left, so its last state is the reference.
    after = cluster.compare("all nodes upgraded")
    events = after["audit?limit=100000"]["items"]
    newest = before["audit?limit=100000"]["items"][0]["number"]
    events[:] = [event for event in events if event["number"] <= newest]
    check_equal(before, after, "the upgrade has changed the state")

    cluster.change(cluster.nodes)
    cluster.compare("after further changes")


def a_member_stays_off(cluster: Cluster) -> None:
    leader, node, absent = cluster.leader_first()
    # The node that has missed changes can't win the next election.
    cluster.stop_and_change(node)
    cluster.stop_all()

    # An old leader does not raise the level without the absent member, so the new build follows it at the low level.
    cluster.start([leader], cluster.old)
    cluster.start([node], NEW)
    until(lambda: node.call("GET", "/v1/history?consistency=linearizable"))
    cluster.change([leader, node])
    cluster.wait_for_level(LOW_LEVEL, [leader, node])

    leader.switch_to(NEW)
    cluster.wait_for_level(BASE_LEVEL, [leader, node])
    cluster.change([leader, node])
    absent.switch_to(cluster.old)
    cluster.compare("the absent member is back, with the previous release")


def a_member_lacks_the_base_level(cluster: Cluster) -> None:
    _, outdated, node = cluster.leader_first()
    outdated.switch_to(cluster.old, ONLY_LOW_LEVEL)
    find_leader(cluster.nodes)
    # All nodes have the name of this machine, so messages add the id.
    name = "{name}#{id}".format_map(outdated.member())

    cluster.stop_and_change(node)
    node.launch(NEW)
    status = node.popen.wait(timeout=120)
    error = node.log.read_text().splitlines()[-1]
    show(f"  the new build stops with status {status}", error)
    check(status == 78, "the new build must stop with status 78, after which systemd does not restart it")
    check(name in error and BASE_VERSION in error, f"the error must name the member {name} and version {BASE_VERSION}")

    cluster.replace(node, cluster.old)
    cluster.compare("the previous release runs on that data again", LOW_LEVEL)

    outdated.switch_to(cluster.old)
    find_leader(cluster.nodes)
    cluster.replace(node, NEW)
    cluster.compare(f"the upgrade, once all members have {BASE_VERSION}")


UPGRADES = [followers_first, leader_first_during_a_freeze, all_at_once_with_a_lagging_node]
# The trials, by the feature level at which they begin.
TRIALS = size({BASE_LEVEL: UPGRADES, LOW_LEVEL: [*UPGRADES, a_member_stays_off, a_member_lacks_the_base_level]},
              {BASE_LEVEL: [followers_first]})


def add_options(parser: argparse.ArgumentParser) -> None:
    add_old_option(parser)
    parser.add_argument("--level", type=int, choices=TRIALS, help="begin only at this feature level")


def prepare(options: argparse.Namespace) -> tuple[Path]:
    return (prepare_old_release(options),)


def upgrades(options: argparse.Namespace, old: Path) -> None:
    completed = comparisons = 0
    for level in [options.level] if options.level else TRIALS:
        with scope():
            print(f"a full history at level {level}", flush=True)
            cluster = Cluster(old, level)
            for trial in TRIALS[level]:
                print(f"{trial.__name__}, from level {level}", flush=True)
                cluster.reset()
                trial(cluster)
                completed += 1
            comparisons += cluster.comparisons
    print(f"identical replicas at all {comparisons} stages of {completed} upgrades")


PARTS = [upgrades]
