"""Runs oidc-provider-mock on a free port. Prints its issuer, and ends when standard input closes."""

import logging
import os
import sys
import threading

import oidc_provider_mock
from werkzeug.serving import make_server

os.environ["AUTHLIB_INSECURE_TRANSPORT"] = "1"
logging.getLogger("werkzeug").setLevel(logging.WARNING)

server = make_server("127.0.0.1", 0, oidc_provider_mock.app(require_nonce=True), threaded=True)
threading.Thread(target=server.serve_forever, daemon=True).start()
print(f"http://127.0.0.1:{server.server_port}", flush=True)
sys.stdin.read()
