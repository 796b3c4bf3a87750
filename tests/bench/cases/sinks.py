"""CPU time for traces and access logs; clients and memory while a sink fails.

The outages are at full load, next to a node without a sink.
"""
import asyncio
import json
import time

from harness.backends import Backend, start_nginx, start_origin, start_proxy
from harness.client import encode_request
from harness.load import Comparison, Wrk, add_comparison_options, run_together
from harness.nodes import ONE_WORKER, WAIT, upstream
from harness.processes import check, free_port, temporary_path, until
from harness.report import print_heading, print_row
from harness.sizes import add_size, size

SINKS = {
    "no sink": None,
    # A smoke run has too few requests for a sample.
    "traces of 1%": {"traces": {"percent": size(1, 100)}},
    "traces of 100%": {"traces": {"percent": 100}},
    "log records of all requests": {"logs": {}},
    "log records of all requests, with a spool": {"logs": {}, "spool": "1GiB"},
}
NGINX_LOG_FIELDS = {
    "timestamp": "$time_iso8601", "client": "$remote_addr", "method": "$request_method", "host": "$host",
    "path": "$uri", "status": "$status", "bytes_in": "$request_length", "bytes_out": "$body_bytes_sent",
    "duration_ms": "$request_time", "route": "$server_name", "upstream": "$proxy_host", "target": "$upstream_addr",
    "target_ms": "$upstream_header_time", "request_id": "$connection-$connection_requests"}
NGINX_SERVER = """
    location / { proxy_pass http://origin; access_log unbuffered.log json; }
    location /buffered { proxy_pass http://origin; access_log buffered.log json buffer=64k; }"""


def add_options(parser):
    add_comparison_options(parser)
    add_size(parser, "--outage", 600, 1, "seconds of each outage")


async def receive(request):
    """Plays an OTLP receiver. The first segment of the path says how it fails."""
    fault = request.path.split("/")[1]
    await asyncio.sleep({"hanging": 3600, "slow": 2}.get(fault, 0))
    return 503 if fault == "flapping" and time.time() % 6 < 3 else 200, {}, b""


def prepare(_options):
    """Returns the origin, a node without a sink, and a node that gets sinks."""
    origin = start_origin()
    base, node = (start_proxy(origin, *ONE_WORKER) for _ in range(2))
    node.apply(upstreams={"receiver": upstream(Backend(receive).port), "dead": upstream(free_port())})
    return origin, base, node


def replace_sink(node, sink):
    """Replaces the sink of a node, with its waiting data. Returns the label of its metrics."""
    for item in node.call("GET", "/v1/sinks")["items"]:
        node.call("DELETE", f"/v1/sinks/{item['name']}?{WAIT}")
    name = f"s{time.time_ns()}"
    if sink:
        node.put(f"sinks/{name}", {"type": "otlp", "upstream": "receiver"} | sink)
    return f'sink="{name}"'


def costs(options, origin, base, node):
    table = Comparison(options, "compared with", "feature")
    for name in filter(table.is_selected, SINKS):
        label = replace_sink(node, SINKS[name])
        table.add(name, Wrk(base), Wrk(node))
        if SINKS[name]:
            until(lambda: node.metric("sink_sent_total", label))
            check(not node.metric("sink_dropped_total", label), f"{name}: the node has dropped records")
    logging = Wrk(start_proxy(origin, *ONE_WORKER, "--access-log", temporary_path("log"), "--log-format", "json"))
    nginx = start_nginx(NGINX_SERVER, f"log_format json escape=json '{json.dumps(NGINX_LOG_FIELDS)}';", origin)
    table.add("JSON access log", Wrk(base), logging)
    table.add("JSON access log, with nginx", Wrk(nginx), logging)
    table.add("JSON access log, with nginx and buffer=64k", Wrk(nginx, [encode_request("/buffered")]), logging)


def outages(options, _origin, base, node):
    print_heading("sink", "requests", "p99 without a sink, ms", "p99, ms", "more memory at the peak, MB",
                  "sent", "dropped")
    for fault in "dead", "hanging", "slow", "flapping":
        if options.only not in fault:
            continue
        target = {"upstream": "dead"} if fault == "dead" else {"path": f"/{fault}"}
        label = replace_sink(node, {"traces": {"percent": 100}, "logs": {}} | target)
        # Resets the peak of their memory.
        for each in size((base, node), ()):
            each.restart()
        without, result = run_together([Wrk(base), Wrk(node)], options.outage)
        print_row(fault, f"{result.checked().requests:,}", without.p99_ms, result.p99_ms,
                  f"{node.memory_mb('VmHWM') - base.memory_mb('VmHWM'):.1f}",
                  *(f"{node.metric(f'sink_{name}_total', label):,.0f}" for name in ("sent", "dropped")))


PARTS = [costs, outages]
