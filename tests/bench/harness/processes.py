"""Processes, threads, temporary files and ports, and their cleanup."""
import collections
import concurrent.futures
import contextlib
import http.client
import itertools
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from .sizes import size

# Below the ports of the tests, and below the ephemeral ports of Linux.
PORTS = range(10_000, 20_000)

_scopes = []
_file_numbers = itertools.count(1)


class Failure(Exception):
    """A request or a check has failed. `until` tries again after such an error."""


def check(condition, message):
    if not condition:
        raise Failure(message)


def until(condition, seconds=60):
    """Calls `condition` until it returns a true value, and returns this value."""
    start, last_error = time.monotonic(), None
    while (waited_s := time.monotonic() - start) < seconds:
        try:
            if value := condition():
                return value
        except (OSError, Failure, http.client.HTTPException) as error:
            last_error = error
        # A measurement needs the exact time. A smoke run saves CPU time instead.
        time.sleep(0.002 + size(0, min(0.2, waited_s / 5)))
    raise RuntimeError(f"the condition is still false after {seconds} s") from last_error


@contextlib.contextmanager
def scope():
    """Removes the processes and files that are created in the block. An error shows their logs."""
    with tempfile.TemporaryDirectory(prefix="phalanx-bench-") as folder, contextlib.ExitStack() as stack:
        _scopes.append((Path(folder), stack))
        try:
            yield
        except Exception:
            for log in sorted(Path(folder).glob("*.stderr")):
                for line in log.read_text(errors="replace").splitlines()[-10:]:
                    print(f"{log.stem}: {line}", file=sys.stderr)
            raise
        finally:
            _scopes.pop()


def enter(context):
    """Enters a context manager until the current scope ends, and returns its value."""
    return _scopes[-1][1].enter_context(context)


def temporary_path(name):
    """Returns an unused path that ends with `name`, in the folder of the current scope."""
    return _scopes[-1][0] / f"{next(_file_numbers)}-{name}"


def temporary_file(name, content):
    path = temporary_path(name)
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return path


def free_port():
    """Returns a port that is free for TCP and UDP, and that no other benchmark or check will choose."""
    while True:
        port, lock = random.choice(PORTS), socket.socket(socket.AF_UNIX)
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            try:
                # An abstract socket reserves the port, also while its node restarts.
                lock.bind(f"\0phalanx-bench-{port}")
                tcp.bind(("127.0.0.1", port))
                udp.bind(("127.0.0.1", port))
            except OSError:
                lock.close()
                continue
        enter(lock)
        return port


def run(*command, statuses=(0,), **options):
    """Runs a command to its end, and returns its `CompletedProcess` with the output as text."""
    done = subprocess.run(command, capture_output=True, text=True, **options)
    check(done.returncode in statuses, f"{command}: status {done.returncode}\n{done.stdout}{done.stderr}")
    return done


def read_status(pid):
    """Returns the fields of /proc/PID/status."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}


def memory_mb(pid, field="VmRSS"):
    """Returns the resident memory. `VmHWM` is its peak, and `RssAnon` leaves out mapped files."""
    return int(read_status(pid)[field].split()[0]) / 1000


class Process:
    """A program that runs until the current scope ends. `options` are those of `Popen`."""

    def __init__(self, *command, **options):
        self.command, self.options, self.popen = [str(word) for word in command], options, None
        self.log = temporary_path(os.path.basename(command[0]) + ".stderr")
        _scopes[-1][1].callback(self.stop)
        self.start()

    @property
    def pid(self):
        return self.popen.pid

    def start(self):
        with self.log.open("ab") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self.popen = subprocess.Popen(self.command, text=True, **streams | self.options)

    def stop(self, number=signal.SIGKILL):
        if self.popen:
            self.popen.send_signal(number)
            self.popen.wait()

    def wait_until(self, is_ready):
        """Like `until`, but fails at once if the process exits."""
        until(lambda: self.popen.poll() is not None or is_ready())
        check(self.popen.poll() is None, f"{self.command[0]} has exited: {self.log.read_text()[-300:]}")

    @contextlib.contextmanager
    def frozen(self):
        self.popen.send_signal(signal.SIGSTOP)
        yield
        self.popen.send_signal(signal.SIGCONT)

    def cpu_us(self):
        """Returns the CPU time of the process, including its threads that have ended."""
        # The clock that clock_getcpuclockid(3) returns. Python does not offer this function.
        return time.clock_gettime_ns(~self.pid << 3 | 2) / 1000

    def wakeups(self):
        """Returns a `Counter` of how often each running thread has waited, and so was woken."""
        counts = collections.Counter()
        for thread in os.listdir(f"/proc/{self.pid}/task"):
            # The thread may have ended since.
            with contextlib.suppress(OSError):
                counts[thread] = int(read_status(f"{self.pid}/task/{thread}")["voluntary_ctxt_switches"])
        return counts

    def memory_mb(self, field="VmRSS"):
        return memory_mb(self.pid, field)

    def pss_kib(self):
        """Returns the proportional set size: resident memory, with a share of each shared page."""
        return int(Path(f"/proc/{self.pid}/smaps_rollup").read_text().partition("\nPss:")[2].split()[0])


@contextlib.contextmanager
def repeating(action, interval_s):
    """Calls `action` in a thread while the block runs, at least once. Yields the list of results.

    The calls follow a fixed schedule, so they catch up after a slow one. An error of `action` is
    raised when the block ends.
    """
    results, has_ended = [], threading.Event()

    def repeat():
        start = time.monotonic()
        while not results or not has_ended.wait(start + len(results) * interval_s - time.monotonic()):
            results.append(action())

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        repeated = pool.submit(repeat)
        try:
            yield results
        finally:
            has_ended.set()
        repeated.result()
