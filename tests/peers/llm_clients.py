"""Calls an LLM server through a cluster with the packages openai and anthropic, and checks the costs.

The server replays the files in policies/limits/tests/responses. If PHALANX_LLAMA_SERVER has the URL of
a llama-server, that server is used instead. With the argument `record`, this script rewrites the files.
"""
import json
import os
import sys
import time
import urllib.parse
import urllib.request

import anthropic
import httpx2
import openai

from gateway import ROOT, TIMEOUT_S, parse_nodes, read_recipe, serve, wait_for

RESPONSES = ROOT / "policies/limits/tests/responses"
LLAMA_SERVER = os.environ.get("PHALANX_LLAMA_SERVER")
# Each new HTTP client would load all CA certificates.
HTTP = httpx2.Client(timeout=TIMEOUT_S)
QUESTION = [{"role": "user", "content": "What is the capital of France? Answer in one sentence."}]
# The path and the request of each format. The reservations are well above the final costs.
FORMATS = {
    "chat": ("/v1/chat/completions", {"messages": QUESTION, "max_completion_tokens": 100}),
    "responses": ("/v1/responses", {"input": "Translate 'good morning' into French.", "max_output_tokens": 100}),
    "messages": ("/v1/messages", {"messages": QUESTION, "system": "Be brief.", "max_tokens": 100}),
}


def call(url, key, name, model, is_stream):
    """Sends a request in the format `name`, and returns the tokens that the SDK reports."""
    request = {"model": model, **FORMATS[name][1]}
    if name == "messages":
        messages = anthropic.Anthropic(base_url=url, auth_token=key, max_retries=0, http_client=HTTP).messages
        if is_stream:
            with messages.stream(**request) as stream:
                usage = stream.get_final_message().usage
        else:
            usage = messages.create(**request).usage
        cached = (usage.cache_read_input_tokens or 0) + (usage.cache_creation_input_tokens or 0)
        return usage.input_tokens + usage.output_tokens + cached
    client = openai.OpenAI(base_url=f"{url}/v1", api_key=key, max_retries=0, http_client=HTTP)
    api = client.chat.completions if name == "chat" else client.responses
    if not is_stream:
        return api.create(**request).usage.total_tokens
    options = {"stream_options": {"include_usage": True}} if name == "chat" else {}
    *_, last = api.create(**request, **options, stream=True)
    return (last if name == "chat" else last.response).usage.total_tokens


def stream_without_usage(url, key):
    """Reads a chat stream as a client that expects a choice in each event."""
    client = openai.OpenAI(base_url=f"{url}/v1", api_key=key, max_retries=0, http_client=HTTP)
    chunks = client.chat.completions.create(model="small", **FORMATS["chat"][1], stream=True)
    assert "".join(chunk.choices[0].delta.content or "" for chunk in chunks)


def start_replay():
    """Starts a server that replays the files, and returns its address."""
    def respond(path, _headers, body):
        request = json.loads(body)
        name = next(name for name in FORMATS if FORMATS[name][0] == path)
        if not request.get("stream"):
            return 200, "application/json", [(RESPONSES / f"{name}.json").read_bytes()]
        lines = (RESPONSES / f"{name}.sse").read_bytes().splitlines(keepends=True)
        if name == "chat" and request.get("stream_options") != {"include_usage": True}:
            lines = [line for line in lines if b'"usage"' not in line]
        return 200, "text/event-stream", lines

    return serve(respond)


def record():
    url, costs = f"http://{start_replay()}", {}
    for name, (path, request) in FORMATS.items():
        for file, is_stream in [(f"{name}.json", False), (f"{name}.sse", True)]:
            options = {"stream_options": {"include_usage": True}} if file == "chat.sse" else {}
            body = json.dumps({"model": "small", "stream": is_stream, **request, **options}).encode()
            sent = urllib.request.Request(LLAMA_SERVER.rstrip("/") + path, body, {"content-type": "application/json"})
            (RESPONSES / file).write_bytes(urllib.request.urlopen(sent).read())
            costs[file] = call(url, "unused", name, "small", is_stream)
    (RESPONSES / "expected.json").write_text(json.dumps(costs, indent=2) + "\n")


def read_used(node):
    return {item["by"].removeprefix("consumer "): item["used"] for item in node.gwctl("usage")["items"]}


def read_costs(node):
    traffic = node.gwctl("traffic --by consumer --since 1h")
    return {row["keys"][0]: row.get("cost") for row in traffic["rows"]}, traffic["total"].get("cost")


def check(nodes):
    config = read_recipe("llm.md", urllib.parse.urlsplit(LLAMA_SERVER).netloc if LLAMA_SERVER else start_replay())
    config["consumers"] = {name: {} for name in FORMATS}
    # Choose a time zone in which the day of the quota does not end during the test.
    config["policies"]["tokens"]["limit"]["time_zone"] = "UTC" if 0 < time.gmtime().tm_hour < 23 else "Asia/Tokyo"
    nodes[0].apply(config)

    # Each format has its own consumer, so that a failure names the format.
    reported = {}
    for name in FORMATS:
        key = nodes[0].create_key(name)
        costs = [call(f"http://{node.proxy}", key, name, "small", is_stream)
                 for node in nodes for is_stream in (False, True)]
        if name == "chat":
            # The same request gets the same answer, so it must cost the same.
            stream_without_usage(f"http://{nodes[0].proxy}", key)
            costs.append(costs[-1])
        reported[name] = sum(costs)
    start = time.monotonic()
    wait_for("`used` on the nodes", lambda: [read_used(node) for node in nodes], [reported] * len(nodes))
    assert all(item["counts_tokens"] for item in nodes[0].gwctl("usage")["items"])
    print(f"`used` was {reported} on all nodes {time.monotonic() - start:.1f} s after the last response")
    for node in nodes:
        wait_for("`cost` of the traffic", lambda: read_costs(node), (reported, sum(reported.values())))


if sys.argv[1] == "record":
    record()
else:
    check(parse_nodes(sys.argv[1]))
