"""gunicorn with TLS and two sync workers. A connection gets its handshake only when a worker is free."""
import contextlib
import signal
import sys

from harness.client import Client
from harness.nodes import create_certificate
from harness.processes import enter, free_port, temporary_file

from . import Endpoint, Operation, start_server

APPLICATION = """
import time

def application(environ, start_response):
    body = environ["wsgi.input"].read()
    time.sleep(0.5)
    start_response("200 OK", [("content-length", str(len(body)))])
    return [body]
"""


def start():
    port, (chain, key) = free_port(), create_certificate(is_ca=False)
    source = temporary_file("application.py", APPLICATION)
    server = start_server(port, sys.executable, "-m", "gunicorn", "--workers", 2, "--bind", f"127.0.0.1:{port}",
                          "--certfile", chain, "--keyfile", key, f"{source.stem}:application",
                          cwd=source.parent)
    # SIGKILL would leave the workers behind.
    enter(contextlib.ExitStack()).callback(server.stop, signal.SIGTERM)
    return Endpoint(port, chain)


def post(endpoint):
    with contextlib.closing(Client(endpoint.port, "localhost" if endpoint.ca else None)) as client:
        client.fetch("/", body=b"an order")


OPERATIONS = [Operation("POST of 0.5 s, 20 at a time", post, count=20, clients=20)]
