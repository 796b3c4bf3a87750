"""Compares the CPU time per request of two programs that are loaded at the same time. Used by builds.py and features.py.

On a shared machine, rounds that follow each other differ by 20 % and more. Two programs that run at the same time suffer from
the same disturbances, so their ratio is much steadier.
"""
import re
import statistics
import subprocess
from typing import NamedTuple

from wrk import cpu_ns


class Load(NamedTuple):
    """A process, and the command of wrk or h2load that loads it, without the duration."""
    pid: int
    command: list


def wrk(pid, url, *options):
    return Load(pid, ["wrk", "-t1", "-c64", *options, url])


def h2load(pid, url):
    return Load(pid, ["h2load", "-c64", "-m10", url])


def answered(load, output):
    """Returns the number of requests in the output of a load. Exits if one of them failed."""
    if re.search(r"Non-2xx|Socket errors|[1-9]\d* (failed|[345]xx)", output):
        raise SystemExit(f"{' '.join(load.command)}: requests failed\n{output}")
    return int(re.search(r"(\d+) (requests in|succeeded)", output).group(1))


def costs_us(loads, seconds):
    """Runs the loads at the same time. Returns the CPU microseconds per request of each."""
    before = [cpu_ns(load.pid) for load in loads]
    durations = {"wrk": f"-d{seconds}s", "h2load": f"-D{seconds}"}
    running = [subprocess.Popen([*load.command, durations[load.command[0]]], stdout=subprocess.PIPE, text=True) for load in loads]
    outputs = [process.communicate()[0] for process in running]
    return [(cpu_ns(load.pid) - begin) / 1000 / answered(load, output) for load, begin, output in zip(loads, before, outputs)]


def heading(first, second):
    print(f"| case | {first}, µs | {second}, µs | ratio | quartiles of the ratio |\n|---|---|---|---|---|")


def compare(case, first, second, options):
    """Prints a row with the medians of `options.rounds` rounds. The two loads take turns in starting first."""
    costs_us([first, second], 1)
    rounds = [costs_us([first, second][::step], options.seconds)[::step] for step in (1, -1) * (options.rounds // 2)]
    low, middle, high = statistics.quantiles([other / one for one, other in rounds], method="inclusive")
    one, other = map(statistics.median, zip(*rounds))
    print(f"| {case} | {one:.1f} | {other:.1f} | {middle:.3f} | {low:.3f} to {high:.3f} |", flush=True)
