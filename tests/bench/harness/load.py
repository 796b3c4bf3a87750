"""Loads a server with wrk or h2load, and measures its CPU time per request.

In a smoke run, a load ends after a few responses, whatever its duration.
"""
import contextlib
import math
import random
import re
import signal
import statistics
import subprocess
import threading
import time
from pathlib import Path
from typing import NamedTuple

from . import sizes
from .client import encode_request
from .processes import Process, check, read_status, temporary_file, until
from .report import percentile, print_heading, print_row
from .sizes import add_size, size

SMOKE_REQUESTS = 8
# Long enough for the requests of a smoke run on a busy machine.
SMOKE_TIMEOUT_S = 50
# Long enough for the TLS handshakes of a load. With wrk, each can cost nginx 5 ms of CPU time.
HANDSHAKES_S = size(2, 0)


class Result(NamedTuple):
    """The result of a load. `failed` counts connection errors and statuses from 400."""
    requests: int
    failed: int
    cpu_us: float
    p99_ms: float = None
    median_ms: float = None

    def checked(self):
        check(not self.failed, f"{self.failed} of {self.requests} requests failed")
        return self


class Load:
    """A load for the process `server`. Subclasses give the command, and read its output."""

    def __init__(self, server, url, connections):
        self.server, self.url = server, url or f"http://127.0.0.1:{server.port}/"
        self.connections = size(connections, 1)

    def start(self, seconds):
        self.cpu_before_us = self.server.cpu_us()
        self.process = Process(*self.command(seconds), stdout=subprocess.PIPE)
        return self

    def settle(self):
        """Waits for the end of a beginning that is not measured, if the load has one."""

    def wait(self):
        output = self.process.popen.communicate()[0]
        check(self.process.popen.returncode == 0, f"{self.process.command} has failed: {output}")
        requests, failed, *latency = self.parse(output)
        check(requests, f"{self.url} has not responded: {output}")
        return Result(requests, failed, (self.server.cpu_us() - self.cpu_before_us) / requests, *latency)

    def run(self, seconds):
        return run_together([self], seconds)[0]


def handles_sigint(status):
    return int(status["SigCgt"], 16) >> (signal.SIGINT - 1) & 1


class Wrk(Load):
    """Sends a random one of `requests` (see `encode_request`) after a mean delay of `delay_ms`.

    For the first `idle_s` seconds, it only opens its connections. `run` does not measure that time.
    """

    def __init__(self, server, requests=None, url=None, connections=64, delay_ms=0, idle_s=0):
        super().__init__(server, url, connections)
        self.idle_s = idle_s
        content = b"".join(b"%d\n%s" % (len(request), request) for request in requests or [encode_request()])
        self.arguments = (temporary_file("requests", content), size(delay_ms, 0), size(0, SMOKE_REQUESTS),
                          idle_s * 1000, self.connections)

    def command(self, seconds):
        return ["wrk", "-t1", f"-c{self.connections}", f"-d{size(math.ceil(seconds), SMOKE_TIMEOUT_S)}s",
                "--timeout=60s", "-s", Path(__file__).with_name("load.lua"), self.url,
                "--", *self.arguments, random.getrandbits(31)]

    def start(self, seconds):
        super().start(seconds)
        # wrk knows only whole seconds.
        if seconds % 1 and not sizes.is_smoke:
            threading.Thread(target=self._interrupt_after, args=(self.process, seconds), daemon=True).start()
        return self

    @staticmethod
    def _interrupt_after(process, seconds):
        until(lambda: process.popen.poll() is not None or handles_sigint(read_status(process.pid)))
        time.sleep(seconds)
        process.popen.send_signal(signal.SIGINT)

    def parse(self, output):
        requests, failed, p99_us, median_us = map(int, re.search(r"^result(.*)", output, re.M)[1].split())
        return requests, failed, p99_us / 1000, median_us / 1000

    def run(self, seconds):
        self.start(self.idle_s + seconds)
        if self.idle_s:
            time.sleep(self.idle_s)
            self.cpu_before_us = self.server.cpu_us()
        return self.wait()

    def wait(self):
        if sizes.is_smoke:
            until(self._wake_if_done)
        return super().wait()

    def _wake_if_done(self):
        """After the script has stopped its thread, wrk would sleep for the rest of the duration."""
        status = read_status(self.process.pid)
        if handles_sigint(status) and status["Threads"] == "1":
            self.process.popen.send_signal(signal.SIGINT)
        return self.process.popen.poll() is not None

    @contextlib.contextmanager
    def in_background(self):
        """Runs the load while the block runs. Afterwards, `result` has its result."""
        self.start(24 * 3600)
        yield self
        if not sizes.is_smoke:
            self.process.popen.send_signal(signal.SIGINT)
        self.result = self.wait()


class H2load(Load):
    """Unlike wrk, h2load speaks HTTP/2, keeps a rate, and can send an exact number of requests.

    The first `warm_up_ms` are not measured. They leave out the TLS handshakes.
    """

    def __init__(self, server, *options, url=None, connections=64, rate=None, warm_up_ms=0):
        super().__init__(server, url, connections)
        self.warm_up_ms = size(warm_up_ms, 0)
        self.options = [*options, *([f"--rps={size(rate, 100) / self.connections}"] if rate else [])]

    def command(self, seconds):
        """Without `seconds`, the options must have `-n`."""
        end = [size(f"-D{round(seconds * 1000)}ms", f"-n{SMOKE_REQUESTS}")] if seconds else []
        command = ["h2load", f"-c{self.connections}", *end, *self.options, self.url]
        if not self.warm_up_ms:
            return command
        # If the handshakes outlast the warm-up, h2load counts no requests, and may not end.
        return ["timeout", seconds + 10, *command, f"--warm-up-time={self.warm_up_ms}ms"]

    def settle(self):
        if not self.warm_up_ms:
            return
        for line in self.process.popen.stdout:
            if line.startswith("Main benchmark duration is started"):
                break
        self.cpu_before_us = self.server.cpu_us()

    def parse(self, output):
        done, failed = re.search(r"(\d+) done, \d+ succeeded, (\d+) failed", output).groups()
        return int(done), int(failed)


def requests_for_many_routes(count):
    """Returns requests for random routes of `many_routes(count)`."""
    numbers = random.Random(7).choices(range(count), k=size(20_000, 10))
    return [encode_request(f"/p{n % 10}/x", {"host": f"r{n // 10}.test"}) for n in numbers]


def run_together(loads, seconds):
    for load in loads:
        load.start(seconds)
    for load in loads:
        load.settle()
    return [load.wait() for load in loads]


def run_rounds(loads, options):
    """Runs the loads at the same time, after a warm-up. Returns the results of each round."""
    if not sizes.is_smoke:
        run_together(loads, min(1, options.seconds))
    # The loads take turns in starting first.
    steps = (-1 if number % 2 else 1 for number in range(options.rounds))
    return [run_together(loads[::step], options.seconds)[::step] for step in steps]


def add_comparison_options(parser, rounds=10, seconds=1):
    add_size(parser, "--rounds", rounds, 1, "rounds of each comparison")
    add_size(parser, "--seconds", seconds, 1, "seconds of a round")
    parser.add_argument("--only", default="", metavar="TEXT", help="run only the rows that contain this text")


class Comparison:
    """A table that compares the CPU time per request of two servers.

    On a shared machine, rounds that follow each other differ by 20% and more. So both servers are
    loaded at the same time. They suffer from the same disturbances, and their ratio is steady.
    """

    def __init__(self, options, first, second):
        self.options = options
        print_heading("case", f"{first}, µs", f"{second}, µs", "ratio", "quartiles of the ratio")

    def is_selected(self, name):
        return self.options.only in name

    def add(self, name, *loads):
        """Measures two loads, and prints the medians. Fails if a request fails."""
        if not self.is_selected(name):
            return
        rounds = []
        for results in run_rounds(loads, self.options):
            check(not any(result.failed for result in results), f"{name}: requests failed: {results}")
            rounds.append([result.cpu_us for result in results])
        ratios = [second / first for first, second in rounds]
        print_row(name, *(f"{statistics.median(costs):.1f}" for costs in zip(*rounds)),
                  f"{statistics.median(ratios):.3f}", f"{percentile(ratios, 25):.3f} to {percentile(ratios, 75):.3f}")
