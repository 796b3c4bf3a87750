"""Bans, address lists and blocks: how fast they work, and how much memory a list needs.

The clients are on loopback. The nodes take them for a trusted proxy, so `X-Forwarded-For` gives the address.
"""
import argparse
import ipaddress
import itertools
import statistics
import time

from harness import sizes
from harness.addresses import BEHIND_PROXY, coming_from, generate_networks, write_list
from harness.bans import BASIC, ban, encode_login, store_user, wait_until_limits_are_shared
from harness.nodes import Node, find_leader, form_cluster, route, start_node, time_until_refused
from harness.processes import check
from harness.report import print_heading, print_row, show, summarize, time_ms
from harness.sizes import add_size, size

LIMIT = 10
DENY_LIST = {"type": "ip", "deny": [{"list": "drop"}]}
# The time in which an allocator returns free memory.
IDLE_S = size(15, 0)


def add_options(parser: argparse.ArgumentParser) -> None:
    add_size(parser, "--networks", 500_000, 100, "networks in the list")
    add_size(parser, "--repeats", 5, 1, "replacements of the list, and blocks")
    add_size(parser, "--guessers", 100, 1, "guessers, one after the other")


def deny_list(node: Node, networks: list[str]) -> None:
    """Stores the list `drop`, and denies it on the route `/list` with the policy `list`."""
    node.gwctl("address-list", "set", "drop", write_list(networks))
    node.apply(policies={"list": DENY_LIST}, routes={"list": route("/list", policies=["list"])})
    check(node.client().status("/list", coming_from(networks[0])) == 403, "the list does not deny")


def prepare(_options: argparse.Namespace) -> tuple[list[Node]]:
    nodes = [Node(*BEHIND_PROXY) for _ in range(3)]
    form_cluster(nodes)
    return (nodes,)


def find_follower(nodes: list[Node]) -> Node:
    leader = find_leader(nodes)
    return next(node for node in nodes if node is not leader)


def guesser(options: argparse.Namespace, nodes: list[Node]) -> None:
    store_user(nodes[0])
    nodes[0].apply(policies={"ban": ban(LIMIT), "staff": BASIC},
                   routes={"login": route("/login", policies=["ban", "staff"])})
    wait_until_limits_are_shared(nodes)
    clients = [node.client() for node in nodes]

    def count_failures(address: str) -> int:
        """Goes round the nodes without a pause, until each of them has refused the address."""
        headers = coming_from(address) | {"authorization": f"Basic {encode_login('guess')}"}
        statuses = []
        for client in itertools.cycle(clients):
            statuses.append(client.status("/login", headers))
            if statuses[-len(clients):] == [429] * len(clients):
                return statuses.count(401)
            check(len(statuses) < 100 * LIMIT, f"the guesser is not banned: {set(statuses)}")

    first = ipaddress.ip_address("198.18.0.1")
    failures = [count_failures(str(first + number)) for number in range(options.guessers)]
    check(min(failures) >= LIMIT, f"a guesser was banned after {min(failures)} failures")
    show(f"failures of a guesser on three nodes, with a limit of {LIMIT} (bar: 12)",
         f"median {statistics.median(failures):.0f}, worst {max(failures)} of {len(failures)} guessers")


def block(options: argparse.Namespace, nodes: list[Node]) -> None:
    follower = find_follower(nodes)
    follower.put("routes/open", route("/open"))
    clients, times_ms = [node.client() for node in nodes], []
    for number in range(options.repeats):
        address = str(ipaddress.ip_address("198.19.0.1") + number)
        check(all(client.status("/open", coming_from(address)) == 200 for client in clients), f"{address} is refused")
        command_ms = time_ms(follower.gwctl, "block", "add", address, "--for", "1h", "-m", "scraper")
        times_ms.append(command_ms + time_until_refused(clients, "/open", coming_from(address), status=403))
    show("from the start of `block add` to the refusal on three nodes (bar: 1 s)", summarize(times_ms))


def replacement(options: argparse.Namespace, nodes: list[Node]) -> None:
    follower = find_follower(nodes)
    deny_list(follower, generate_networks(options.networks))
    times_ms = []
    for _ in range(options.repeats):
        networks = generate_networks(options.networks)
        path, clients = write_list(networks), [node.client() for node in nodes]
        # The old list may have some of the new networks.
        headers = next(headers for headers in map(coming_from, networks) if clients[0].status("/list", headers) == 200)
        command_ms = time_ms(follower.gwctl, "address-list", "set", "drop", path)
        times_ms.append(command_ms + time_until_refused(clients, "/list", headers, status=403))
    show(f"from the start of `address-list set` until three nodes use {options.networks:,} networks (bar: 3 s)",
         summarize(times_ms))


def memory(options: argparse.Namespace, nodes: list[Node]) -> None:
    # This part does not need the cluster, which would take CPU time from it.
    for node in nodes:
        node.stop()
    small, large = (start_node(*BEHIND_PROXY) for _ in range(2))
    deny_list(small, generate_networks(1))
    deny_list(large, generate_networks(options.networks))

    def print_memory(situation: str, field: str) -> None:
        base, with_list = small.memory_mb(field), large.memory_mb(field)
        print_row(situation, f"{base:.0f}", f"{with_list:.0f}", f"{with_list - base:+.0f}")

    print_heading("RSS", "one network, MB", f"{options.networks:,} networks, MB", "difference")
    time.sleep(IDLE_S)
    print_memory("idle (bar: + 20)", "VmRSS")
    print_memory("peak", "VmHWM")
    if sizes.is_smoke:
        return
    for node in small, large:
        node.restart()
    time.sleep(IDLE_S)
    print_memory("idle after a restart (bar: + 20)", "VmRSS")


PARTS = [guesser, block, replacement, memory]
