"""Compositions: the latency of a chain of steps, and the memory for 1,000 requests at once."""
import json
import socket
import time

from harness.backends import Backend, start_origin, start_proxy
from harness.client import AS_JSON, encode_request
from harness.load import H2load, Wrk
from harness.nodes import route, upstream
from harness.processes import enter, until
from harness.report import show, summarize, time_ms
from harness.sizes import size

LARGE = json.dumps(["x" * 1020] * 1024).encode()


def prepare(_options):
    return (start_origin('{"id": 7}', "application/json"),)


def chain(_options, origin):
    node = start_proxy(origin)
    steps = {f"s{n}": {"upstream": "origin", "after": [f"s{n - 1}"] if n else []} for n in range(5)}
    node.put("routes/all", {"compose": {"steps": steps}})
    rate = Wrk(node).run(2).checked().requests / 2 * 0.4
    load = H2load(node, "--h1", connections=16, rate=rate).start(10)
    composed, direct = node.client(), origin.client()
    times = [time_ms(composed.fetch) - sum(time_ms(direct.fetch) for _ in steps) for _ in range(size(1000, 2))]
    load.wait().checked()
    show(f"chain of 5 steps at 40% load ({rate:,.0f}/s), above 5 direct requests", summarize(times))


def memory(_options, origin):
    """Each composition holds its large response until its second step ends, which is never."""
    held = set()

    async def respond(request):
        if request.path == "/held":
            held.add(request.reader)
            try:
                await request.reader.readexactly(1)
            finally:
                held.remove(request.reader)
        return 200, AS_JSON, LARGE

    node, count = start_proxy(origin), size(1000, 2)
    steps = {name: {"upstream": "target", "path": f"/{name}"} for name in ("large", "held")}
    node.apply(upstreams={"target": upstream(Backend(respond).port)},
               routes={"composed": route("/composed", compose={"steps": steps})})
    other = node.client()
    before, idle_mb = [time_ms(other.fetch) for _ in range(count)], node.memory_mb()
    for n in range(count):
        # One address gets only a quarter of the memory.
        client = socket.create_connection(("127.0.0.1", node.port), source_address=(f"127.0.0.{2 + n % 100}", 0))
        enter(client).sendall(encode_request("/composed"))
    until(lambda: held)
    end, during = time.monotonic() + size(5, 0), []
    while not during or time.monotonic() < end:
        during.append(time_ms(other.fetch))
    show(f"{count:,} requests with steps of 1 MiB: more memory at the peak",
         f"{(node.memory_mb('VmHWM') - idle_mb) / 1.024:.0f} MiB")
    show("requests that have not got 503", len(held))
    show("another route, before", summarize(before))
    show("another route, meanwhile", summarize(during))


PARTS = [chain, memory]
