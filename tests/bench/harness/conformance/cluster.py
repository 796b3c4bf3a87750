"""The suite's objects in the API server, with one Gateway at a time."""
import json

import yaml

from ..kubernetes import KINDS, path_of
from ..processes import check, until
from . import certificates
from .pods import Pod

CLASS, CONTROLLER = "phalanx", "phalanx.internal/gateway"


def name_of(kind, metadata):
    """Returns a name such as `HTTPRoute shop/orders`."""
    return f"{kind} " + "/".join(filter(None, (metadata.get("namespace"), metadata["name"])))


class Cluster:
    """Creates objects, and does the work of Kubernetes' controllers.

    The suite expects an address for each Gateway. Here they would share one, and compete for their
    hosts. So a Gateway exists only from the moment at which a test names it, until it names another.
    """

    def __init__(self, api, folder):
        self.api, self.folder = api, folder
        self.pods, self.gateways, self.gateway, self.created, self.unchecked = {}, {}, None, [], []
        self.secrets, config_maps = certificates.create_all()
        self.create(f"GatewayClass {CLASS}", {"spec": {"controllerName": CONTROLLER}})
        self.load("base/manifests.yaml")
        for (namespace, name), data in self.secrets.items():
            self.create(f"Secret {namespace}/{name}", {"type": "kubernetes.io/tls", "stringData": data})
        for (namespace, name), data in config_maps.items():
            self.create(f"ConfigMap {namespace}/{name}", {"data": data})
        self.created, self.base_gateways = [], dict(self.gateways)

    def create(self, name, fields):
        self.api.apply(name, fields | {"apiVersion": KINDS[name.split()[0]][0]})
        self.created.append(name)

    def load(self, manifest):
        text = (self.folder / manifest).read_text()
        text = text.replace("{GATEWAY_CLASS_NAME}", CLASS).replace("{GATEWAY_CONTROLLER_NAME}", CONTROLLER)
        objects = {name_of(each["kind"], each["metadata"]): each for each in yaml.safe_load_all(text) if each}
        for name, fields in objects.items():
            if fields["kind"] == "Gateway":
                self.gateways[name] = fields
                self.unchecked.append(name)
            elif fields["kind"] != "Deployment":
                self.create(name, fields)
            elif name not in self.pods:
                self.pods[name] = Pod(fields, self.secrets)
        for fields in objects.values():
            if fields["kind"] == "Service" and "selector" in fields["spec"]:
                self.write_slice(fields["metadata"], fields["spec"])

    def write_slice(self, metadata, spec):
        addresses = [pod.address for pod in self.pods.values()
                     if pod.namespace == metadata["namespace"] and spec["selector"].items() <= pod.labels.items()]
        ports = {port.get("name", ""): port.get("targetPort", port["port"]) for port in spec["ports"]}
        service = f"{metadata['namespace']}/{metadata['name']}"
        self.api.put_endpoints(service, addresses, ports)
        self.created.append(f"EndpointSlice {service}-0")

    def pod(self, reference):
        return self.pods[name_of("Deployment", reference)]

    def use_gateway(self, name):
        """Makes this the only Gateway. `None` leaves none."""
        if name != self.gateway:
            if self.gateway:
                self.api.delete(self.gateway)
            self.gateway = None
            if name:
                self.api.apply(name, self.gateways[name])
            self.gateway = name

    def get(self, name):
        if name.startswith("Gateway "):
            self.use_gateway(name)
        return self.api.get(name)

    def patch(self, name, fields):
        self.api.fetch(path_of(name), {"content-type": "application/merge-patch+json"}, json.dumps(fields), "PATCH")

    def delete(self, name):
        self.api.delete(name)
        self.created.remove(name)

    def clean(self, node):
        """Removes the objects of a test, and waits until the node has nothing left that could answer the next."""
        self.use_gateway(None)
        for name in self.created[::-1]:
            self.delete(name)
        self.gateways, self.unchecked = dict(self.base_gateways), []
        for kind in "routes", "tcp_routes", "certificates", "upstreams":
            until(lambda: check(not (left := node.call("GET", f"/v1/{kind}")["items"]), left) is None)
