"""Sites with real programs: nginx on the same folder, Chromium, and the web apps of two wheels.

- `conditions`: a node and nginx get generated `Range` and `If-*` headers, and must respond with equal
  statuses and bytes. Each server gets its own ETag. Conditions with dates are left out, because the files
  of a site have no time of modification.
- `imported`: the usual nginx config of an app with an API imports whole, with equal responses.
- `open_tab`: a tab loads its script from another node, after two releases and a restart.
- `real_apps`: each file of JupyterLab and Streamlit comes back equal, with its type. This part downloads
  their wheels with pip, so a smoke run skips it.
"""
import argparse
import gzip
import random
import shutil
import signal
import sys
import zipfile
from http.client import HTTPResponse
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, urlsplit

from playwright.sync_api import sync_playwright

from harness import sizes
from harness.client import Client
from harness.nodes import Node, start_cluster, start_node
from harness.processes import check, enter, free_port, run, temporary_file, temporary_path, until
from harness.report import show
from harness.sites import publish, start_file_server, write_folder
from harness.sizes import add_size, size

CHUNK_BYTES = 512 << 10
FILE_SIZES = 0, 1, 10, 4096, CHUNK_BYTES, 2 * CHUNK_BYTES + 100
EXAMPLES_MAX = 10
# ETAG stands for the ETag of the server that gets the request.
TAG_LISTS = "ETAG", "ETAG", "W/ETAG", '"other"', '"other", ETAG', '"other",W/ETAG', "*"
IF_RANGES = "ETAG", "ETAG", "W/ETAG", '"other"'
MALFORMED_RANGES = "bytes=-", "bytes=a-b", "bytes=1", "lines=0-1"

USUAL_CONFIG = """
server {
    listen 127.0.0.1:PORT;
    server_name shop.example;
    root ROOT;
    index index.html;

    location / {
        try_files $uri $uri/ /index.html;
    }
    location /assets/ {
        try_files $uri =404;
    }
    location /downloads/ {
        alias DOWNLOADS/;
    }
    location /docs {
        alias MANUAL;
    }
    location /api/ {
        proxy_pass http://127.0.0.1:API;
    }
    MORE
}
"""
# A regex location makes the import turn the prefixes into regexes too.
REGEX_LOCATION = r"location ~ /\. { deny all; }"
NAVIGATIONS = ("/", "/index.html", "/?a=1", "/orders/42", "/help", "/help/", "/help/index.html", "/robots.txt",
               "/assets/app-1.js", "/assets/missing.js", "/downloads/a%20b.txt", "/downloads/missing.txt",
               "/downloads", "/docs", "/docs?a=1", "/docs/", "/docs/setup", "/docs/setup/",
               "/api/orders?page=2", "/api/", "/apiary")

# The requirement for pip, and the folder of the app in its wheel.
WHEELS = ("jupyterlab==4.7.1", "jupyterlab/static/"), ("streamlit==1.69.0", "streamlit/static/")
# The types that IANA has registered, by the extensions in these apps.
TYPES = {
    ".css": "text/css", ".eot": "application/vnd.ms-fontobject", ".gif": "image/gif", ".html": "text/html",
    ".js": "text/javascript", ".json": "application/json", ".png": "image/png", ".svg": "image/svg+xml",
    ".ttf": "font/ttf", ".woff": "font/woff", ".woff2": "font/woff2",
}


def add_options(parser: argparse.ArgumentParser) -> None:
    add_size(parser, "--requests", 10_000, 150, "generated requests with ranges and conditions")
    parser.add_argument("--seed", type=int, default=1, help="selects these requests (default: 1)")


class Outcome(NamedTuple):
    """What must be equal in two responses. The pages for errors and redirects may differ."""
    status: int
    content_range: str | None
    location: str
    # The `Content-Range` and the bytes of each part.
    parts: list[tuple[bytes, bytes]]

    def __str__(self) -> str:
        parts = [(content_range, len(content)) for content_range, content in self.parts]
        return f"{self.status} {self.content_range or self.location} {parts}"


def split_parts(response: HTTPResponse) -> list[tuple[bytes, bytes]]:
    boundary = response.headers.get_boundary()
    if not boundary:
        return [(b"", response.body)]
    parts = []
    for part in (b"\r\n" + response.body).split(b"\r\n--" + boundary.encode())[1:-1]:
        head, _, content = part.partition(b"\r\n\r\n")
        parts.append((head.lower().partition(b"content-range: ")[2].partition(b"\r\n")[0], content))
    return parts


def send(client: Client, method: str, path: str, headers: dict[str, str]) -> Outcome:
    response = client.send_request(path, headers, method=method)
    location = urlsplit(response.getheader("location", "")).path
    parts = split_parts(response) if response.status < 300 else []
    return Outcome(response.status, response.getheader("content-range"), location, parts)


def conclude(what: str, count: int, differences: list[str]) -> None:
    show(f"{what} that differ from nginx", f"{len(differences)} of {count:,}")
    check(not differences, "\n".join(differences[:EXAMPLES_MAX]))


def generate_range(generator: random.Random, length: int) -> str:
    if generator.random() < 0.05:
        return generator.choice(MALFORMED_RANGES)
    offsets = [0, 1, 5, length // 2, max(0, length - 1), length, length + 1, CHUNK_BYTES - 1, CHUNK_BYTES]
    ranges = []
    for _ in range(generator.choice((1, 1, 1, 2, 3))):
        first, last = sorted(generator.choices(offsets, k=2))
        ranges.append(generator.choice((f"{first}-{last}", f"{first}-{last}", f"{last}-{first}", f"{first}-",
                                        f"-{first}")))
    return "bytes=" + generator.choice((",", ", ")).join(ranges)


def generate_headers(generator: random.Random, length: int) -> dict[str, str]:
    candidates = (("range", 0.75, generate_range(generator, length)), ("if-range", 0.3, generator.choice(IF_RANGES)),
                  ("if-match", 0.2, generator.choice(TAG_LISTS)), ("if-none-match", 0.2, generator.choice(TAG_LISTS)))
    return {name: value for name, chance, value in candidates if generator.random() < chance}


def conditions(options: argparse.Namespace) -> None:
    generator = random.Random(options.seed)
    files = {f"{length}.bin": generator.randbytes(length) for length in FILE_SIZES}
    folder, node, port = write_folder(files), start_node(), free_port()
    publish(node, folder)
    start_file_server(port, f"server {{ listen 127.0.0.1:{port}; root {folder}; }}")
    clients = Client(port), node.client()
    etags = {(client, name): client.send_request(f"/{name}").getheader("etag") for client in clients for name in files}

    differences = []
    for name in generator.choices(list(files), k=options.requests):
        method = generator.choice(("GET", "GET", "GET", "HEAD"))
        headers = generate_headers(generator, len(files[name]))
        outcomes = []
        for client in clients:
            filled = {header: value.replace("ETAG", etags[client, name]) for header, value in headers.items()}
            outcomes.append(send(client, method, f"/{name}", filled))
        # After 412 and 416, nginx closes the connection without a notice.
        if outcomes[0].status >= 400:
            clients[0].close()
        if outcomes[0] != outcomes[1]:
            differences.append(f"{method} /{name} {headers}: nginx {outcomes[0]}, Phalanx {outcomes[1]}")
    conclude("responses to ranges and conditions", options.requests, differences)


def compare_import(what: str, more: str) -> None:
    """Imports the usual config with `more` directives, and compares the responses with nginx."""
    root = write_folder({"index.html": b"app", "help/index.html": b"help", "robots.txt": b"robots",
                         "assets/app-1.js": b"script"})
    port, api_port, node = free_port(), free_port(), start_node()
    values = {"PORT": port, "API": api_port, "ROOT": root, "DOWNLOADS": write_folder({"a b.txt": b"download"}),
              "MANUAL": write_folder({"index.html": b"manual", "setup/index.html": b"setup"}), "MORE": more}
    server = USUAL_CONFIG
    for placeholder, value in values.items():
        server = server.replace(placeholder, str(value))
    api = f'server {{ listen 127.0.0.1:{api_port}; return 200 "$request_method $request_uri"; }}'
    start_file_server(port, server + api)

    document = temporary_path("imported.yaml")
    run(node.gwctl_program, "import", "nginx", temporary_file("nginx.conf", f"http {{ {server} }}"), "--save", document)
    node.gwctl("apply", "-f", document, "--wait", "all")

    requests = [(method, path) for path in NAVIGATIONS for method in ("GET", "HEAD")]
    requests += [("POST", "/api/orders"), ("POST", "/index.html"), ("DELETE", "/robots.txt")]
    headers = {"host": "shop.example", "accept": "text/html,*/*;q=0.8"}
    differences = []
    for method, path in requests:
        expected, got = (send(client, method, path, headers) for client in (Client(port), node.client()))
        if got != expected:
            differences.append(f"{method} {path}: nginx {expected}, Phalanx {got}")
    conclude(f"responses of {what}", len(requests), differences)


def imported(_options: argparse.Namespace) -> None:
    compare_import("the imported config", "")
    compare_import("the imported config with a regex location", REGEX_LOCATION)


def release_app(node: Node, release: int) -> None:
    """Publishes an app whose button loads a script of its release, and shows the result."""
    page = f"""<!doctype html><title>release {release}</title><button>Load</button><output></output>
        <script type="module" src="/assets/main-{release}.js"></script>"""
    main = f"""document.querySelector("button").onclick = async () => {{
        const loading = import("./lazy-{release}.js").then((lazy) => lazy.text, String);
        document.querySelector("output").textContent = await loading;
    }};"""
    lazy = f'export const text = "script {release}";'
    folder = write_folder({"index.html": page.encode(), f"assets/main-{release}.js": main.encode(),
                           f"assets/lazy-{release}.js": lazy.encode()})
    publish(node, folder, "--fallback", "/index.html", "--assets", "/assets")


def restart_in_place_of(node: Node, replaced: Node) -> None:
    """Stops both nodes, and starts `node` on the port for clients that `replaced` had."""
    replaced.stop(signal.SIGTERM)
    node.stop(signal.SIGTERM)
    node.command[node.command.index("--proxy") + 1] = f"127.0.0.1:{replaced.port}"
    node.port = replaced.port
    node.start()
    until(lambda: node.client().fetch())


def open_tab(_options: argparse.Namespace) -> None:
    first, second, *_ = start_cluster(size(3, 2))
    release_app(first, 1)
    browser = enter(sync_playwright()).chromium.launch(
        executable_path=shutil.which("chromium"), args=["--no-sandbox", "--disable-gpu"])
    tab = browser.new_page()
    tab.goto(f"http://127.0.0.1:{first.port}/orders/42")

    def load_script() -> str:
        tab.click("button")
        return tab.text_content("output:not(:empty)")

    release_app(first, 2)
    release_app(first, 3)
    restart_in_place_of(second, first)
    loaded = load_script()
    check(loaded == "script 1", f"the open tab shows {loaded!r}")
    tab.reload()
    loaded = load_script()
    check(loaded == "script 3", f"after a reload, the tab shows {loaded!r}")
    show("a tab of release 1 loads its script from another node", "ok")


def download_app(requirement: str, prefix: str) -> dict[str, bytes]:
    folder = temporary_path("wheel")
    run(sys.executable, "-m", "pip", "download", "--no-deps", "--only-binary", ":all:", "--dest", folder, requirement)
    with zipfile.ZipFile(next(folder.glob("*.whl"))) as wheel:
        return {name.removeprefix(prefix): wheel.read(name) for name in wheel.namelist() if name.startswith(prefix)}


def check_file(client: Client, name: str, content: bytes) -> None:
    for encoding in "identity", "gzip":
        response = client.send_request(f"/{quote(name)}", {"accept-encoding": encoding})
        is_compressed = response.getheader("content-encoding") == "gzip"
        body = gzip.decompress(response.body) if is_compressed else response.body
        check(response.status == 200 and body == content, f"{name} differs with {encoding}: {response.status}")
        content_type = response.headers.get_content_type()
        check(content_type == TYPES[Path(name).suffix], f"{name} has the type {content_type}")


def real_apps(_options: argparse.Namespace) -> None:
    if sizes.is_smoke:
        return
    node = start_node()
    for requirement, prefix in WHEELS:
        files = download_app(requirement, prefix)
        publish(node, write_folder(files))
        client = node.client()
        for name, content in files.items():
            check_file(client, name, content)
        show(f"files of {requirement} that come back equal, with their types", f"all {len(files):,}")


PARTS = [conditions, imported, open_tab, real_apps]
