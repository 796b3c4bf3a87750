"""Time without an answer after the holder of a floating IP is unplugged, beside keepalived.

Three machines are network namespaces on a bridge. The holder's port is taken off the bridge, while a
client opens one connection after another. keepalived runs with its default times.
"""
import contextlib
import http.client
import random
import statistics
import sys
import time

from harness.lan import FLOATING_IP, PORT, enter_namespace, ip, network
from harness.nodes import GWNODE, Node, form_cluster
from harness.processes import Process, temporary_file, temporary_path, until
from harness.report import show
from harness.sizes import add_size, size

# Also the resolution of the measurement.
TIMEOUT_S = 0.05
KEEPALIVED_CONFIG = f"""
vrrp_instance public {{
    interface eth0
    virtual_router_id 1
    virtual_ipaddress {{
        {FLOATING_IP}
    }}
}}
"""


def add_options(parser):
    add_size(parser, "--rounds", 3, 1, "how often the holder is unplugged")


def prepare(options):
    """Returns the medians by product."""
    enter_namespace(options)
    return ({},)


def is_answered():
    with contextlib.closing(http.client.HTTPConnection(FLOATING_IP, PORT, timeout=TIMEOUT_S)) as client:
        client.connect()
        client.sock.settimeout(5)
        client.request("HEAD", "/")
        return client.getresponse().status == 200


def measure(options, name, machines):
    """Unplugs the holder in each round, and returns the median of the seconds without an answer."""
    def only_holder():
        holders = [machine for machine in machines if machine.is_holder()]
        return len(holders) == 1 and is_answered() and holders[0]

    times = []
    for _ in range(options.rounds):
        until(only_holder)
        # Lets the machines settle, and varies the time since their last heartbeat.
        time.sleep(size(5 + random.random(), 0))
        holder = until(only_holder)
        ip(f"link set {holder.port} nomaster")
        start = time.monotonic()
        until(is_answered)
        times.append(time.monotonic() - start)
        ip(f"link set {holder.port} master lan")
    median, each = statistics.median(times), ", ".join(f"{seconds:.2f}" for seconds in times)
    show(f"{name}: time without an answer", f"median {median:.2f} s ({each})")
    return median


def keepalived(options, medians):
    config = temporary_file("keepalived.conf", KEEPALIVED_CONFIG)
    with network() as machines:
        for machine in machines:
            Process(*machine.prefix, sys.executable, "-m", "http.server", "--directory", config.parent, PORT)
            Process(*machine.prefix, "keepalived", "--dont-fork", "--log-console", "--no-syslog", "--vrrp",
                    "--use-file", config, "--pid", temporary_path("pid"), "--vrrp_pid", temporary_path("pid"))
        medians["keepalived"] = measure(options, "keepalived", machines)


def phalanx(options, medians):
    with network() as machines:
        nodes = []
        for machine in machines:
            socket = temporary_path("announcer")
            Process(*machine.prefix, GWNODE, "announcer", "--socket", socket, "--allow", f"{FLOATING_IP}/32")
            nodes.append(Node("--announcer", socket, host=machine, port=PORT, proxy_ip="0.0.0.0"))
        form_cluster(nodes)
        nodes[0].apply(routes={"all": {"respond": {"status": 200}}}, floating_ips={"public": {"ip": FLOATING_IP}})
        median = measure(options, "Phalanx", machines)
    if "keepalived" in medians:
        show("Phalanx, as a share of keepalived", f"{median / medians['keepalived']:.2f}")


PARTS = [keepalived, phalanx]
