#!/usr/bin/env python3
"""Records the test data of a release in tests/releases/VERSION.

README.md describes the archives. Needs PyYAML, openssl and a C compiler.
"""

import argparse
import http.client
import json
import os
import tempfile
import time
from pathlib import Path

import stored_files
import yaml
from nodes import Node, gwctl, gwctl_json, pack, run, wait_until

HERE = Path(__file__).resolve().parent
EXAMPLES = HERE / "../../gateway/proxy/tests/extremes/examples.yaml"
REQUESTS = 3

# The objects that the tests send requests to. They need no origin.
SERVED = """
version: 1
policies:
  keys: {type: api-key, allow: all}
  staff: {type: basic, users: {secret: users}}
  monthly: {type: quota, by: consumer, limit: {requests: 1000, per: month}}
consumers:
  acme: {}
routes:
  orders: {match: [{path: {exact: /orders}}], policies: [keys, monthly], respond: {status: 200, body: orders}}
  staff: {match: [{path: {exact: /staff}}], policies: [staff], respond: {status: 200, body: staff}}
"""

KUBECONFIG = {
    "current-context": "a1",
    "contexts": [{"name": "a1", "context": {"cluster": "a1"}}],
    "clusters": [{"name": "a1", "cluster": {"server": "https://127.0.0.1:1"}}],
}

SSO = """
issuer: https://a1
client: {id: a1, secret: a1}
grants: [{when: "'platform' in claims.groups", role: admin}]
"""

CA_CONFIG = """
[ca]
default_ca = a1
[a1]
certificate = chain.pem
private_key = key.pem
database = index.txt
default_md = sha256
default_crl_days = 36500
"""


def add_certificate():
    """Stores the certificate `a1`, which is also the CA of its clients, with a revocation list."""
    run(*"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 36500 -subj /CN=a1"
        " -addext subjectAltName=DNS:a1 -keyout key.pem -out chain.pem".split())
    Path("ca.cnf").write_text(CA_CONFIG)
    Path("index.txt").write_text("R\t491231000000Z\t260101000000Z\t07\tunknown\t/CN=revoked\n")
    run(*"openssl ca -config ca.cnf -gencrl -out list.crl".split())
    gwctl("certificate add a1 --chain chain.pem --key key.pem --client-ca chain.pem --client-crl list.crl")


def add_examples():
    """Stores every kind of object and every type of policy."""
    add_certificate()
    text = EXAMPLES.read_text().replace("$ORIGIN", "127.0.0.1:1")
    text = text.replace("$CA", json.dumps(Path("chain.pem").read_text()))
    # In YAML 1.1, which PyYAML reads, `on` is a boolean.
    examples = yaml.safe_load(text.replace("{on:", '{"on":'))
    gwctl("secret set a1", "0123456789abcdef0123456789abcdef")
    gwctl("secret set users", "ana:open-sesame")
    gwctl("secret set kubeconfig", json.dumps(KUBECONFIG))
    gwctl("sso set a1 -f -", SSO)
    for command, kind in [("schema", "schemas"), ("rule-set", "rule_sets")]:
        for name, files in examples[kind].items():
            for file, content in files.items():
                Path(file).write_text(content)
            gwctl(f"{command} set {name} -f " + " -f ".join(files))
    document = examples["shared"]
    for kind, specs in examples["examples"].items():
        for index, spec in enumerate(specs):
            name = f"example-{index}"
            if kind == "routes":
                spec["hosts"] = [name]
            elif kind == "tcp_routes":
                spec["listeners"] = [name]
            elif spec.get("type") == "token-issuer":
                spec["host"] = f"issuer.{name}"
            document.setdefault(kind, {})[name] = spec
    gwctl("apply -f - -m examples", json.dumps(document))
    gwctl("revocation add --issuer https://a1 --subject ana --ttl 30d")
    gwctl("team add pay --owns pay.example --target 127.0.0.0/8")
    gwctl("route add pay.cards --team pay --host pay.example --to http://127.0.0.1:1")
    gwctl("token create --role operator --team pay --label pay-ci")


def fill(proxy):
    """Fills the cluster, and returns what the tests expect to find in it."""
    add_examples()
    gwctl("apply -f - -m served", SERVED)
    key = gwctl_json("key create --consumer acme --wait all")["key"]
    token = gwctl_json("token create --role viewer --label recorded")["token"]
    for _ in range(REQUESTS):
        connection = http.client.HTTPConnection(proxy)
        connection.request("GET", "/orders", headers={"x-api-key": key})
        assert connection.getresponse().status == 200
    return {
        "key": key,
        "token": token,
        "ca": gwctl("cluster ca"),
        "at_s": int(time.time()),
        "requests": REQUESTS,
        "config": gwctl_json("export"),
    }


def back_up(_proxy):
    """Writes the backup, and returns the feature level of the build."""
    gwctl("cluster backup backup --no-encryption")
    return gwctl_json("cluster status")["members"][0]["feature_level"]


def with_node(action, data="data", *options):
    """Runs a node while `action` runs. The graceful shutdown stores the statistics."""
    is_new = not Path(data).exists()
    with Node(data).start(" ".join(["run", *options])) as node:
        if is_new:
            wait_until("the node listens", Path(data, "admin.sock").exists)
            run("gwctl", "cluster", "init", "--data", data)
        node.wait_until_ready()
        return action(node.proxy)


def copy_encrypted():
    """Copies the data directory, and lets a node encrypt the copy with a new data key."""
    run("cp", "--archive", "data", "encrypted")
    Path("data-key").write_text(os.urandom(32).hex())
    with_node(lambda _proxy: None, "encrypted", "--data-key-file", "data-key")


def without_prose(value):
    if isinstance(value, list):
        return [without_prose(item) for item in value]
    if not isinstance(value, dict):
        return value
    prose = ("description", "summary", "help", "markdownEnumDescriptions", "examples", "defaultSnippets")
    # A field can have such a name too. Then its value is a schema.
    return {name: without_prose(item) for name, item in value.items() if name not in prose or isinstance(item, dict)}


def record_cluster(target: Path) -> None:
    """Records a cluster with a rich config, and the schemas."""
    Path("expected.json").write_text(json.dumps(with_node(fill)))
    described = without_prose(json.loads(run("gwnode", "describe", "described")))
    described["feature_level"] = with_node(back_up)
    Path("described.json").write_text(json.dumps(described))
    copy_encrypted()
    pack(target / "cluster.tar.gz.base64", "data", "encrypted", "data-key", "backup", "expected.json")
    pack(target / "schemas.tar.gz.base64", "described.json")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the folder with gwnode and gwctl")
    parser.add_argument("--files-into", metavar="FOLDER", help="record only the archive `files`, in this folder")
    arguments = parser.parse_args()

    path = f"{arguments.programs.resolve()}:{os.environ['PATH']}"
    os.environ.clear()
    os.environ.update(PATH=path, PHALANX_CONTEXT="contexts.toml")
    target = HERE / (arguments.files_into or run("gwnode", "--version").split()[1])
    target.mkdir(exist_ok=True)
    for record in [stored_files.record] if arguments.files_into else [stored_files.record, record_cluster]:
        with tempfile.TemporaryDirectory() as folder:
            os.chdir(folder)
            record(target)


if __name__ == "__main__":
    main()
