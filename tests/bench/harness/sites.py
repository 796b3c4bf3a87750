"""Folders, and the sites and the nginx that serve them."""
import socket
from pathlib import Path

from . import ROOT
from .backends import NGINX_FILES, run_nginx
from .nodes import Node
from .processes import Process, temporary_path


def write_folder(files: dict[str, bytes]) -> Path:
    """Returns a new folder with these files, by their relative paths."""
    folder = temporary_path("site")
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
    return folder


def publish(node: Node, folder: Path, *options: str) -> None:
    """Makes the folder the site `app`, and waits until all nodes serve it for each host."""
    node.gwctl("site", "set", "app", folder, "--wait", "all", *options)
    node.put("routes/app", {"site": "app"})


def start_file_server(port: int, http: str) -> Process:
    """Starts nginx with these directives of `http`, and waits until it listens on the port."""
    nginx = run_nginx(f"events {{ worker_connections 2048; }} http {{ {NGINX_FILES} {http} }}")
    nginx.port = port
    nginx.wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
    return nginx


def read_scripts(length: int) -> bytes:
    """Returns real source code, which compresses as the scripts of an app do."""
    text = b"".join(path.read_bytes() for path in sorted((ROOT / "node/console").rglob("*.js")))
    return (text + b"".join(path.read_bytes() for path in sorted((ROOT / "model/src").glob("*.rs"))))[:length]
