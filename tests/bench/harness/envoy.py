"""Envoy, to compare a node with, and parts of its config."""
import json

from .processes import Process, temporary_file


def address(port):
    return {"address": {"socket_address": {"address": "127.0.0.1", "port_value": port}}}


def extension(name, message, **fields):
    return {"name": f"envoy.{name}",
            "typed_config": {"@type": f"type.googleapis.com/envoy.extensions.{name}.v3.{message}", **fields}}


def cluster(name, port, **fields):
    endpoints = [{"lb_endpoints": [{"endpoint": address(port)}]}]
    return {"name": name, "load_assignment": {"cluster_name": name, "endpoints": endpoints}, **fields}


def filter_chain(prefixes_by_host, *http_filters):
    """Returns a filter chain that forwards these hosts and prefixes to the cluster `origin`."""
    hosts = [{"name": host, "domains": [host],
              "routes": [{"match": {"prefix": prefix}, "route": {"cluster": "origin"}} for prefix in prefixes]}
             for host, prefixes in prefixes_by_host.items()]
    return {"filters": [extension(
        "filters.network.http_connection_manager", "HttpConnectionManager", stat_prefix="clients",
        generate_request_id=False, use_remote_address=True, route_config={"virtual_hosts": hosts},
        http_filters=[*http_filters, extension("filters.http.router", "Router", suppress_envoy_headers=True)])]}


def run(program, chains_by_port, clusters):
    """Starts Envoy with one worker, and without an access log."""
    listeners = [address(port) | {"filter_chains": [chain]} for port, chain in chains_by_port.items()]
    config = {"static_resources": {"listeners": listeners, "clusters": clusters}}
    return Process(program, "-c", temporary_file("envoy.json", json.dumps(config)),
                   "--concurrency", 1, "--log-level", "error", "--disable-hot-restart")
