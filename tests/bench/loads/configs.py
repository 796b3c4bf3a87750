"""The configs of the control plane. Each function gives a node a config of a size."""
import datetime
from functools import cache

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from harness.nodes import WAIT, Node, many_routes, upstream

ORIGIN = {"origin": upstream(9)}
KEYS = {"type": "api-key", "allow": "all"}
LOCAL = {"type": "ip", "allow": ["127.0.0.1"]}


def limit(requests: int) -> dict:
    return {"limit": {"requests": requests, "per": "1m"}}


def rate_limit(requests: int) -> dict:
    return {"type": "rate-limit", "by": "consumer"} | limit(requests)


def host_route(host: str, *policies: str) -> dict:
    return {"hosts": [host], "policies": list(policies), "upstream": "origin"}


def path_route(kind: str, path: str, *policies: str) -> dict:
    return host_route("api.test", *policies) | {"match": [{"path": {kind: path}}]}


def regex_route(number: int) -> dict:
    return path_route("regex", f"/repos/(?<owner>[^/]+)/(?<repo>[^/]+)/res{number}", "keys")


def apply_team_routes(node: Node, team: str, version: int) -> None:
    routes = {f"{team}.r{n}": {"hosts": [f"{team}.test"], "match": [{"path": {"prefix": f"/p{n}"}}],
                               "respond": {"status": 200, "body": str(version)}} for n in range(10)}
    node.apply(f"{WAIT}&team={team}", routes=routes)


@cache
def certificate(name: str) -> dict:
    """Returns a self-signed certificate for `NAME.test`. The program openssl is too slow for thousands."""
    key, host = ec.generate_private_key(ec.SECP256R1()), f"{name}.test"
    subject, now = x509.Name.from_rfc4514_string(f"CN={host}"), datetime.datetime.now(datetime.UTC)
    signed = (x509.CertificateBuilder().subject_name(subject).issuer_name(subject).public_key(key.public_key())
              .serial_number(x509.random_serial_number())
              .not_valid_before(now - datetime.timedelta(1)).not_valid_after(now + datetime.timedelta(90))
              .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
              .add_extension(x509.BasicConstraints(ca=name == "ca", path_length=None), critical=True)
              .sign(key, hashes.SHA256()))
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return {"chain": signed.public_bytes(pem).decode(), "key": private.decode()}


def customer_hosts(node: Node, count: int) -> None:
    """Routes of many hosts to one upstream, and a requirement for a path."""
    node.apply(upstreams=ORIGIN, policies={"local": LOCAL},
               requirements={"internal": {"for": ["/internal"], "policies": ["local"]}},
               routes={f"r{n}": host_route(f"r{n}.test") for n in range(count)})


def own_policies(node: Node, count: int) -> None:
    """Each route has two policies of its own."""
    numbers = range(count // 2)
    policies = {f"keys{n}": KEYS for n in numbers} | {f"limit{n}": rate_limit(100) for n in numbers}
    node.apply(upstreams=ORIGIN, policies=policies,
               routes={f"r{n}": host_route(f"r{n}.test", f"keys{n}", f"limit{n}") for n in numbers})


def groups(node: Node, count: int) -> None:
    """All groups override one policy."""
    node.apply(upstreams=ORIGIN, policies={"keys": KEYS, "limit": rate_limit(100)},
               groups={f"g{n}": {"policies": {"limit": limit(200 + n)}} for n in range(count)},
               routes={"all": host_route("api.test", "keys", "limit")})


def templates(node: Node, count: int) -> None:
    routes = {f"r{n}": path_route("template", f"/{{tenant}}/res{n}/{{id}}", *(["keys"] if n % 10 else []))
              for n in range(count)}
    node.apply(upstreams=ORIGIN, policies={"keys": KEYS}, consumers={"c0": {}}, routes=routes)


def regexes(node: Node, count: int) -> None:
    routes = {f"r{n}": regex_route(n) | ({} if n % 10 else {"policies": []}) for n in range(count)}
    node.apply(upstreams=ORIGIN, policies={"keys": KEYS}, routes=routes)


def teams(node: Node, count: int) -> None:
    node.apply(teams={f"t{n}": {"owns": [f"t{n}.test"]} for n in range(count)})
    for n in range(count):
        apply_team_routes(node, f"t{n}", -1)


def certificates(node: Node, count: int) -> None:
    """Adds the certificates one by one."""
    node.apply(upstreams=ORIGIN)
    for n in range(count):
        node.put(f"certificates/c{n}", certificate(f"c{n}"))


def platform(node: Node, count: int) -> None:
    """Routes with shared policies and a fallback. As many consumers, a fifth of them with a key, and some upstreams."""
    routes = {name: spec | {"policies": ["keys", "limit"]} for name, spec in many_routes(count).items()}
    routes["fallback"] = {"respond": {"status": 404}}
    node.apply(upstreams=ORIGIN | {f"u{n}": upstream(9) for n in range(count // 5)},
               policies={"keys": KEYS, "limit": rate_limit(100), "local": LOCAL},
               consumers={f"c{n}": {} for n in range(count)}, routes=routes)
    for n in range(count // 5):
        node.issue_key(f"c{n}")
