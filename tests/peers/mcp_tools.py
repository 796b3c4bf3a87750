"""Calls tools through a node with the client and the server of the package mcp.

The config is from docs/recipes/mcp.md. It forbids the tool `wipe` for the group `support`.
"""
import asyncio
import gzip
import json
import socket
import sys
import threading
import zlib

import httpx2
import uvicorn
from mcp import Client, MCPError
from mcp.client.streamable_http import streamable_http_client
from mcp.server import MCPServer

from gateway import TIMEOUT_S, parse_nodes, read_recipe

# The names of the tools that have run.
runs = []


def start_server():
    """Starts a server with three tools, and returns its address."""
    server = MCPServer("tickets", log_level="ERROR")

    def add_tool(name):
        @server.tool(name)
        async def run() -> str:
            runs.append(name)
            return f"{name} has run"

    for name in ("search", "read_ticket", "wipe"):
        add_tool(name)
    listener = socket.create_server(("127.0.0.1", 0))
    runner = uvicorn.Server(uvicorn.Config(server.streamable_http_app(), log_level="error"))
    threading.Thread(target=runner.run, args=([listener],), daemon=True).start()
    return f"127.0.0.1:{listener.getsockname()[1]}"


def spell_calls(meta):
    """Returns calls of `wipe` as their names, bodies and changed headers. `meta` is the client's `_meta`."""
    def params(members):
        return f'{{{members},"arguments":{{}},"_meta":{meta}}}'

    def message(members):
        return f'{{"jsonrpc":"2.0","id":1000,{members}}}'

    def call(members):
        return message(f'"method":"tools/call","params":{params(members)}')

    wipe, search = params('"name":"wipe"'), params('"name":"search"')
    plain, allowed = call('"name":"wipe"'), call('"name":"search"')
    texts = {
        "plain": plain,
        "white space": f"\r\n\t {json.dumps(json.loads(plain), indent=1)}\n",
        "notification": plain.replace('"id":1000,', ""),
        "also a result": message(f'"result":{{}},"method":"tools/call","params":{wipe}'),
        "allowed name outside params": message(f'"name":"search","method":"tools/call","params":{wipe}'),
        "name in a list": call('"name":["wipe","search"]'),
        "params in a list": message('"method":"tools/call","params":["wipe",{}]'),
        "batch": f"[{plain}]",
        "batch after an allowed call": f"[{allowed},{plain}]",
        "nested batch": f"[[{plain}]]",
        "two lines": f"{allowed}\n{plain}",
        "in a string": json.dumps(plain),
        "name twice, last": call('"name":"search","name":"wipe"'),
        "name twice, first": call('"name":"wipe","name":"search"'),
        "name twice, escaped": call(r'"name":"search","n\u0061me":"wipe"'),
        "params twice, last": message(f'"method":"tools/call","params":{search},"params":{wipe}'),
        "params twice, first": message(f'"method":"tools/call","params":{wipe},"params":{search}'),
        "method twice, last": message(f'"method":"ping","method":"tools/call","params":{wipe}'),
        "method twice, first": message(f'"method":"tools/call","method":"ping","params":{wipe}'),
        "Name": call('"name":"search","Name":"wipe"'),
        "only NAME": call('"NAME":"wipe"'),
        "Params": message(f'"method":"tools/call","params":{search},"Params":{wipe}'),
        "params with a long s": message(f'"method":"tools/call","params":{search},"paramſ":{wipe}'),
        "Method": message(f'"method":"ping","Method":"tools/call","params":{wipe}'),
        "only METHOD": message(f'"METHOD":"tools/call","params":{wipe}'),
        "tool in upper case": call('"name":"WIPE"'),
        "escaped tool": call(r'"name":"\u0077ipe"'),
        "escaped name": call(r'"\u006eame":"wipe"'),
        "escaped slash": plain.replace("tools/call", r"tools\/call"),
        "escaped method": plain.replace('"method"', r'"m\u0065thod"'),
        "null character": call(r'"name":"search\u0000wipe"'),
        "NaN": call('"name":"wipe","x":NaN'),
        "comment": call('/*"name":"search",*/"name":"wipe"'),
        "trailing comma": plain[:-1] + ",}",
    }
    # These methods are not `tools/call`, so the gateway forwards them. The server must not run them.
    unknown = [(method, plain.replace("tools/call", method).encode(), {}) for method in ("Tools/Call", "tools/call ")]
    encodings = ("utf-8-sig", "utf-16", "utf-16-be", "utf-32")
    utf7 = plain.replace("tools/call", "tools+AC8-call").encode()
    refused = [
        *((name, text.encode(), {}) for name, text in texts.items()),
        *((encoding, plain.encode(encoding), {}) for encoding in encodings),
        ("utf-7", utf7, {"content-type": "application/json; charset=utf-7"}),
        ("overlong UTF-8", plain.encode().replace(b"tools/call", b"tools\xc0\xafcall"), {}),
        ("gzip", gzip.compress(plain.encode()), {"content-encoding": "gzip"}),
        ("deflate", zlib.compress(plain.encode()), {"content-encoding": "deflate"}),
        ("text/plain", plain.encode(), {"content-type": "text/plain"}),
        ("chunked", [plain[:40].encode(), plain[40:].encode()], {}),
        ("above the body limit", plain.encode().rjust(2**20 + 1), {}),
        ("allowed Mcp-Name", plain.encode(), {"mcp-name": "search"}),
        ("allowed Mcp-Method", plain.encode(), {"mcp-method": "ping"}),
        ("method override", plain.encode(), {"x-http-method-override": "GET"}),
    ]
    return refused, unknown


async def check(node, key, mode, is_ops):
    requests = []

    async def remember(request):
        requests.append(request)

    http = httpx2.AsyncClient(
        headers={"authorization": f"Bearer {key}"}, event_hooks={"request": [remember]}, timeout=TIMEOUT_S)
    transport = streamable_http_client(f"http://{node.proxy}/mcp", http_client=http)
    async with http, Client(transport, mode=mode) as client:
        async def call_tool(name):
            assert (await client.call_tool(name)).content[0].text == f"{name} has run"

        runs.clear()
        assert len((await client.list_tools()).tools) == 3
        await call_tool("search")
        try:
            await call_tool("wipe")
        except MCPError:
            assert not is_ops
        # The spellings use the session, the headers and the `_meta` of the client's own call.
        own = next(request for request in requests if b'"wipe"' in request.content)
        headers = {name: value for name, value in own.headers.items() if name != "content-length"}
        assert ("mcp-session-id" in headers) == (mode == "legacy"), headers
        refused, unknown = spell_calls(json.dumps(json.loads(own.content)["params"].get("_meta", {})))

        def send(_name, body, changes):
            return node.send("POST", "/mcp", headers | changes, body)[0]

        if is_ops:
            assert send(*refused[0]) == 200
        else:
            for spelling in refused:
                assert (status := send(*spelling)) in (400, 403, 413, 415), (mode, spelling[0], status)
            for spelling in unknown:
                send(*spelling)
        await call_tool("read_ticket")
    assert runs == ["search", *(["wipe", "wipe"] if is_ops else []), "read_ticket"], (mode, runs)


[node] = parse_nodes(sys.argv[1])
config = read_recipe("mcp.md", start_server())
config["routes"]["mcp"]["hosts"] = ["127.0.0.1"]
node.apply(config | {"consumers": {group: {"groups": [group]} for group in ("ops", "support")}})
for group in ("ops", "support"):
    key = node.create_key(group)
    for mode in ("auto", "legacy"):
        asyncio.run(check(node, key, mode, is_ops=group == "ops"))
