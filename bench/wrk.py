"""Loads a node with wrk and measures its CPU time."""
import re
import subprocess
import time


def cpu_ns(pid):
    """Returns the CPU time of a process, also of its threads that have ended."""
    # The id of the clock that clock_getcpuclockid(3) returns on Linux. Python does not offer this function.
    return time.clock_gettime_ns(~pid << 3 | 2)


def load(node, path, seconds, script=None):
    """Returns the CPU microseconds per request, the number of requests, and the number of failed ones (by status or connection)."""
    before = cpu_ns(node.process.pid)
    script_options = ["-s", script] if script else []
    output = subprocess.run(
        ["wrk", "-t1", "-c64", f"-d{seconds}s", *script_options, f"http://127.0.0.1:{node.proxy}{path}"],
        capture_output=True, text=True, check=True).stdout
    failed = sum(map(int, re.findall(r"Non-2xx or 3xx responses: (\d+)", output)))
    for found in re.findall(r"Socket errors: (.*)", output):
        failed += sum(map(int, re.findall(r"\d+", found)))
    requests = int(re.search(r"(\d+) requests in", output).group(1))
    return (cpu_ns(node.process.pid) - before) / 1000 / requests, requests, failed


def cost_us(node, path, seconds, script=None):
    """Returns the CPU microseconds per request. Exits if a request fails."""
    cost, requests, failed = load(node, path, seconds, script)
    if failed:
        raise SystemExit(f"{path}: {failed} of {requests} requests failed")
    return cost
