"""A large download from a distant HTTPS target, through a node and with curl alone.

The target is nginx, behind a relay that delays all bytes. The relay has no TCP slow start, so only
the windows of HTTP/2 limit the speed.
"""
import asyncio
import contextlib
import socket
import threading
import time

from harness.backends import NGINX_FILES, run_nginx
from harness.nodes import ONE_WORKER, create_certificate, start_node, upstream
from harness.processes import check, free_port, run, temporary_file
from harness.report import print_heading, print_row
from harness.sizes import add_size


def add_options(parser):
    add_size(parser, "--kilobytes", 10_000, 600, "size of the download")
    add_size(parser, "--round-trip-ms", 150, 20, "round-trip time to the target")


def start_target(file):
    """Starts nginx with TLS and HTTP/2, and returns its port."""
    port, (chain, key) = free_port(), create_certificate()
    nginx = run_nginx(f"""events {{}} http {{ {NGINX_FILES} server {{
        listen 127.0.0.1:{port} ssl http2; root {file.parent};
        ssl_protocols TLSv1.3; ssl_certificate {chain}; ssl_certificate_key {key}; }} }}""")
    nginx.wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
    return port


def start_relay(target_port, round_trip_s):
    """Returns a port that leads to the target, with half of the round trip in each direction."""
    async def carry(reader, writer):
        delayed = asyncio.Queue()

        async def receive():
            with contextlib.suppress(OSError):
                while data := await reader.read(1 << 20):
                    delayed.put_nowait((time.monotonic() + round_trip_s / 2, data))
            delayed.put_nowait(None)

        receiving = asyncio.create_task(receive())
        while item := await delayed.get():
            due, data = item
            await asyncio.sleep(due - time.monotonic())
            writer.write(data)
        writer.close()
        await receiving

    async def connect(reader, writer):
        target_reader, target_writer = await asyncio.open_connection("127.0.0.1", target_port)
        await asyncio.gather(carry(reader, target_writer), carry(target_reader, writer))

    loop = asyncio.new_event_loop()
    server = loop.run_until_complete(asyncio.start_server(connect, "127.0.0.1", 0))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return server.sockets[0].getsockname()[1]


def download_twice(url, size):
    """Returns the seconds of a download on a new connection, and of another one on the same."""
    request = "--output", "/dev/null", url
    done = run("curl", "--silent", "--insecure", "--noproxy", "*",
               "--write-out", "%{size_download} %{time_total}\n", *request, *request)
    results = [line.split() for line in done.stdout.splitlines()]
    check(all(int(received) == size for received, _ in results), f"incomplete downloads: {results}")
    return [float(seconds) for _, seconds in results]


def distant_target(options):
    size = options.kilobytes * 1000
    file = temporary_file("download", bytes(size))
    port = start_relay(start_target(file), options.round_trip_ms / 1000)
    alone = download_twice(f"https://127.0.0.1:{port}/{file.name}", size)
    print_heading(f"{options.kilobytes:,} kB at {options.round_trip_ms} ms", "new connection", "reused connection")
    print_row("curl alone, with HTTP/2", *(f"{seconds:.2f} s" for seconds in alone))

    node = start_node(*ONE_WORKER)
    for protocol in "http1", "auto", "http2":
        target = upstream(port) | {"protocol": protocol, "tls": {"verify": False}}
        node.apply(upstreams={"target": target}, routes={"all": {"upstream": "target"}})
        times = download_twice(f"http://127.0.0.1:{node.port}/{file.name}", size)
        print_row(f"`protocol: {protocol}`",
                  *(f"{seconds:.2f} s, {seconds / base:.1f} times curl" for seconds, base in zip(times, alone)))


PARTS = [distant_target]
