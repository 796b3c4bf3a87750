"""Random networks, and clients outside them."""
import random
import socket
from pathlib import Path

from .processes import temporary_file

# With this option, `X-Forwarded-For` gives the address of a client on loopback.
BEHIND_PROXY = ("--trusted-proxies", "127.0.0.1")

# The addresses are divided into slots: /23 for IPv4, and /47 for IPv6. A network is in the lower half of its slot,
# so no two are merged. The served clients are in the upper halves.
V4_FIRST_BYTES = [byte for byte in range(1, 224) if byte not in (10, 100, 127, 169, 172, 192, 198, 203)]
V4_SLOTS = range(len(V4_FIRST_BYTES) << 15)
# All of 2a00::/8.
V6_SLOTS = range(0x2A << 39, 0x2B << 39)


def v4_address(slot: int, offset: int) -> str:
    first_byte, rest = divmod(slot, 1 << 15)
    return socket.inet_ntoa((V4_FIRST_BYTES[first_byte] << 24 | rest << 9 | offset).to_bytes(4))


def v6_address(slot: int, offset: int) -> str:
    return socket.inet_ntop(socket.AF_INET6, (slot << 81 | offset).to_bytes(16))


def generate_networks(count: int) -> list[str]:
    """Returns random networks, a tenth of them IPv6. Lists of one length have equally many addresses."""
    v4_slots = enumerate(random.sample(V4_SLOTS, count - count // 10))
    v6_slots = enumerate(random.sample(V6_SLOTS, count // 10))
    return ([f"{v4_address(slot, 0)}/{24 + number % 9}" for number, slot in v4_slots]
            + [f"{v6_address(slot, 0)}/{48 + number % 17}" for number, slot in v6_slots])


def generate_client() -> str:
    """Returns a random address that no generated network has."""
    if random.random() < 0.1:
        return v6_address(random.choice(V6_SLOTS), 1 << 80 | random.getrandbits(80))
    return v4_address(random.choice(V4_SLOTS), 1 << 8 | random.getrandbits(8))


def write_list(networks: list[str]) -> Path:
    return temporary_file("drop.txt", "\n".join(networks) + "\n")


def coming_from(network: str) -> dict[str, str]:
    """Returns the headers of a client with the first address of a network."""
    return {"x-forwarded-for": network.partition("/")[0]}
