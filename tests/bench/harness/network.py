"""Hosts in network namespaces, on a network that can be slow, thin or partitioned.

Each host has a TUN device, and a thread copies the IP packets between them. That needs neither root
nor the kernel module netem. It adds about 0.1 ms to each packet.
"""
import contextlib
import fcntl
import heapq
import itertools
import os
import select
import socket
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

from .processes import Process, enter, run

UNSHARE = "unshare", "--user", "--map-root-user", "--net"
DEVICE = "peers"
# From linux/if_tun.h.
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000


def is_available():
    """True if this system lets us create network namespaces with TUN devices."""
    return subprocess.run([*UNSHARE, "ip", "tuntap", "add", "mode", "tun"], capture_output=True).returncode == 0


def tcp_destination(packet):
    """Returns the destination port of an IPv4 packet with a TCP segment, or None for another protocol."""
    start = (packet[0] & 0x0F) * 4
    return int.from_bytes(packet[start + 2:start + 4], "big") if packet[9] == socket.IPPROTO_TCP else None


class Link:
    """A thin link between a host and the network. Each direction has a queue, which can be full."""

    def __init__(self, bits_per_s, round_trip_s, queue_s=2):
        self.bits_per_s, self.round_trip_s, self.queue_s = bits_per_s, round_trip_s, queue_s
        self.busy_until = {"out": 0, "in": 0}

    def carry(self, direction, packet, at):
        """Returns when a packet that arrives at the time `at` leaves the link, or None if it is dropped."""
        start = max(at, self.busy_until[direction])
        if start - at > self.queue_s:
            return None
        self.busy_until[direction] = start + len(packet) * 8 / self.bits_per_s
        return self.busy_until[direction] + self.round_trip_s / 2


class Host:
    """A network namespace with one address. A command runs in it if it begins with `prefix`.

    `link` may be set to a `Link` at any time.
    """

    link = None

    def __init__(self, address):
        self.address, self.is_partitioned, self.lock = address, False, threading.Lock()
        self.channel, remote = map(enter, socket.socketpair())
        self.channel.settimeout(60)
        self.keeper = Process(*UNSHARE, sys.executable, "-m", __name__, address,
                              stdin=remote, cwd=Path(__file__).parents[1])
        self.prefix = "nsenter", "--target", self.keeper.pid, "--user", "--net", "--preserve-credentials"
        self.device = enter(open(self.receive_descriptor(), "r+b", buffering=0))

    def receive_descriptor(self):
        return socket.recv_fds(self.channel, 1, 1)[1][0]

    def socket(self):
        """Returns a TCP socket of this host. Connections to 127.0.0.1 don't use the network."""
        with self.lock:
            self.channel.send(b".")
            return socket.socket(fileno=self.receive_descriptor())

    def sent(self):
        """Returns the bytes and the packets that the host has sent, including IP headers."""
        counters = Path(f"/proc/{self.keeper.pid}/net/dev").read_text().partition(f"{DEVICE}:")[2].split()
        return int(counters[8]), int(counters[9])

    @contextlib.contextmanager
    def partitioned(self):
        """Drops all packets from and to this host while the block runs."""
        self.is_partitioned = True
        yield
        self.is_partitioned = False


class Network:
    """`count` hosts, until the current scope ends. `round_trip_s` may be changed at any time."""

    def __init__(self, count):
        self.drops = None
        self.hosts, self.round_trip_s = [Host(f"10.0.0.{n + 1}") for n in range(count)], 0
        stopped, stop = map(enter, socket.socketpair())
        thread = threading.Thread(target=self.forward, args=[stopped])
        thread.start()
        cleanup = enter(contextlib.ExitStack())
        cleanup.callback(thread.join)
        cleanup.callback(stop.close)

    @contextlib.contextmanager
    def dropping(self, drops):
        """While the block runs, drops each IP packet for which `drops(sender, receiver, packet)` is true."""
        self.drops = drops
        try:
            yield
        finally:
            self.drops = None

    def forward(self, stopped):
        senders = {host.device: host for host in self.hosts}
        receivers = {socket.inet_aton(host.address): host for host in self.hosts}
        delayed, numbers = [], itertools.count()
        while True:
            wait_s = max(0, delayed[0][0] - time.monotonic()) if delayed else None
            for device in select.select([stopped, *senders], [], [], wait_s)[0]:
                if device is stopped:
                    return
                packet = device.read(65_536)
                # The destination in an IPv4 header (RFC 791, section 3.1).
                receiver = receivers.get(packet[16:20])
                if (drops := self.drops) and drops(senders[device], receiver, packet):
                    continue
                if receiver and not receiver.is_partitioned and not senders[device].is_partitioned:
                    due = time.monotonic() + self.round_trip_s / 2
                    for link, direction in (senders[device].link, "out"), (receiver.link, "in"):
                        if link and due:
                            due = link.carry(direction, packet, due)
                    if due:
                        heapq.heappush(delayed, (due, next(numbers), receiver, packet))
            while delayed and delayed[0][0] <= time.monotonic():
                *_, receiver, packet = heapq.heappop(delayed)
                receiver.device.write(packet)


def keep_namespace(address):
    """Runs in a host. Sends its device over standard input, and then a socket for each request."""
    channel, device = socket.socket(fileno=0), os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI))
    run("ip", "-batch", "-", input=f"link set lo up\naddress add {address}/24 dev {DEVICE}\nlink set {DEVICE} up\n")
    socket.send_fds(channel, [b"."], [device])
    while channel.recv(1):
        with socket.socket() as created:
            socket.send_fds(channel, [b"."], [created.fileno()])


if __name__ == "__main__":
    keep_namespace(sys.argv[1])
