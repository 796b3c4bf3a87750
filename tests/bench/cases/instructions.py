"""Instructions and simulated cache misses of a request, by crate, compared with nginx.

Callgrind counts only outside the kernel, and the counts of instructions repeat within 1%. So they
show changes that are too small for `builds`. The proxy has one worker, and does not use io_uring.

- `h1-plain` and `h2-tls` are loads of `peers`. A short run is subtracted from a long one, which
  leaves out the handshakes and the periodic work.
- `production` is the load of that benchmark with API keys, on one follower among three nodes.
  Callgrind sustains only a fifth of the real rate. The work of the other threads is mostly
  periodic, so their count for a second is divided by the real rate. That understates the part
  of their work that grows with the requests, and with the age of the statistics.

The last release in `tests/bench/counts` gets the first column. Keep one core free.
"""
import collections
import itertools
import json
import re
import shutil
import time
from pathlib import Path
from typing import NamedTuple

from cases import peers, production
from harness import ROOT
from harness.backends import start_nginx
from harness.callgrind import MEASURES, Callgrind, Profile
from harness.client import Client
from harness.load import H2load
from harness.nodes import GWNODE, create_certificate
from harness.processes import check, free_port, scope
from harness.report import print_heading, print_row
from harness.sizes import size

RECORDS = ROOT / "tests/bench/counts"
SHORT_RUN_REQUESTS, LONG_RUN_REQUESTS = size(1_280, 2), size(14_080, 4)
# The requests per second of a node in `production`: under Callgrind, and in that benchmark.
COUNTED_RATE, REAL_RATE = 100, 500
CONNECTIONS_PER_NODE = size(10, 1)
# In a much longer time, a node would learn the usual latency of its routes. Callgrind's pauses would
# then look like incidents, and the node would be busy judging them.
WARM_UP_S, MEASURED_S = size(10, 0.01), size(30, 0.02)
# Crates with a smaller share of the instructions are added up.
SHARE_MIN = 0.01
WORKER, OTHER_THREADS = "worker", "other threads"


class Term(NamedTuple):
    """The counts of a request are the sum of such terms. `group` is `WORKER` or `OTHER_THREADS`."""
    group: str
    profile: Profile
    weight: float


def add_options(parser):
    parser.add_argument("--build", type=Path, action="append", metavar="FOLDER",
                        help="count the gwnode in this folder, which needs symbols and its gwctl; may be repeated")
    # A record must have all loads.
    group = parser.add_mutually_exclusive_group()
    group.add_argument("--only", choices=LOADS, action="append", help="run only this load; may be repeated")
    group.add_argument("--record", metavar="VERSION", help="store the counts of the last build for this release")
    parser.add_argument("--profiles", type=Path, metavar="FOLDER", help="keep the files for callgrind_annotate here")


def count_saturated(program, origin, create_load):
    """Returns the terms of a long run, less those of a short run that is counted for as long."""
    def start_node(*arguments):
        return peers.start_phalanx(*arguments, program=program, variables={"PHALANX_IO_URING": "off"})

    proxy = peers.start(start_node if program else peers.start_nginx, peers.Setup(origin))
    callgrind = Callgrind(proxy)
    proxy.wait_until(lambda: Client(proxy.port).fetch())

    def count(requests, seconds_min=0):
        with callgrind.counting() as run:
            create_load(proxy, f"-n{requests}").run(None).checked()
            time.sleep(max(0, seconds_min - run.elapsed_s()))
        return run

    count(SHORT_RUN_REQUESTS)
    long = count(LONG_RUN_REQUESTS)
    short = count(SHORT_RUN_REQUESTS, long.seconds)
    weight = 1 / (LONG_RUN_REQUESTS - SHORT_RUN_REQUESTS)
    return weigh(long, weight, weight) + weigh(short, -weight, -weight)


def count_h1_plain(program, origin):
    return count_saturated(program, origin, lambda proxy, end: H2load(proxy, end, "--h1"))


def count_h2_tls(program, origin):
    return count_saturated(program, origin, lambda proxy, end: H2load(proxy, end, "-m10", url=proxy.tls_url))


def count_production(program, origin):
    if program:
        proxies, keys = production.start_cluster(origin, program, workers=1)
        production.apply_routes(proxies[0], "key")
    else:
        keys = production.Credentials("X-Api-Key", {name: f"{name:k>50}" for name in production.CONSUMERS})
        proxies = [production.start_nginx_worker(origin, keys, create_certificate(), free_port())]
    # A node that restarts becomes a follower.
    callgrind = Callgrind(proxies[-1])
    for proxy in proxies:
        production.wait_until_serving(proxy, keys)

    clients = [Client(proxy.tls_port, production.HOST) for _ in range(CONNECTIONS_PER_NODE) for proxy in proxies]
    requests = zip(itertools.cycle(clients), itertools.cycle(production.create_requests(keys)))
    rate = COUNTED_RATE * len(proxies)

    def count(seconds):
        with callgrind.counting() as run:
            for number in range(round(seconds * rate)):
                time.sleep(max(0, number / rate - run.elapsed_s()))
                client, request = next(requests)
                status = client.send_encoded(request).status
                check(status == 200, f"a request got {status}")
        return run

    if program:
        # A node summarises its statistics at each full minute. That must happen in every run.
        time.sleep(size(-(time.time() + WARM_UP_S + MEASURED_S / 2) % 60, 0))
    count(WARM_UP_S)
    run = count(MEASURED_S)
    if run.seconds > MEASURED_S * 1.02:
        print(f"The load took {run.seconds:.1f} s instead of {MEASURED_S} s, so its counts may not repeat.")
    return weigh(run, 1 / (MEASURED_S * COUNTED_RATE), 1 / (run.seconds * REAL_RATE))


LOADS = {"h1-plain": count_h1_plain, "h2-tls": count_h2_tls, "production": count_production}


def weigh(run, worker_weight, other_weight):
    """Returns a `Term` for each thread of a run."""
    # Callgrind does not record the names of threads, but the worker runs most code of the proxy.
    worker = max(run.profiles, key=lambda profile: (
        profile.by_crate["gateway_core"]["instructions"], profile.total["instructions"]))
    others = [Term(OTHER_THREADS, profile, other_weight) for profile in run.profiles if profile is not worker]
    return [Term(WORKER, worker, worker_weight), *others]


def measure(options, load, column, program):
    """Returns the counts of one request, as {row: {measure: count}}. Without a program, of nginx."""
    with scope():
        terms = LOADS[load](program, start_nginx(f"return 200 {'x' * 1024};"))
        if options.profiles:
            options.profiles.mkdir(parents=True, exist_ok=True)
            for number, term in enumerate(term for term in terms if term.weight > 0):
                shutil.copy(term.profile.path, options.profiles / f"{load}.{column}.{number}")

    sums = collections.defaultdict(collections.Counter)
    for group, profile, weight in terms:
        for row, counts in ({group: profile.total} | profile.by_crate).items():
            sums[row].update({name: counts[name] * weight for name in MEASURES})
    return merge_small_crates({row: {name: round(sums[row][name]) for name in MEASURES} for row in sums})


def merge_small_crates(rows):
    threads = {group: rows.pop(group) for group in (WORKER, OTHER_THREADS) if group in rows}
    total = {name: sum(counts[name] for counts in threads.values()) for name in MEASURES}
    large = {crate: counts for crate, counts in sorted(rows.items(), key=lambda row: -row[1]["instructions"])
             if counts["instructions"] >= SHARE_MIN * total["instructions"]}
    rest = {name: total[name] - sum(counts[name] for counts in large.values()) for name in MEASURES}
    return {"total": total} | threads | large | {"other crates": rest}


def read_last_release(new_version):
    paths = [path for path in RECORDS.glob("*.json") if path.stem != new_version]
    paths.sort(key=lambda path: ([int(number) for number in re.findall(r"\d+", path.stem)[:3]], "-" not in path.stem))
    return {path.stem: json.loads(path.read_text()) for path in paths[-1:]}


def print_table(load, columns):
    """Each cell has all measures. The last row compares the instructions with the first column."""
    print_heading(f"{load}: {'; '.join(MEASURES)}", *columns)
    for row in dict.fromkeys(row for rows in columns.values() for row in rows):
        print_row(row, *("; ".join(f"{rows[row][name]:,}" for name in MEASURES) if row in rows else "–"
                         for rows in columns.values()))
    totals = [rows["total"]["instructions"] for rows in columns.values()]
    print_row("ratio of instructions", *(f"{total / (totals[0] or 1):.3f}" for total in totals))


def instructions(options):
    folders = [folder.absolute() for folder in options.build or [GWNODE.parent]]
    releases, record = read_last_release(options.record), {}
    # Callgrind needs 20 s to start a debug build.
    for load in options.only or size(LOADS, ["h1-plain"]):
        columns = {version: loads[load] for version, loads in releases.items() if load in loads}
        for number, folder in enumerate(folders, 1):
            column = f"{number}-{folder.name}"
            record[load] = columns[column] = measure(options, load, column, folder / "gwnode")
        columns["nginx"] = measure(options, load, "nginx", None)
        print_table(load, columns)

    if options.record and not options.smoke:
        (RECORDS / f"{options.record}.json").write_text(json.dumps(record, indent=1) + "\n")


PARTS = [instructions]
