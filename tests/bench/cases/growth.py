"""Memory and disk space of a leader and a follower during large changes, and over many revisions."""
import json
import shutil
import time
from pathlib import Path

from harness.nodes import GWNODE, Node, find_leader, many_routes, route, start_cluster, upstream
from harness.processes import Failure, check, run, temporary_file, until
from harness.report import print_heading, print_row
from harness.sizes import add_size, size

# A node returns memory when the threads of a change end, after 10 s without work.
SETTLE_S = size(15, 0)


def add_options(parser):
    add_size(parser, "--consumers", 100_000, 300, "consumers in a document")
    add_size(parser, "--routes", 50_000, 10, "routes in a document")
    add_size(parser, "--replacements", 150, 2, "changes of 4 MB")
    add_size(parser, "--revisions", 40_000, 8, "small changes")


def start_pair():
    """Returns the leader and the follower of a new cluster."""
    nodes = start_cluster(2)
    leader = find_leader(nodes)
    return [leader, *(node for node in nodes if node is not leader)]


def change(node, operation, body):
    """Makes a change, and returns its revision. On a slow machine, it may still be in progress."""
    revision = node.call("GET", "/v1/cluster")["revision"] + 1
    try:
        node.call("POST", f"/v1/{operation}?timeout=60s&unprotect=all-objects", body)
    except Failure as failure:
        check("unknown_outcome" in str(failure), failure)
    return revision


def apply(node, prune=False, **sections):
    return change(node, "apply", {"document": json.dumps({"version": 1, **sections}), "prune": prune})


def wait_for(nodes, revision):
    until(lambda: all(node.metric("config_installed_revision") >= revision for node in nodes), 300)


def has_stored_all(node):
    """True if the node has written all changes to its store."""
    return node.metric("raft_applied_index") == node.metric("raft_last_log_index")


def measure(what, nodes, make_change):
    """Reports the memory of the nodes for a change, which returns its revision."""
    for node in nodes:
        # Resets the peak: see proc_pid_clear_refs(5).
        Path(f"/proc/{node.pid}/clear_refs").write_text("5")
    return report(what, nodes, make_change())


def report(what, nodes, revision):
    """Shows the peak memory of the nodes until they serve a revision, and their memory afterwards."""
    wait_for(nodes, revision)
    for node in nodes:
        until(lambda: has_stored_all(node), 300)
    time.sleep(SETTLE_S)
    peaks = [node.memory_mb("VmHWM") for node in nodes]
    columns = peaks, [node.memory_mb() for node in nodes], [node.memory_mb("RssAnon") for node in nodes]
    print_row(what, *("; ".join(f"{mb:.0f}" for mb in column) for column in columns))
    return max(peaks)


def large_changes(what, **sections):
    nodes = start_pair()
    leader, follower = nodes
    print_heading(what, "peak of leader; follower, MB", f"{SETTLE_S} s later, MB", "without mapped files, MB")
    report("empty", nodes, 0)
    applying = measure("apply", nodes, lambda: apply(leader, **sections))
    backup = temporary_file("backup", leader.admin().fetch("/v1/cluster/backup"))
    applied = leader.call("GET", "/v1/cluster")["revision"]
    follower.restart()
    restarting = report("restart of the follower", [follower], applied)
    measure("prune", nodes, lambda: apply(leader, prune=True))
    measure("revert", nodes, lambda: change(leader, "revert", {"revision": applied + 1}))

    # The log of a restored cluster begins after its snapshot, so a new node gets the snapshot.
    for node in nodes:
        node.stop()
        shutil.rmtree(node.data)
    run(GWNODE, "restore", backup, "--data", leader.data, "--advertise", leader.peer_address)
    leader.start()
    report("first start after a restore", [leader], applied)
    token = until(lambda: leader.call("POST", "/v1/cluster/tokens", {}))["token"]
    joining = Node()
    joining.call("POST", "/v1/cluster/join", {"address": leader.peer_address, "token": token})
    report("a new node installs a snapshot", [joining], applied)
    print_row("apply / restart", f"{applying / restarting:.2f} ×", "", "")


def consumers(options):
    large_changes(f"{options.consumers:,} consumers", consumers={f"c{n}": {} for n in range(options.consumers)})


def routes(options):
    large_changes(f"{options.routes:,} routes", upstreams={"origin": upstream(1)}, routes=many_routes(options.routes))


def print_usage(what, node):
    disk = (int(run("du", "-sB1", node.data / folder, statuses=(0, 1)).stdout.split()[0]) / 1e6
            for folder in ("log", "snapshots", "store"))
    print_row(what, *(f"{mb:.0f}" for mb in (*disk, node.memory_mb("RssAnon"))))


def print_usage_heading(what):
    print_heading(what, "log, MB", "snapshot, MB", "store, MB", "memory without mapped files, MB")


def disk(options):
    nodes = start_pair()
    print_usage_heading("200 routes of 20 KB are replaced (follower)")
    for count in range(1, options.replacements + 1):
        respond = {"status": 200, "body": f"{count:>20}" * 1_000}
        wait_for(nodes, apply(nodes[0], routes={f"r{n}": route(f"/{n}", respond=respond) for n in range(200)}))
        if count % max(options.replacements // 6, 1) == 0:
            print_usage(f"{count} times", nodes[1])
    apply(nodes[0], prune=True)
    # The history keeps the old versions for 1,000 changes.
    change_often(nodes, range(size(1_001, 1)))
    time.sleep(SETTLE_S)
    print_usage("a prune, and 1,001 small changes", nodes[1])


def change_often(nodes, numbers):
    admin = nodes[0].admin()
    for n in numbers:
        spec = route(f"/{n % 100}", respond={"status": 200, "body": str(n)})
        written = admin.call("PUT", f"/v1/routes/small{n % 100}", spec)
    wait_for(nodes, written["revision"])


def revisions(options):
    nodes, step = start_pair(), options.revisions // 8
    print_usage_heading("small changes (leader)")
    for first in range(0, options.revisions, step):
        change_often(nodes, range(first, first + step))
        print_usage(f"{first + step:,}", nodes[0])


PARTS = [consumers, routes, disk, revisions]
