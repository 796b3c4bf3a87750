"""A Prometheus that scrapes itself, with promtool as the client."""
import gzip
import json

from harness.client import Client
from harness.processes import check, free_port, run, temporary_file, temporary_path

from . import Endpoint, Operation, start_server


def start():
    endpoint = Endpoint(free_port())
    job = {"job_name": "self", "scrape_interval": "1s", "static_configs": [{"targets": [endpoint.address]}]}
    config = temporary_file("prometheus.yml", json.dumps({"scrape_configs": [job]}))
    server = start_server(endpoint.port, "prometheus", f"--config.file={config}",
                          f"--storage.tsdb.path={temporary_path('tsdb')}", f"--web.listen-address={endpoint.address}")
    server.wait_until(lambda: b"self" in Client(endpoint.port).fetch("/api/v1/query?query=up"))
    return endpoint


def query(*arguments):
    check("self" in run("promtool", "query", *arguments).stdout, "the result lacks the job")


def federate(endpoint):
    series = Client(endpoint.port).fetch("/federate?match[]={job=%22self%22}", {"accept-encoding": "gzip"})
    check(b"\nup{" in gzip.decompress(series), "the series `up` is missing")


OPERATIONS = [
    Operation("instant query", lambda endpoint: query("instant", endpoint.url, 'sum by (job) (up{job=~"s.+"}) > 0')),
    Operation("series", lambda endpoint: query("series", "--match=up", endpoint.url)),
    Operation("label values", lambda endpoint: query("labels", endpoint.url, "job")),
    Operation("federation with gzip", federate),
]
