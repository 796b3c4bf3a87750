"""A Socket.IO server that returns each message, and its clients. The server pings every 25 s."""
import asyncio
import os
import sys
from pathlib import Path

import socketio
from aiohttp import web

from harness.processes import check, free_port

from . import LIBRARIES, Endpoint, Operation, start_server


def start():
    endpoint = Endpoint(free_port())
    start_server(endpoint.port, sys.executable, "-m", __name__, endpoint.port, cwd=Path(__file__).parents[1],
                 env=os.environ | {"PYTHONPATH": str(LIBRARIES)})
    return endpoint


def serve(port):
    server, application = socketio.AsyncServer(), web.Application()
    server.on("echo", lambda _, message: message)
    server.attach(application)
    web.run_app(application, host="127.0.0.1", port=port)


async def chat(endpoint, transports, idle_s):
    client = socketio.AsyncClient(reconnection=False, handle_sigint=False)
    await client.connect(endpoint.url, transports=transports, wait_timeout=30)
    try:
        await asyncio.sleep(idle_s)
        check(client.connected, "the client was disconnected")
        check(client.transport() == transports[-1], f"the transport is {client.transport()}")
        for message in "hello", bytes(range(256)) * 400:
            check(await client.call("echo", message) == message, "the message has changed")
    finally:
        # `client.disconnect` would wait for the end of the open poll.
        await client.eio.disconnect(abort=True)


def operation(transports, idle_s):
    return Operation(f"{', then '.join(transports)}: messages after {idle_s} s",
                     lambda endpoint: asyncio.run(chat(endpoint, transports, idle_s)))


OPERATIONS = [operation(transports, idle_s)
              for transports in (["polling"], ["websocket"], ["polling", "websocket"]) for idle_s in (0, 30)]

if __name__ == "__main__":
    serve(int(sys.argv[1]))
