"""Bans on three nodes, with real programs: guessers are refused, and honest clients are not.

- `h2load`: a load with a valid key gets no 429, and causes no gossip.
- `curl`: ten wrong passwords ban one address on all nodes, until `Retry-After` has passed.
- `ffuf`: of the guesses of 50 threads, at most 17 reach the `auth_basic` of nginx.
- `git`, `rclone`: honest clients get no 429 and no key, although Git first asks without a password. A smoke
  run skips rclone, which comes from conda-forge.
- `haproxy`: behind a trusted proxy, only the guessing client is banned.
- `restarts`: a ban survives `kill -9` and a rolling restart, and a reset lifts it.

Each part has its own path and policies. Git, ffuf and h2load can't choose their address, and use 127.0.0.1.
"""
import argparse
import json
import os
import random
import socket
import time
from typing import NamedTuple

from harness import sizes
from harness.bans import BASIC, PASSWORD, REASONS, USER, ban, encode_login, store_user, wait_until_limits_are_shared
from harness.load import H2load, run_together
from harness.nodes import Node, form_cluster, upstream
from harness.processes import Process, check, free_port, run, temporary_file, temporary_path, until
from harness.report import show
from harness.sites import start_file_server, write_folder
from harness.sizes import add_size, size

GUESSER, NEIGHBOUR, TRUSTED_PROXY = "127.0.0.2", "127.0.0.3", "127.0.1.1"
LIMIT = size(10, 3)
# With 401 in the list, the challenge of `basic` would count if a status matched a refusal that has a reason.
STRICT_BAN = ban(failures=[*REASONS, 401])
# The programs must not take a proxy or a config from their user.
ENVIRONMENT = os.environ | {"no_proxy": "*", "GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_NOSYSTEM": "1",
                            "GIT_TERMINAL_PROMPT": "0", "RCLONE_CONFIG": ""}


def add_options(parser: argparse.ArgumentParser) -> None:
    add_size(parser, "--passwords", 1_000, 60, "passwords that ffuf tries")
    add_size(parser, "--clones", 30, 1, "runs of `git clone`")
    add_size(parser, "--files", 500, 0, "files that rclone copies")


def prepare(_options: argparse.Namespace) -> tuple[list[Node]]:
    nodes = [Node("--trusted-proxies", TRUSTED_PROXY, "--http2-plain", "on") for _ in range(3)]
    form_cluster(nodes)
    store_user(nodes[0])
    wait_until_limits_are_shared(nodes)
    return (nodes,)


def add_route(nodes: list[Node], name: str, limit: dict, guard: dict = BASIC, target_port: int | None = None) -> None:
    """Adds a route for `/NAME`, with `limit` as the policy NAME. Without a target, it responds with 200."""
    action = {"upstream": name} if target_port else {"respond": {"status": 200}}
    policies = {name: limit, f"{name}-guard": guard}
    nodes[0].apply(upstreams={name: upstream(target_port)} if target_port else {}, policies=policies,
                   routes={name: {"match": [{"path": {"prefix": f"/{name}"}}], "policies": list(policies), **action}})


class Response(NamedTuple):
    status: int
    retry_after_s: int | None


def log_in(port: int, name: str, address: str, password: str = PASSWORD, *options: str) -> Response:
    """Sends a password to `/NAME/` with curl, from a loopback address."""
    done = run("curl", "--disable", "--silent", "--show-error", "--output", os.devnull, "--interface", address,
               "--user", f"{USER}:{password}", "--write-out", "%{http_code} %header{retry-after}", *options,
               f"http://127.0.0.1:{port}/{name}/", env=ENVIRONMENT)
    status, _, retry_after = done.stdout.partition(" ")
    return Response(int(status), int(retry_after) if retry_after else None)


def try_each_node(nodes: list[Node], name: str, address: str) -> set[int]:
    """Returns the statuses for the right password, which changes no count."""
    return {log_in(node.port, name, address).status for node in nodes}


def expect(nodes: list[Node], name: str, address: str, status: int) -> None:
    statuses = try_each_node(nodes, name, address)
    check(statuses == {status}, f"with the right password, {address} gets {statuses}, and not {status}")


def wait_for_status(nodes: list[Node], name: str, address: str, status: int) -> None:
    until(lambda: try_each_node(nodes, name, address) == {status})


def read_counts(node: Node, policy: str) -> dict[str, int]:
    """Returns the failures that `gwctl limits` shows, by client."""
    report = json.loads(node.gwctl("limits", "--policy", policy, "-o", "json").stdout)
    return {item["by"]: item["admitted"] for item in report["items"]}


def sum_metric(nodes: list[Node], name: str, label: str = "") -> int:
    return round(sum(node.metric(name, label) for node in nodes))


def count_refusals(nodes: list[Node], policy: str) -> int:
    return sum_metric(nodes, "policy_requests_total", f'policy="{policy}",outcome="refused"')


def check_nobody_is_counted(nodes: list[Node], policy: str) -> None:
    check(count_refusals(nodes, policy) == 0, f"`{policy}` has refused an honest client")
    for node in nodes:
        report = node.call("GET", f"/v1/limits?policy={policy}")
        check(report["keys"] == 0, f"`{policy}` has a key for an honest client: {report}")


def h2load(_options: argparse.Namespace, nodes: list[Node]) -> None:
    add_route(nodes, "h2load", STRICT_BAN, guard={"type": "api-key"})
    nodes[0].apply(consumers={"acme": {}})
    header = f"x-api-key: {nodes[0].issue_key('acme')['key']}"
    loads = [H2load(node, "-m25", "-H", header, url=f"http://127.0.0.1:{node.port}/h2load", connections=8)
             for node in nodes]
    seconds = size(5, 0)

    at_start = sum_metric(nodes, "gossip_sent_total")
    time.sleep(seconds)
    after_idling = sum_metric(nodes, "gossip_sent_total")
    requests = sum(result.checked().requests for result in run_together(loads, max(seconds, 1)))
    idle, loaded = after_idling - at_start, sum_metric(nodes, "gossip_sent_total") - after_idling

    check_nobody_is_counted(nodes, "h2load")
    check(sum_metric(nodes, "rate_limit_records_sent_total") == 0, "valid requests have caused pushes")
    # The two periods differ a little in length, and a smoke run does not idle.
    check(sizes.is_smoke or loaded <= 1.5 * idle, f"{loaded} datagrams under load, but {idle} while idle")
    show(f"datagrams during {requests:,} valid requests of h2load", f"{loaded}, and {idle} while idle")


def pause_after_guess(nodes: list[Node], failures: int) -> None:
    """Waits for 100 ms. A smoke run shares a busy machine, so it waits until all nodes know the failures."""
    def is_known(node: Node) -> bool:
        return [item["admitted"] for item in node.call("GET", "/v1/limits?policy=curl")["items"]] == [failures]

    if sizes.is_smoke:
        until(lambda: all(map(is_known, nodes)))
    else:
        time.sleep(0.1)


def curl(_options: argparse.Namespace, nodes: list[Node]) -> None:
    add_route(nodes, "curl", ban(LIMIT))
    statuses = []
    for number in range(LIMIT + len(nodes)):
        statuses.append(log_in(nodes[number % len(nodes)].port, "curl", GUESSER, f"guess-{number}").status)
        pause_after_guess(nodes, statuses.count(401))
    check(statuses == [401] * LIMIT + [429] * len(nodes), f"the guesses got {statuses}")
    expect(nodes, "curl", GUESSER, 429)
    expect(nodes, "curl", NEIGHBOUR, 200)
    show("guesses of curl that get 401, before all nodes ban it", LIMIT)

    def guess_briefly() -> int | None:
        return log_in(nodes[0].port, "brief", GUESSER, "guess").retry_after_s

    add_route(nodes, "brief", ban(size(LIMIT, 1), size("10s", "1s")))
    wait_s = until(guess_briefly)
    time.sleep(wait_s)
    expect(nodes, "brief", GUESSER, 200)
    show(f"the right password after a `Retry-After` of {wait_s} s", "ok")


def ffuf(options: argparse.Namespace, nodes: list[Node]) -> None:
    port, log = free_port(), temporary_path("access.log")
    users = temporary_file("htpasswd", f"{USER}:{{PLAIN}}{PASSWORD}\n")
    start_file_server(port, f"""server {{ listen 127.0.0.1:{port}; root {write_folder({"ffuf/index.html": b"page"})};
        access_log {log}; auth_basic shop; auth_basic_user_file {users}; }}""")
    few_at_once = {"type": "concurrency", "by": "address", "limit": 4}
    add_route(nodes, "ffuf", ban(5, "15m", [401]), guard=few_at_once, target_port=port)

    numbers = range(options.passwords)
    logins = temporary_file("logins", "".join(f"{encode_login(f'guess-{number}')}\n" for number in numbers))
    ports = temporary_file("ports", "".join(f"{nodes[number % len(nodes)].port}\n" for number in numbers))
    run("ffuf", "-s", "-t", "50", "-timeout", "60", "-mode", "pitchfork", "-w", f"{logins}:LOGIN",
        "-w", f"{ports}:PORT", "-u", "http://127.0.0.1:PORT/ffuf/", "-H", "Authorization: Basic LOGIN", env=ENVIRONMENT)

    # The report of ffuf 1.1 can lack a result, so the nodes count. nginx logs a request after its response.
    refused = count_refusals(nodes, "ffuf") + count_refusals(nodes, "ffuf-guard")
    until(lambda: refused + len(log.read_text().splitlines()) == options.passwords)
    guesses = len(log.read_text().splitlines())
    # On the busy machine of a smoke run, pushes can be late. Each node then admits 4 more after 4 failures.
    guesses_max = size(5 + 3 * 4, 3 * (4 + 4))
    show(f"guesses of ffuf that reach nginx (at most {guesses_max})", f"{guesses} of {options.passwords:,}")
    check(0 < guesses <= guesses_max, f"nginx has logged {guesses} guesses")
    until(lambda: read_counts(nodes[0], "ffuf") == {"address 127.0.0.1": guesses})
    expect(nodes, "ffuf", NEIGHBOUR, 200)


def git(options: argparse.Namespace, nodes: list[Node]) -> None:
    def run_git(*arguments: object) -> None:
        run("git", "-c", "user.name=Ann", "-c", "user.email=ann@shop.example", *arguments, env=ENVIRONMENT)

    root, port = write_folder({"git/README": b"hello"}), free_port()
    for command in ["init"], ["add", "README"], ["commit", "--message", "Begin"], ["update-server-info"]:
        run_git("-C", root / "git", *command)
    start_file_server(port, f"server {{ listen 127.0.0.1:{port}; location /git/ {{ alias {root}/git/.git/; }} }}")
    add_route(nodes, "git", STRICT_BAN, target_port=port)

    for number in range(options.clones):
        clone = temporary_path("clone")
        run_git("clone", f"http://{USER}:{PASSWORD}@127.0.0.1:{nodes[number % len(nodes)].port}/git", clone)
        check((clone / "README").read_text() == "hello", "the clone differs")
    challenges = count_refusals(nodes, "git-guard")
    check(challenges >= options.clones, f"Git has asked without a password only {challenges} times")
    check_nobody_is_counted(nodes, "git")
    show(f"{options.clones} runs of `git clone`, with {challenges} requests without a password", "none counted")


def wait_until_listening(server: Process, port: int) -> None:
    server.wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close() is None)


def rclone(options: argparse.Namespace, nodes: list[Node]) -> None:
    if not options.files:
        return
    port, stored = free_port(), temporary_path("stored")
    stored.mkdir()
    server = Process("rclone", "serve", "webdav", "--addr", f"127.0.0.1:{port}", "--baseurl", "/rclone", stored,
                     env=ENVIRONMENT)
    wait_until_listening(server, port)
    add_route(nodes, "rclone", STRICT_BAN, target_port=port)

    # The server answers 423 if two uploads create the same folder at once, so the files need none.
    folder = write_folder({f"{number}.bin": random.randbytes(1024) for number in range(options.files)})
    password = run("rclone", "obscure", PASSWORD, env=ENVIRONMENT).stdout.strip()
    for node, command in zip(nodes, (["copy"], ["check", "--download"], ["sync"]), strict=True):
        run("rclone", *command, "--bind", NEIGHBOUR, "--retries=1", "--low-level-retries=1",
            f"--webdav-url=http://127.0.0.1:{node.port}/rclone", f"--webdav-user={USER}", f"--webdav-pass={password}",
            folder, ":webdav:", env=ENVIRONMENT)
    check_nobody_is_counted(nodes, "rclone")
    show(f"rclone with {options.files:,} files over WebDAV", "none counted")


def haproxy(_options: argparse.Namespace, nodes: list[Node]) -> None:
    add_route(nodes, "haproxy", ban(LIMIT))
    port = free_port()
    servers = "\n".join(f"server node-{node.port} 127.0.0.1:{node.port} source {TRUSTED_PROXY}" for node in nodes)
    wait_until_listening(Process("haproxy", "-db", "-f", temporary_file("haproxy.cfg", f"""
        global
          maxconn 100
        listen clients
          bind 127.0.0.1:{port}
          mode http
          timeout connect 60s
          timeout client 60s
          timeout server 60s
          option forwardfor
          http-reuse always
          balance roundrobin
          {servers}\n""")), port)

    # The guesser poses as its neighbour.
    for number in range(LIMIT):
        response = log_in(port, "haproxy", GUESSER, f"guess-{number}", "--header", f"X-Forwarded-For: {NEIGHBOUR}")
        check(response.status == 401, f"guess {number} got {response.status}")
    until(lambda: all(log_in(port, "haproxy", GUESSER).status == 429 for _ in nodes))
    check(all(log_in(port, "haproxy", NEIGHBOUR).status == 200 for _ in nodes), "the neighbour is refused")
    counts = read_counts(nodes[0], "haproxy")
    check(counts == {f"address {GUESSER}": LIMIT}, f"the counts are {counts}")
    show("behind HAProxy, only the guessing client is banned", "ok")


def restarts(_options: argparse.Namespace, nodes: list[Node]) -> None:
    def wait_for_ban() -> None:
        wait_until_limits_are_shared(nodes)
        wait_for_status(nodes, "restarts", GUESSER, 429)

    add_route(nodes, "restarts", ban(LIMIT))
    witness = nodes[-1]
    for number in range(LIMIT):
        log_in(witness.port, "restarts", GUESSER, f"guess-{number}")
    wait_for_ban()

    witness.stop()
    expect(nodes[:-1], "restarts", GUESSER, 429)
    witness.start()
    wait_for_ban()
    # `cargo test bans::` restarts all nodes, so a smoke run saves the time.
    for node in size(nodes, []):
        node.restart()
        wait_for_ban()
    expect(nodes, "restarts", NEIGHBOUR, 200)

    nodes[1].gwctl("limits", "reset", "--policy", "restarts", "--by", f"address {GUESSER}")
    wait_for_status(nodes, "restarts", GUESSER, 200)
    show("a ban survives restarts, and a reset lifts it", "ok")


# `h2load` comes first, because it counts all pushes.
PARTS = [h2load, curl, ffuf, git, rclone, haproxy, restarts]
