"""The cluster that tests/tests/clusters/proxy/sdks.rs has started, and helpers for the scripts that use it."""
import http.client
import json
import re
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import yaml

ROOT = Path(__file__).parents[2]
TIMEOUT_S = 60


class Node:
    """A node. `proxy` is its address for clients."""

    def __init__(self, gwctl, socket, proxy):
        self.command, self.proxy = [gwctl, "--socket", socket], proxy

    def gwctl(self, line, text=""):
        """Runs a command with this standard input, and returns its output as JSON."""
        command = [*self.command, *line.split(), "-o", "json"]
        return json.loads(subprocess.run(command, input=text, stdout=subprocess.PIPE, text=True, check=True).stdout)

    def apply(self, config):
        self.gwctl("apply -f - --wait all", json.dumps(config))

    def create_key(self, consumer):
        return self.gwctl(f"key create --consumer {consumer} --wait all")["key"]

    def send(self, method, path, headers, body):
        """Sends a request, and returns the status, the headers and the body of the response."""
        connection = http.client.HTTPConnection(self.proxy, timeout=TIMEOUT_S)
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, response.headers, response.read()


def parse_nodes(description):
    return [Node(**node) for node in json.loads(description)]


def read_recipe(name, address, index=0):
    """Returns a config of a page in docs/recipes, with `address` as the target of all upstreams."""
    page = (ROOT / "docs/recipes" / name).read_text()
    config = yaml.safe_load(re.findall(r"^```yaml\n(.*?)^```", page, re.M | re.S)[index])
    for upstream in config["upstreams"].values():
        upstream["targets"] = [{"address": address}]
    return config


def serve(respond):
    """Starts a server for POST, and returns its address.

    `respond` gets the path, the headers and the body. It returns the status, the media type and the
    chunks of the body.
    """
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self):
            body = self.rfile.read(int(self.headers["content-length"]))
            status, media_type, chunks = respond(self.path, self.headers, body)
            self.send_response(status)
            self.send_header("content-type", media_type)
            self.send_header("transfer-encoding", "chunked")
            self.end_headers()
            for chunk in [*chunks, b""]:
                self.wfile.write(b"%x\r\n%b\r\n" % (len(chunk), chunk))

        def log_request(self, *_):
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"127.0.0.1:{server.server_port}"


def wait_for(what, read, expected):
    """Waits until `read` returns the expected value."""
    deadline = time.monotonic() + TIMEOUT_S
    while (found := read()) != expected:
        assert time.monotonic() < deadline, f"{what} is {found}, not {expected}"
        time.sleep(0.1)
