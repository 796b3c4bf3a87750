"""Makes the programs write every kind of file that they read again. README.md lists the results."""

import http.client
import json
import os
import shutil
import subprocess
import time
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from mocks import Dns, Services
from nodes import Node, gwctl, gwctl_json, pack, run, wait_until

PRELOAD = Path(__file__).resolve().parent / "../src/preload.c"
DAY_S = 24 * 3600
# With fewer names, one changed address rewrites `dns-answers`, and `recent-answers` stays empty.
NAMES = [f"target-{number}.example" for number in range(10)]

COUNTED = """
version: 1
policies:
  monthly: {type: quota, by: all, limit: {requests: 100, per: month}}
routes:
  counted: {match: [{path: {exact: /counted}}], respond: {status: 200}}
  paid: {match: [{path: {exact: /paid}}], policies: [monthly], respond: {status: 200}}
"""

CONFIG = """
version: 1
upstreams:
  named:
    targets: $TARGETS
    timeout: {connect: 2s, response: 5s, attempt: 6s, idle: 1m, request: 20s, keep_alive: 30s}
  logs: {targets: [{address: "$SERVICES"}]}
  chat: {targets: [{address: "$SERVICES"}]}
sinks:
  logs: {type: otlp, upstream: logs, logs: {when: "path == '/logged'"}, spool: 1MiB}
  chat: {type: webhook, upstream: chat}
policies:
  daily: {type: rate-limit, by: all, limit: {requests: 1, per: 1d}}
  tokens: {type: jwt, issuer: "http://$SERVICES", audience: [a1]}
  people: {type: login, issuer: "http://$SERVICES", client: {id: a1, secret: a1}}
routes:
  named: {match: [{path: {exact: /named}}], upstream: named}
  logged: {match: [{path: {exact: /logged}}], respond: {status: 200}}
  limited: {match: [{path: {exact: /limited}}], policies: [daily], respond: {status: 200}}
  api: {match: [{path: {exact: /api}}], policies: [tokens], respond: {status: 200}}
  site: {hosts: [site.example], match: [{path: {exact: /}}], policies: [people], respond: {status: 200}}
"""

SERVED = """
version: 1
consumers:
  paused: {disabled: true}
routes:
  from-file: {match: [{path: {exact: /from-file}}], respond: {status: 200}}
"""


def get(node: Node, target: str, status: int, **headers: str) -> http.client.HTTPResponse:
    connection = http.client.HTTPConnection(node.proxy)
    connection.request("GET", target, headers=headers)
    response = connection.getresponse()
    assert response.status == status, (target, response.status, response.read())
    return response


def serves(node: Node, target: str) -> bool:
    try:
        get(node, target, 200)
    except (OSError, AssertionError):
        return False
    return True


def preload(days_ago: int = 0) -> dict[str, str]:
    """Returns the environment of a node with this clock, whose disk `interrupt` can slow down."""
    Path(f"clock-{days_ago}").write_text(str(-days_ago * DAY_S))
    return {
        "LD_PRELOAD": str(Path("preload.so").resolve()),
        "PHALANX_TEST_CLOCK_FILE": f"clock-{days_ago}",
        "PHALANX_TEST_SYNC_FILE": "sync-ms",
    }


def interrupt(node: Node, command: str, *files: str) -> None:
    """Runs `gwctl cluster COMMAND` on a slow disk, and kills the node once it has written `files`."""
    wait_until("the node listens", lambda: node.has("admin.sock"))
    Path("sync-ms").write_text("500")
    words = ["gwctl", "cluster", *command.split(), "--data", node.data]

    def try_command() -> bool:
        """False if the node refuses the command, as it does until it has opened its log."""
        with subprocess.Popen(words, stdout=subprocess.DEVNULL) as client:
            wait_until("the command has an effect", lambda: is_written() or client.poll() is not None)
            if not is_written():
                return False
            node.kill()
            client.kill()
            return True

    def is_written() -> bool:
        return all(map(node.has, files))

    wait_until(f"the node has written {files}", try_command)
    Path("sync-ms").unlink()
    assert all(map(node.has, files)), f"the node has already removed one of {files}"


def record_past(node: Node) -> None:
    """Records `joining`, `moving`, and the days of traffic of `node`, which is restored from a backup."""
    Path("join-secret").write_text(os.urandom(32).hex())
    first = Node("first", preload(days_ago=3))
    moving = Node("moving", preload(days_ago=3))
    with_secret = "run --join-secret-file join-secret --bootstrap"
    join = f"{with_secret} join --join {first.peer}"
    with first.start(f"{with_secret} init"):
        first.wait_until_ready()
        gwctl("apply -f - --wait all", COUNTED, first.data)
        get(first, "/counted", 200)

        # A member that is removed while it is off notes the other members, and joins again.
        with moving.start(join):
            moving.wait_until_ready()
        members = gwctl_json("cluster status", first.data)["members"]
        gwctl(f"cluster remove {members[-1]['id']}", data=first.data)
        with moving.start(join):
            wait_until("the node knows of its removal", lambda: moving.has("removed-*"))
            moving.wait_until_ready()
        gwctl("cluster backup first-backup --no-encryption", data=first.data)

    node.environment = preload(days_ago=2)
    run("env", *map("=".join, node.environment.items()), "gwnode", "restore", "first-backup", *node.options())
    with node.start():
        node.wait_until_ready()
        get(node, "/counted", 200)
        token = gwctl_json("cluster token create")["token"]
        moving.environment = node.environment
        with moving.start():
            wait_until("the node serves", lambda: serves(moving, "/paid"))
            files = ["move.json", "removed.json", "quota-backlog"]
            interrupt(moving, f"join {node.peer} --token {token}", *files)
        with Node("joining", node.environment).start() as joining:
            interrupt(joining, f"join {node.peer} --token {token}", "joining.json")
    for old in Path("moving").glob("removed-*"):
        shutil.rmtree(old)


def record_killed() -> None:
    """Records `killed`, whose only request a backup has copied before the minute ended."""
    with Node("killed").start("run --join-secret-file join-secret --bootstrap init") as node:
        node.wait_until_ready()
        gwctl("apply -f - --wait all", COUNTED, node.data)
        wait_until("the minute does not end soon", lambda: time.time() % 60 < 45)
        get(node, "/counted", 200)
        gwctl("cluster backup killed-backup --no-encryption", data=node.data)
        node.kill()
    assert node.has("traffic/open-minute")


def close_days(node: Node) -> None:
    """Lets a node add up its past hours and days. It does so once a second voter confirms the time."""
    node.environment = {}
    with node.start(), Node("witness").start() as witness:
        node.wait_until_ready()
        wait_until("the node listens", lambda: witness.has("admin.sock"))
        token = gwctl_json("cluster token create")["token"]
        gwctl(f"cluster join {node.peer} --token {token} --wait-for-vote", data=witness.data)
        wait_until("the past days are closed", lambda: node.has("traffic/bills/*"))
        gwctl("cluster leave", data=witness.data)


def cookies_of(response: http.client.HTTPResponse) -> str:
    return "; ".join(cookie.split(";")[0] for cookie in response.headers.get_all("set-cookie", []))


def log_in(node: Node) -> str:
    """Logs in as a browser would, and returns the cookies of the session."""
    started = get(node, "/", 303, host="site.example", accept="text/html")
    query = dict(parse_qsl(urlsplit(started.headers["location"]).query))
    callback = f"{urlsplit(query['redirect_uri']).path}?code={query['nonce']}&state={query['state']}"
    return cookies_of(get(node, callback, 303, host="site.example", cookie=cookies_of(started)))


def fill_spool(node: Node, services: Services) -> None:
    """Leaves a spool with a confirmed record and a waiting one."""
    get(node, "/logged", 200)
    wait_until("the sink has confirmed a record", lambda: node.has("gateway/spools/logs/confirmed"))
    services.accepts_logs = False
    get(node, "/logged", 200)


def add_site() -> None:
    """Leaves the chunks of two versions. Only the earlier one has `/assets/app-1.js`."""
    for release in 1, 2:
        assets = Path(f"dist-{release}/assets")
        assets.mkdir(parents=True)
        (assets / f"app-{release}.js").write_text(f"script {release}")
        gwctl(f"site set app dist-{release} --assets /assets")
    gwctl("route add app --host app.example --path /assets --site app --wait all")


def record_present(node: Node) -> dict[str, Any]:
    """Adds the files of a running node, and returns what the tests expect of them."""
    services = Services()
    dns = Dns({name: f"127.0.73.{index + 1}" for index, name in enumerate(NAMES)})
    node.environment = {"PHALANX_DNS_SERVERS": dns.address}
    Path("served.yaml").write_text(SERVED)
    with node.start("serve -f served.yaml"):
        wait_until("the file is served", lambda: node.has("served-save.json"))
        # This leaves a crash, and the context `serve` of gwctl.
        node.kill()

    with node.start():
        node.wait_until_ready()
        targets = json.dumps([{"address": f"{name}:1"} for name in NAMES])
        gwctl("secret set a1", "0123456789abcdef0123456789abcdef")
        gwctl("apply -f - --wait all", CONFIG.replace("$TARGETS", targets).replace("$SERVICES", services.address))
        wait_until("the webhook is notified of the crash", lambda: node.has("notifications"))

        add_site()
        get(node, "/limited", 200)
        fill_spool(node, services)
        cookies = log_in(node)
        jwt = services.token()
        get(node, "/api", 200, authorization=f"Bearer {jwt}")

        wait_until("the addresses are stored", lambda: node.contains("dns-answers", dns.addresses[NAMES[-1]]))
        dns.addresses[NAMES[0]] = recent = "127.0.74.1"
        wait_until("the new address is stored", lambda: node.contains("recent-answers", recent))
        return {
            "at_s": int(time.time()),
            "addresses": [f"{address}:1" for address in dns.addresses.values()],
            "cookies": cookies,
            "jwt": jwt,
            "config": gwctl_json("export"),
        }


def record(target: Path) -> None:
    run("cc", "-shared", "-fPIC", "-o", "preload.so", str(PRELOAD), "-ldl")
    with Node("forming", preload()).start() as forming:
        interrupt(forming, "init", "forming.json", "identity.json")

    node = Node("data")
    record_past(node)
    record_killed()
    close_days(node)
    Path("expected.json").write_text(json.dumps(record_present(node)))
    folders = ["data", "forming", "joining", "killed", "moving"]
    pack(target / "files.tar.gz.base64", *folders, "contexts.toml", "expected.json")
