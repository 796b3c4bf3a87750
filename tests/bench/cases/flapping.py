"""Failed requests and growth of memory during an hour of load, while targets crash and restart.

First this measures the capacity of the node. Then it sends GET requests at a constant share of this
rate, with the default of one retry. Every 5 s, one of three targets is killed for a second.
"""
import itertools
import statistics
import time

from harness.backends import start_origin
from harness.load import H2load
from harness.nodes import start_node, upstream
from harness.processes import check, repeating
from harness.report import show
from harness.sizes import add_size, size


def add_options(parser):
    add_size(parser, "--minutes", 60, 2, "minutes of load")
    add_size(parser, "--percent", 80, 80, "load in percent of the capacity")


def flapping(options):
    node, targets = start_node(), [start_origin() for _ in range(3)]
    node.apply(upstreams={"origin": upstream(*(target.port for target in targets))},
               routes={"all": {"upstream": "origin"}})
    full_load = H2load(node, "--h1", connections=32)
    full_load.run(2)
    capacity = full_load.run(10).checked().requests / 10
    show("capacity", f"{capacity:,.0f} requests per second")
    load = H2load(node, "--h1", connections=32, rate=capacity * options.percent / 100)
    victims, results, memory = itertools.cycle(targets), [], []

    def crash():
        target = next(victims)
        target.stop()
        time.sleep(size(1, 0.1))
        target.start()

    with repeating(crash, 5) as crashes:
        for minute in range(1, options.minutes + 1):
            results.append(result := load.run(60))
            memory.append(node.memory_mb())
            show(f"minute {minute}", f"{result.failed} of {result.requests:,} failed, {memory[-1]:.1f} MB")
    requests, failed = sum(result.requests for result in results), sum(result.failed for result in results)
    show(f"{len(crashes)} targets killed", f"{failed} of {requests:,} requests failed")
    # Skips the first minutes, in which pools, buffers and the memory allocator fill up.
    tenth = max(1, len(memory) // 10)
    first, last = statistics.median(memory[tenth:2 * tenth] or memory), statistics.median(memory[-tenth:])
    show("memory at the beginning and at the end", f"{first:.1f} MB, {last:.1f} MB")
    check(not failed, "retries have not hidden all crashes")


PARTS = [flapping]
