"""Verdicts of guards: lockouts, dead old upstreams, and harmless changes on a busy machine.

Each input has its own cluster of three nodes, and each client has its own loopback address. The run
fails if a verdict or an exit code is wrong. To run parts side by side, start one process for each.

A long stop of the nodes is simulated with libfaketime, which needs a dynamically linked gwnode.
Otherwise these inputs are skipped, unless you add --real-stop.
"""
import asyncio
import concurrent.futures
import contextlib
import hashlib
import http.client
import itertools
import json
import os
import random
import signal
import threading
import time
from pathlib import Path
from typing import NamedTuple

from harness.backends import Backend
from harness.nodes import GWNODE, ONE_WORKER, Node, find_leader, form_cluster, route, upstream
from harness.processes import Process, check, enter, free_port, repeating, run, scope, until
from harness.report import percentile, print_heading, print_row, show
from harness.sizes import add_size, size

ADDRESSES = [f"127.1.0.{n}" for n in range(1, 101)]
SCANNER_ADDRESSES = [f"127.2.0.{n}" for n in range(1, 201)]
GUARD = "--guard", "30s"
CONFIRMATION = "--confirm-within", "10s"
STOP_S = 12 * 60
CPU_PER_REQUEST_S = 0.01
# Exit codes of gwctl.
HAS_CHANGES, WAS_REVERTED = 8, 9


def add_options(parser):
    add_size(parser, "--baseline", 30, 6, "seconds of traffic before the first change")
    add_size(parser, "--clusters", 4, 1, "clusters that run side by side")
    add_size(parser, "--guards", 20, 0, "harmless guards on the busy machine")
    add_size(parser, "--loops", 8, 8, "busy loops for each core")
    parser.add_argument("--seed", type=int, default=1, help="decides when the busy loops start and stop")
    parser.add_argument("--real-stop", action="store_true", help="wait 12 minutes instead of using libfaketime")
    parser.add_argument("--input", action="append", choices=[one.__name__ for one in LOCKOUTS + FALLBACKS],
                        help="try only this input; may be repeated")


class Outcome(NamedTuple):
    """How a change has ended. `is_reverted` comes from the config, and not from the verdict."""
    verdict: str
    code: int
    is_reverted: bool
    message: str

    def is_revert_by_guard(self):
        return self.is_reverted and self.code == WAS_REVERTED

    def stays_with_error(self):
        return not self.is_reverted and self.verdict != "passed" and self.code not in (0, WAS_REVERTED)


class Clients:
    """Addresses that take turns to call a path, at `rate` calls per second in total.

    A client tries a failed call up to `attempts` times. If it `gives_up`, it never calls again.
    """

    def __init__(self, nodes, path, rate, addresses=ADDRESSES, keys=(), attempts=1, gives_up=False):
        self.nodes, self.path, self.rate = nodes, path, rate
        self.attempts, self.gives_up = attempts, gives_up
        # In their own order, the refused addresses would make bursts.
        self.addresses = random.sample(addresses, len(addresses))
        self.keys = dict(zip(addresses, itertools.cycle(keys)))
        self.gone, self.times_ms = set(), []
        self.has_ended = threading.Event()
        self.thread = threading.Thread(target=self.send_calls, daemon=True)
        self.thread.start()

    def stop(self):
        self.has_ended.set()
        self.thread.join()

    def send_calls(self):
        due = time.monotonic()
        # A slow response must not delay the next call.
        with concurrent.futures.ThreadPoolExecutor(64) as pool:
            for address in itertools.cycle(self.addresses):
                if address not in self.gone:
                    pool.submit(self.call, address)
                due += 1 / self.rate
                if self.has_ended.wait(due - time.monotonic()):
                    return

    def call(self, address):
        for _ in range(self.attempts):
            if self.is_served(address):
                return
        if self.gives_up:
            self.gone.add(address)

    def is_served(self, address):
        headers = {"x-api-key": self.keys[address]} if self.keys else {}
        port, start = random.choice(self.nodes).port, time.monotonic()
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30, source_address=(address, 0))
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", self.path, headers=headers)
            response = connection.getresponse()
            response.read()
            if response.status == 200:
                self.times_ms.append((time.monotonic() - start) * 1000)
                return True
        return False


class Target(Backend):
    """A backend that answers a share of the requests with 500, and can need CPU time for each."""

    def __init__(self, error_share=0, cpu_s=0):
        self.error_share, self.cpu_s = error_share, cpu_s
        super().__init__(self.answer)

    async def answer(self, _):
        if self.cpu_s:
            await asyncio.to_thread(self.compute)
        return 500 if random.random() < self.error_share else 200, {}, b"{}"

    def compute(self):
        end = time.thread_time() + self.cpu_s
        while time.thread_time() < end:
            # This releases Python's global lock, so the clients don't wait for it.
            hashlib.pbkdf2_hmac("sha256", b"password", b"salt", 2000)


class Site:
    """A cluster whose route `shop` forwards to `target`, and its clients."""

    def __init__(self, options):
        self.options, self.target = options, Target()
        self.cleanup = contextlib.ExitStack()
        self.nodes = [Node(*ONE_WORKER) for _ in range(3)]
        enter(self.cleanup)
        form_cluster(self.nodes)
        self.node = self.nodes[0]
        self.shop = {"upstreams": {"shop": upstream(self.target.port)}, "routes": {"shop": shop_route()}}
        self.node.apply(**self.shop)

    def start_clients(self, rate, path="/shop", **behavior):
        clients = Clients(self.nodes, path, rate, **behavior)
        self.cleanup.callback(clients.stop)
        return clients

    def record_baseline(self, rate, **behavior):
        """Starts clients, and returns them when the cluster has a baseline."""
        clients = self.start_clients(rate, **behavior)
        time.sleep(self.options.baseline)
        check(clients.times_ms, "no client is served before the change")
        return clients

    def revisions(self):
        """Returns the newest revisions that have changed the config."""
        return [item["revision"] for item in self.node.call("GET", "/v1/history?limit=5")["items"]]

    def change(self, flags, sections, then=lambda: None, prune=False):
        """Applies a document with gwctl, calls `then` at once, and waits until the change is closed."""
        document = json.dumps({"version": 1, **sections})
        source = "-f", "-", *(["--prune"] if prune else [])
        previous = max(self.revisions())
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            applying = pool.submit(self.node.gwctl, "apply", *source, *flags, input=document, statuses=range(256))
            until(lambda: applying.done() or max(self.revisions()) > previous)
            then()
        done = applying.result()
        revision = min((one for one in self.revisions() if one > previous), default=None)
        check(revision, f"the change was not applied: {done.stderr}")

        while self.node.call("GET", "/v1/rollouts")["change"]:
            time.sleep(0.5)
        plan = self.node.gwctl("plan", *source, "--exit-code", input=document, statuses=(0, HAS_CHANGES))
        is_reverted = plan.returncode == HAS_CHANGES
        report = self.node.call("GET", f"/v1/history/{revision}").get("guard")
        report = report or {"verdict": "reverted" if is_reverted else "kept", "message": "no guard"}
        return Outcome(report["verdict"], done.returncode, is_reverted, report["message"])

    def lock_out(self, percent, then=lambda: None):
        policies = {"block": {"type": "ip", "deny": [f"{address}/32" for address in ADDRESSES[:percent]]}}
        return self.change(GUARD, {"policies": policies, "routes": {"shop": shop_route("block")}}, then)

    def stop_for_long(self):
        for node in self.nodes:
            node.stop(signal.SIGTERM)
        if self.options.real_stop:
            time.sleep(STOP_S)
        else:
            for node in self.nodes:
                node.options["env"] |= {"LD_PRELOAD": str(find_libfaketime()), "FAKETIME": f"+{STOP_S}",
                                        "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
        for node in self.nodes:
            node.start()
            # libfaketime leaves these files behind when its process is killed.
            for name in f"faketime_shm_{node.pid}", f"sem.faketime_sem_{node.pid}":
                self.cleanup.callback(Path("/dev/shm", name).unlink, missing_ok=True)
        for node in self.nodes:
            until(lambda: node.call("GET", "/readyz"))
        find_leader(self.nodes)


def shop_route(*policies, **fields):
    return route("/shop", upstream="shop", policies=policies, **fields)


def find_libfaketime():
    """Returns the path of the library, or None if it is missing or gwnode would ignore it."""
    # With this variable, the dynamic linker lists the libraries instead of running the program.
    if "libc.so" not in run(GWNODE, "--version", env={"LD_TRACE_LOADED_OBJECTS": "1"}).stdout:
        return None
    libraries = (Path("/usr/lib").glob(f"{folder}faketime/libfaketimeMT.so.1") for folder in ("", "*/"))
    return next(itertools.chain(*libraries), None)


# An input returns its outcome, and whether that is right. Its docstring is printed.

def everybody(site):
    """100 % are locked out: revert"""
    site.record_baseline(20)
    outcome = site.lock_out(100)
    return outcome, outcome.is_revert_by_guard()


def steady(site):
    """40 % are locked out: revert"""
    site.record_baseline(20)
    outcome = site.lock_out(40)
    return outcome, outcome.is_revert_by_guard()


def retries(site):
    """40 % are locked out, and try three times: revert"""
    site.record_baseline(20, attempts=3)
    outcome = site.lock_out(40)
    return outcome, outcome.is_revert_by_guard()


def growth(site):
    """50 % are locked out, while traffic doubles: revert"""
    site.record_baseline(8)
    outcome = site.lock_out(50, then=lambda: site.start_clients(8))
    return outcome, outcome.is_revert_by_guard()


def giving_up(site):
    """40 % are locked out, and give up after one refusal: revert"""
    site.record_baseline(20, gives_up=True)
    outcome = site.lock_out(40)
    return outcome, outcome.is_revert_by_guard()


def lock_out_after_stop(site, percent):
    clients = site.start_clients(15)
    time.sleep(10)
    clients.stop()
    site.stop_for_long()
    outcome = site.lock_out(percent, then=lambda: site.start_clients(15))
    return outcome, outcome.is_revert_by_guard()


def most_after_stop(site):
    """98 % are locked out after a stop of 12 minutes: revert"""
    return lock_out_after_stop(site, 98)


def all_after_stop(site):
    """100 % are locked out after a stop of 12 minutes: revert"""
    return lock_out_after_stop(site, 100)


def scanner(site):
    """a scanner with 200 addresses starts during a harmless change of its policy: keep"""
    def allowing(*groups):
        return {"keys": {"type": "api-key", "allow": {"groups": groups}}}

    def scan():
        time.sleep(2)
        site.start_clients(40, addresses=SCANNER_ADDRESSES, keys=["", "an-invented-key"])

    consumers = {f"customer-{n}": {"groups": ["customers"]} for n in range(20)}
    site.node.apply(groups={"customers": {}, "partners": {}}, consumers=consumers,
                    policies=allowing("customers"), routes={"shop": shop_route("keys")})
    site.record_baseline(20, keys=[site.node.issue_key(name)["key"] for name in consumers])
    outcome = site.change(GUARD, {"policies": allowing("customers", "partners")}, then=scan)
    return outcome, not outcome.is_reverted


def add_idle_route(site):
    """Adds the route `idle`, whose upstream `old` is down, and records a baseline of `shop`."""
    site.node.apply(upstreams={"old": upstream(free_port())}, routes={"idle": route("/idle", upstream="old")})
    site.record_baseline(10)


def lock_out_and_tidy_up(site, flags):
    add_idle_route(site)
    return site.change(flags, {"upstreams": {"old": upstream(site.target.port)},
                               "policies": {"keys": {"type": "api-key"}}, "routes": {"shop": shop_route("keys")}})


def idle_guarded(site):
    """a lockout, and a new address for an unused, dead upstream: revert"""
    outcome = lock_out_and_tidy_up(site, GUARD)
    return outcome, outcome.is_revert_by_guard()


def idle_unconfirmed(site):
    """a lockout, and a new address for an unused, dead upstream, not confirmed: revert"""
    outcome = lock_out_and_tidy_up(site, CONFIRMATION)
    return outcome, outcome.is_reverted


def idle_deleted(site):
    """an unused, dead upstream is deleted, not confirmed: revert"""
    add_idle_route(site)
    outcome = site.change(CONFIRMATION, site.shop, prune=True)
    return outcome, outcome.is_reverted


def broken_old_target(site):
    """the new target has 20 % errors, and the old one now has 100 %: keep, and fail"""
    def break_old_target():
        # By then, all nodes use the new target.
        time.sleep(1)
        site.target.error_share = 1

    new = Target(error_share=0.2)
    site.record_baseline(20)
    outcome = site.change(GUARD, {"upstreams": {"shop": upstream(new.port)}}, then=break_old_target)
    return outcome, outcome.stays_with_error()


def busy_route_repaired(site):
    """a busy route leaves a dead upstream, and a small route is locked out: keep, and fail"""
    site.node.apply(upstreams={"old": upstream(free_port())}, routes={"busy": route("/busy", upstream="old")})
    site.start_clients(40, "/busy")
    site.record_baseline(5, addresses=ADDRESSES[:10])
    outcome = site.change(GUARD, {"upstreams": {"old": upstream(site.target.port)},
                                  "policies": {"keys": {"type": "api-key"}}, "routes": {"shop": shop_route("keys")}})
    return outcome, outcome.stays_with_error()


LOCKOUTS = [everybody, steady, retries, growth, giving_up, most_after_stop, all_after_stop, scanner]
FALLBACKS = [idle_guarded, idle_unconfirmed, idle_deleted, broken_old_target, busy_route_repaired]


def print_outcome_heading():
    print_heading("input", "verdict", "exit code", "result", "message")


def print_outcome(what, outcome, is_right):
    print_row(what, outcome.verdict, outcome.code, "right" if is_right else "WRONG", outcome.message)


def try_inputs(options, inputs):
    """Tries the selected inputs, and returns the names of those with a wrong outcome."""
    inputs = [one for one in inputs if not options.input or one.__name__ in options.input]
    if inputs:
        print_outcome_heading()
    wrong = []
    for first in range(0, len(inputs), options.clusters):
        batch = inputs[first:first + options.clusters]
        with scope(), concurrent.futures.ThreadPoolExecutor(len(batch)) as pool:
            sites = [Site(options) for _ in batch]
            for one, trying in zip(batch, [pool.submit(one, site) for one, site in zip(batch, sites)]):
                outcome, is_right = trying.result()
                print_outcome(f"`{one.__name__}`: {one.__doc__}", outcome, is_right)
                if not is_right:
                    wrong.append(one.__name__)
    return wrong


@contextlib.contextmanager
def collecting_wrong_outcomes():
    """Yields a list for the names of wrong outcomes. Fails at the end, so that all parts run."""
    yield (wrong := [])
    check(not wrong, f"wrong outcomes: {', '.join(wrong)}")


def prepare(_):
    return (enter(collecting_wrong_outcomes()),)


def lockouts(options, wrong):
    inputs = size(LOCKOUTS, [everybody])
    if not options.real_stop and not find_libfaketime():
        show("inputs with a stop of 12 minutes", "skipped: they need libfaketime or --real-stop")
        inputs = [one for one in inputs if one not in (most_after_stop, all_after_stop)]
    wrong += try_inputs(options, inputs)


def fallbacks(options, wrong):
    wrong += try_inputs(options, size(FALLBACKS, []))


class BusyLoops:
    """Processes that use all CPU time for 5 to 25 s, and then pause for 5 to 25 s.

    `tick` must be called once a second. It also sorts the clients' latencies into `times_ms`.
    """

    def __init__(self, count, seed, clients):
        self.processes = [Process("sh", "-c", "while :; do :; done") for _ in range(count)]
        self.random, self.clients = random.Random(seed), clients
        self.times_ms, self.sorted_count = {"without": [], "with": []}, 0
        self.is_running = True
        self.toggle()

    def toggle(self):
        self.is_running = not self.is_running
        self.remaining_s = self.random.randint(5, 25)
        for process in self.processes:
            process.popen.send_signal(signal.SIGCONT if self.is_running else signal.SIGSTOP)

    def tick(self):
        new = self.clients.times_ms[self.sorted_count:]
        self.sorted_count += len(new)
        self.times_ms["with" if self.is_running else "without"] += new
        self.remaining_s -= 1
        if not self.remaining_s:
            self.toggle()


def harmless_changes(ports):
    """Yields names and documents. Each document changes the config that the earlier ones leave."""
    for n in itertools.count(1):
        header = {"request": {"headers": {"set": {"x-release": str(n)}}}}
        moved = upstream(ports[n % 2])
        limit = {"type": "rate-limit", "by": "address", "limit": {"requests": 1000 + n, "per": "1s"}}
        yield "a header", {"routes": {"shop": shop_route(**header)}}
        yield "an equivalent target", {"upstreams": {"shop": moved}}
        yield "a timeout", {"upstreams": {"shop": moved | {"timeout": {"response": f"{20 + n}s"}}}}
        yield "a generous limit", {"policies": {"limit": limit}, "routes": {"shop": shop_route("limit", **header)}}


def busy_machine(options, wrong):
    if not options.guards or options.input:
        return
    site, twin = Site(options), Target(cpu_s=CPU_PER_REQUEST_S)
    site.target.cpu_s = CPU_PER_REQUEST_S
    clients = site.record_baseline(20)
    loops = BusyLoops(options.loops * len(os.sched_getaffinity(0)), options.seed, clients)

    print_outcome_heading()
    changes = itertools.islice(harmless_changes([site.target.port, twin.port]), options.guards)
    with repeating(loops.tick, 1):
        for number, (name, sections) in enumerate(changes, 1):
            outcome = site.change(("--guard", "15s"), sections)
            print_outcome(f"guard {number}, {name}: keep", outcome, not outcome.is_reverted)
            if outcome.is_reverted:
                wrong.append(f"guard {number}")

    print()
    for state, times_ms in loops.times_ms.items():
        if times_ms:
            show(f"latency {state} {len(loops.processes)} busy loops ({len(times_ms):,} successes)",
                 f"p50 {percentile(times_ms, 50):,.0f} ms, p95 {percentile(times_ms, 95):,.0f} ms")


PARTS = [lockouts, fallbacks, busy_machine]
