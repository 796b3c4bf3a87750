"""Requests to busy targets that fail through a node, but not through nginx. There must be none.

Each seed draws one or two targets: few workers, a short listen backlog, a slow TLS handshake, a short
keep-alive, a restart, and 150 ms of distance. nginx and a node, both with their defaults, each get a
copy of these targets, and the same two bursts of requests. The node may not fail more requests than
nginx, and may not eject a target. One difference is accepted: see `has_reset_handshakes`.

The distance needs network namespaces. A smoke run has only the known cases.
"""
import contextlib
import http.client
import random
import socket
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from harness import network
from harness.backends import NGINX_COMMAND, NGINX_FILES
from harness.nodes import create_certificate, start_node
from harness.processes import Process, check, enter, free_port, scope, temporary_file, temporary_path
from harness.report import print_heading, print_row
from harness.sizes import add_size

ROUND_TRIP_S = 0.15
# The time for which a restarting target refuses connections.
RESTART_S = 0.3


class Scenario(NamedTuple):
    targets: int = 1
    workers: int = 2
    backlog: int = 512
    work_s: float = 0.25
    # None for a target without TLS.
    handshake_s: float = None
    # A worker waits this long for a further request on its connection.
    keep_alive_s: float = 0
    restarts: bool = False
    is_distant: bool = False
    # The requests of a burst.
    clients: int = 16

    def __str__(self):
        fields = self._asdict().items()
        return ", ".join(f"{name} {value}" for name, value in fields if value is not None and value is not False)


KNOWN = [
    Scenario(handshake_s=0, work_s=0.5, clients=14),
    Scenario(workers=1, backlog=2, work_s=0.15, clients=12),
    Scenario(workers=8, handshake_s=1.2, work_s=0, clients=6),
    Scenario(targets=2, workers=1, handshake_s=0, work_s=0.6, keep_alive_s=0.05, restarts=True, clients=12),
]


def draw(seed):
    choose = random.Random(seed).choice
    workers, targets = choose([1, 2, 4]), choose([1, 2])
    return Scenario(targets, workers, backlog=choose([2, 5, 512]), work_s=choose([0.1, 0.5, 1.5]),
                    handshake_s=choose([None, None, 0, 0, 1.2]), keep_alive_s=choose([0, 0.05, 1]),
                    restarts=choose([False, True]), is_distant=choose([False, True]),
                    clients=choose([3, 6]) * workers * targets)


def add_options(parser):
    add_size(parser, "--seeds", 24, 0, "drawn scenarios, after the known ones")
    add_size(parser, "--first-seed", 1, 1, "the seed of the first one")


class Target:
    """A server whose workers each accept a connection, and serve it to its end."""

    def __init__(self, scenario, tls, host):
        self.scenario, self.tls, self.host = scenario, tls, host
        self.address = host.address if host else "127.0.0.1", free_port()
        self.start()
        enter(contextlib.closing(self))

    def start(self):
        self.listener = self.host.socket() if self.host else socket.socket()
        self.listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.listener.bind(self.address)
        self.listener.listen(self.scenario.backlog)
        for _ in range(self.scenario.workers):
            threading.Thread(target=self.work, args=[self.listener], daemon=True).start()

    def close(self):
        # This wakes the workers.
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def work(self, listener):
        with contextlib.suppress(OSError):
            while True:
                with listener.accept()[0] as connection, contextlib.suppress(OSError):
                    self.serve(connection)

    def serve(self, connection):
        connection.settimeout(30)
        if self.scenario.handshake_s is not None:
            time.sleep(self.scenario.handshake_s)
            connection = self.tls.wrap_socket(connection, server_side=True)
        with connection:
            while request := connection.recv(65_536):
                time.sleep(self.scenario.work_s)
                stays_open = self.scenario.keep_alive_s and b"connection: close" not in request.lower()
                last_line = b"" if stays_open else b"connection: close\r\n"
                connection.sendall(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n" + last_line + b"\r\n")
                if not stays_open:
                    return
                connection.settimeout(self.scenario.keep_alive_s)


def start_nginx(scenario, addresses, host):
    port, folder = free_port(), temporary_path("nginx")
    folder.mkdir()
    servers = "".join(f"server {address};" for address in addresses)
    scheme = "http" if scenario.handshake_s is None else "https"
    config = temporary_file("nginx.conf", f"""user root; events {{}}
        http {{ {NGINX_FILES} upstream app {{ {servers} }}
          server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass {scheme}://app; }} }} }}""")
    nginx = Process(*(host.prefix if host else ()), *NGINX_COMMAND, "-p", folder, "-c", config)
    nginx.wait_until(lambda: connect(port, host).close() is None)
    return port


def start_gateway(scenario, addresses, host):
    node = start_node(host=host)
    tls = {} if scenario.handshake_s is None else {"tls": {"verify": False}}
    node.apply(upstreams={"app": {"targets": [{"address": address} for address in addresses], **tls}},
               routes={"all": {"upstream": "app"}})
    return node


def connect(port, host):
    connection = host.socket() if host else socket.socket()
    connection.settimeout(120)
    connection.connect(("127.0.0.1", port))
    return connection


def fails(port, host):
    with contextlib.closing(http.client.HTTPConnection("app.test")) as client:
        client.sock = connect(port, host)
        client.request("GET", "/")
        return client.getresponse().status != 200


def count_failures(scenario, targets, port, host):
    """Sends two bursts. The restart is between them, because chance would decide which requests it cuts."""
    with ThreadPoolExecutor(scenario.clients) as pool:
        def burst():
            return sum(pool.map(lambda _: fails(port, host), range(scenario.clients)))

        failures = burst()
        if scenario.restarts:
            targets[0].close()
            time.sleep(RESTART_S)
            targets[0].start()
        return failures + burst()


def prepare_comparison(scenario, tls):
    """Starts the targets and both proxies. Returns the node, and the arguments of `count_failures` for each."""
    near = far = None
    if scenario.is_distant:
        link = network.Network(2)
        (near, far), link.round_trip_s = link.hosts, ROUND_TRIP_S
    copies = [[Target(scenario, tls, far) for _ in range(scenario.targets)] for _ in range(2)]
    addresses = [["%s:%d" % target.address for target in targets] for targets in copies]
    nginx_port, node = start_nginx(scenario, addresses[0], near), start_gateway(scenario, addresses[1], near)
    return node, [(scenario, copies[0], nginx_port, near), (scenario, copies[1], node.port, near)]


def has_reset_handshakes(scenario, node):
    """True if the kernel of a target has reset connections, which count as failures of that target.

    With a full backlog and SYN cookies, Linux resets a connection whose first message has two segments.
    A ClientHello with a post-quantum key has two, and that of older versions of nginx has one.
    """
    can_overflow = scenario.is_distant and scenario.clients > scenario.backlog
    return can_overflow and "the TLS handshake failed: Connection reset" in node.log.read_text()


def failures(options):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*create_certificate(is_ca=False))
    scenarios = [("known", scenario) for scenario in KNOWN]
    scenarios += [(seed, draw(seed)) for seed in range(options.first_seed, options.first_seed + options.seeds)]
    if options.seeds and not network.is_available():
        print("Skipped the distance: it needs network namespaces.")
        scenarios = [(seed, scenario._replace(is_distant=False)) for seed, scenario in scenarios]

    worse = 0
    print_heading("seed", "targets", "failures of nginx", "failures of Phalanx", "ejections")
    # Scenarios mostly wait, so several run at a time.
    for first in range(0, len(scenarios), len(KNOWN)):
        batch = scenarios[first:first + len(KNOWN)]
        with scope(), ThreadPoolExecutor(2 * len(batch)) as pool:
            prepared = [prepare_comparison(scenario, tls) for _, scenario in batch]
            running = [(node, [pool.submit(count_failures, *side) for side in sides]) for node, sides in prepared]
            for (seed, scenario), (node, counts) in zip(batch, running):
                by_nginx, by_node = (count.result() for count in counts)
                ejections = int(node.metric("upstream_ejections_total"))
                print_row(seed, scenario, by_nginx, by_node, ejections)
                worse += by_node > by_nginx or (ejections > 0 and not has_reset_handshakes(scenario, node))
    print(f"\nin {worse} of {len(scenarios)} scenarios, Phalanx fails more than nginx, or ejects a target")
    check(not worse, "busy targets count as dead ones")


PARTS = [failures]
