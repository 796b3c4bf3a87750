"""A real Kubernetes API server with etcd. It has no controllers, so cases write the EndpointSlices.

Call `enter_namespace` first. Objects are named as in `HTTPRoute shop/orders` or `Namespace shop`.
"""
import base64
import json
import os
import socket
import subprocess
import sys
from pathlib import Path

import yaml

from . import ROOT
from .client import Client
from .network import UNSHARE
from .nodes import create_certificate
from .processes import Process, check, free_port, run, temporary_file, temporary_path, until

# Set in the process that runs in the namespace.
MARK = "BENCH_HAS_OWN_NETWORK"
# EndpointSlices can't have loopback addresses. In the namespace, all of these are local.
POD_NETWORK = "10.99.0.0/16"
GATEWAY_GROUP = "gateway.networking.k8s.io"
RBAC_GROUP = "rbac.authorization.k8s.io"
# The token of each user is its name. `phalanx` has only the rights that `grant` gives it.
TOKENS = "admin,admin,1,system:masters\nphalanx,phalanx,2\n"
# Each kind with its `apiVersion` and plural.
KINDS = {
    "Namespace": ("v1", "namespaces"),
    "Service": ("v1", "services"),
    "Secret": ("v1", "secrets"),
    "ConfigMap": ("v1", "configmaps"),
    "EndpointSlice": ("discovery.k8s.io/v1", "endpointslices"),
    "ClusterRole": (f"{RBAC_GROUP}/v1", "clusterroles"),
    "ClusterRoleBinding": (f"{RBAC_GROUP}/v1", "clusterrolebindings"),
    "CustomResourceDefinition": ("apiextensions.k8s.io/v1", "customresourcedefinitions"),
    "GatewayClass": (f"{GATEWAY_GROUP}/v1", "gatewayclasses"),
    "Gateway": (f"{GATEWAY_GROUP}/v1", "gateways"),
    "HTTPRoute": (f"{GATEWAY_GROUP}/v1", "httproutes"),
    "GRPCRoute": (f"{GATEWAY_GROUP}/v1", "grpcroutes"),
    "TLSRoute": (f"{GATEWAY_GROUP}/v1", "tlsroutes"),
    "BackendTLSPolicy": (f"{GATEWAY_GROUP}/v1", "backendtlspolicies"),
    "ReferenceGrant": (f"{GATEWAY_GROUP}/v1beta1", "referencegrants"),
}


def enter_namespace(options):
    """Runs this program again in a network namespace, in which all ports are free and `POD_NETWORK` is local.

    Returns only in the namespace. Call it before anything is started.
    """
    if MARK in os.environ:
        run("ip", "link", "set", "lo", "up")
        run("ip", "route", "add", "local", POD_NETWORK, "dev", "lo")
        return
    if subprocess.run([*UNSHARE, "true"], capture_output=True).returncode != 0:
        check(options.smoke, "this case needs user and network namespaces")
        print("Skipped all parts: this system has no user namespaces.")
        sys.exit()
    # The process is replaced, so its scope would never remove this empty folder.
    temporary_path("unused").parent.rmdir()
    sys.stdout.flush()
    os.execvpe(UNSHARE[0], [*UNSHARE, sys.executable, *sys.orig_argv[1:]], os.environ | {MARK: "1"})


def path_of(name):
    """Returns the path of an object. Without a name, as in `HTTPRoute` or `HTTPRoute shop/`, that of a list."""
    kind, _, name = name.partition(" ")
    namespace, _, name = name.rpartition("/")
    version, plural = KINDS[kind]
    parts = "api" if version == "v1" else "apis", version, namespace and f"namespaces/{namespace}", plural, name
    return "/" + "/".join(filter(None, parts))


class ApiClient(Client):
    """One connection to the API server, as `admin`. Each thread needs its own."""

    def __init__(self, port):
        super().__init__(port, tls_name="localhost")

    def send_request(self, path="/", headers=None, body=None, method=None):
        try:
            return super().send_request(path, (headers or {}) | {"authorization": "Bearer admin"}, body, method)
        except OSError:
            # The next request connects again.
            self.close()
            raise

    def apply(self, name, fields=None):
        """Creates or replaces an object, and returns it."""
        kind, _, short_name = name.partition(" ")
        body = {"apiVersion": KINDS[kind][0], "kind": kind} | (fields or {})
        body["metadata"] = body.get("metadata", {}) | {"name": short_name.rpartition("/")[2]}
        path = f"{path_of(name)}?fieldManager=bench&force=true"
        return json.loads(self.fetch(path, {"content-type": "application/apply-patch+yaml"}, json.dumps(body), "PATCH"))

    def get(self, name):
        return self.call("GET", path_of(name))

    def delete(self, name):
        self.call("DELETE", path_of(name))

    def put_endpoints(self, service, addresses, ports):
        """Writes the slice of a Service such as `shop/orders`. `ports` maps names to numbers."""
        return self.apply(f"EndpointSlice {service}-0", {
            "metadata": {"labels": {"kubernetes.io/service-name": service.rpartition("/")[2]}},
            "addressType": "IPv4",
            "ports": [{"name": name, "port": number} for name, number in ports.items()],
            "endpoints": [{"addresses": [address]} for address in addresses]})

    def grant(self, rules):
        """Gives the user `phalanx` the rules of the Helm chart for `discovery` or `gateway-api`."""
        text = (ROOT / f"deploy/helm/phalanx/rules/{rules}.yaml").read_text()
        self.apply(f"ClusterRole {rules}", {"rules": yaml.safe_load(text)})
        self.apply(f"ClusterRoleBinding {rules}", {
            "roleRef": {"apiGroup": RBAC_GROUP, "kind": "ClusterRole", "name": rules},
            "subjects": [{"apiGroup": RBAC_GROUP, "kind": "User", "name": "phalanx"}]})

    def install_crds(self, folder=None):
        """Installs the CRDs in the Gateway API's folder `config/crd/standard`, or else some without a schema."""
        kinds = {kind: plural for kind, (version, plural) in KINDS.items() if version.startswith(GATEWAY_GROUP)}
        for kind, plural in kinds.items():
            if folder:
                text = (Path(folder) / f"{GATEWAY_GROUP}_{plural}.yaml").read_text()
                crd = yaml.load(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader))
            else:
                crd = minimal_crd(kind, plural)
            self.apply(f"CustomResourceDefinition {plural}.{GATEWAY_GROUP}", crd)
        for kind in kinds:
            until(lambda: self.get(kind))


def minimal_crd(kind, plural):
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": name, "served": True, "storage": name == "v1", "subresources": {"status": {}},
                 "schema": schema} for name in ("v1", "v1beta1")]
    return {
        # A group below k8s.io needs this annotation.
        "metadata": {"annotations": {"api-approved.kubernetes.io": "unapproved, for tests"}},
        "spec": {"group": GATEWAY_GROUP, "scope": "Cluster" if kind == "GatewayClass" else "Namespaced",
                 "names": {"kind": kind, "plural": plural}, "versions": versions}}


class ApiServer(Process):
    """`stop` and `start` keep the objects, because `etcd` goes on. `options` are for `kube-apiserver`."""

    def __init__(self, *options):
        self.port, etcd_port, peer_url = free_port(), free_port(), f"http://127.0.0.1:{free_port()}"
        etcd_url = f"http://127.0.0.1:{etcd_port}"
        self.etcd = Process("etcd", "--data-dir", temporary_path("etcd"), "--listen-peer-urls", peer_url,
                            "--listen-client-urls", etcd_url, "--advertise-client-urls", etcd_url)
        self.etcd.wait_until(lambda: socket.create_connection(("127.0.0.1", etcd_port)).close() is None)
        self.chain, key = create_certificate(is_ca=False)
        super().__init__(
            "kube-apiserver", f"--etcd-servers={etcd_url}", "--bind-address=127.0.0.1", f"--secure-port={self.port}",
            "--advertise-address=10.99.0.1", "--endpoint-reconciler-type=none",
            f"--tls-cert-file={self.chain}", f"--tls-private-key-file={key}",
            f"--token-auth-file={temporary_file('tokens.csv', TOKENS)}", "--authorization-mode=RBAC",
            "--service-account-issuer=https://kubernetes.test", f"--service-account-key-file={self.chain}",
            f"--service-account-signing-key-file={key}", "--service-cluster-ip-range=10.96.0.0/16",
            "--enable-priority-and-fairness=false", *options)

    def start(self):
        super().start()
        self.wait_until(lambda: self.client().fetch("/readyz"))

    def client(self):
        return ApiClient(self.port)

    def kubeconfig(self):
        """Returns the text of a kubeconfig for the user `phalanx`."""
        cluster = {"server": f"https://127.0.0.1:{self.port}", "tls-server-name": "localhost",
                   "certificate-authority-data": base64.b64encode(self.chain.read_bytes()).decode()}
        return yaml.safe_dump({
            "apiVersion": "v1", "kind": "Config", "current-context": "bench",
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
            "clusters": [{"name": "bench", "cluster": cluster}],
            "users": [{"name": "bench", "user": {"token": "phalanx"}}]})
