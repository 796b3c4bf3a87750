"""Token budgets (`cost.response_body`): the CPU for a stream, and accuracy and latency on three nodes."""
import asyncio
import concurrent.futures
import itertools
import json
import socket
import statistics

from harness.backends import Backend
from harness.client import AS_JSON, TIMEOUT_S
from harness.nodes import ONE_WORKER, route, start_cluster, start_node, upstream
from harness.processes import check, enter, until
from harness.report import percentile, print_heading, print_row, time_ms
from harness.sizes import add_size, size

EVENTS, BUDGET_REQUESTS, BURST_REQUESTS = size(1000, 5), 20, 90
USAGE = {"prompt_tokens": 200, "completion_tokens": 1000, "total_tokens": 1200}
TOKENS = USAGE["total_tokens"]
COMPLETION = json.dumps({"choices": [{"message": {"role": "assistant", "content": "Hello"}}], "usage": USAGE}).encode()
COST = {"response_body": {
    "reserve": "body.?max_tokens.orValue(4096)",
    "from": ["usage", "message.usage", "response.usage"],
    "value": "has(usage.total_tokens) ? usage.total_tokens : usage.input_tokens + usage.output_tokens"}}
PERIODS = {"quota": "month", "rate-limit": "1d"}

tenants = (f"tenant-{number}" for number in itertools.count())


def add_options(parser):
    add_size(parser, "--rounds", 20, 1, "rounds of each measurement")


def configure(node, target_port, tokens):
    """Adds the route `/plain`, and a route with a budget for each tenant for each type of limit."""
    policies = {kind: {"type": kind, "by": {"header": "x-tenant"}, "limit": {"requests": tokens, "per": period},
                       "cost": COST} for kind, period in PERIODS.items()}
    routes = {kind: route(f"/{kind}", upstream="llm", policies=[kind]) for kind in policies}
    node.apply(upstreams={"llm": upstream(target_port)}, policies=policies,
               routes=routes | {"plain": route("/plain", upstream="llm")})


def send(client, route_name, tenant, reserved=TOKENS):
    body = {"model": "large", "max_tokens": reserved, "messages": [{"role": "user", "content": "Say hello. " * 70}]}
    client.request("POST", f"/{route_name}", json.dumps(body).encode(), AS_JSON | {"x-tenant": tenant})


def has_passed(client):
    """Reads a response, which must be the completion or a refusal."""
    response = client.getresponse()
    body = response.read()
    check(response.status == 429 or (response.status, body) == (200, COMPLETION), f"{response.status} {body[:500]}")
    return response.status == 200


def start_llm(delay_s):
    async def respond(_request):
        await asyncio.sleep(delay_s)
        return 200, AS_JSON, COMPLETION

    return Backend(respond)


def create_events():
    """Returns a stream of OpenAI's Chat Completions with `include_usage`."""
    def event(choices, usage=None):
        chunk = {"id": "chatcmpl-B9MHDbslfkBeAs8l4bebGdFOJ6PeG", "object": "chat.completion.chunk",
                 "created": 1741570283, "model": "gpt-4o-2024-08-06", "service_tier": "default",
                 "system_fingerprint": "fp_fc9f1d7035", "choices": choices, "usage": usage}
        return b"data: %b\n\n" % json.dumps(chunk, separators=(",", ":")).encode()

    words = itertools.islice(itertools.cycle("The gateway counts the tokens of each answer .".split()), EVENTS - 2)
    return [*(event([{"index": 0, "delta": {"content": f" {word}"}, "logprobs": None, "finish_reason": None}])
              for word in words), event([], USAGE), b"data: [DONE]\n\n"]


class Streams:
    """Is both the client and the target of a node, so that it decides what the node reads at once."""

    def __init__(self):
        self.node, self.listener = start_node(*ONE_WORKER), enter(socket.create_server(("127.0.0.1", 0)))
        self.listener.settimeout(TIMEOUT_S)
        configure(self.node, self.listener.getsockname()[1], 1_000_000_000)
        self.client, self.target = self.node.client(), None
        self.writer = enter(concurrent.futures.ThreadPoolExecutor(1))

    def cpu_us(self, route_name, tenant, writes):
        """Returns the node's CPU time for a stream. Each write waits until the client has the previous one."""
        before = self.node.cpu_us()
        send(self.client, route_name, tenant, 4096)
        if not self.target:
            self.target = enter(self.listener.accept()[0])
            self.target.settimeout(TIMEOUT_S)
            self.target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        request = b""
        while not request.endswith(b"}]}"):
            request += (received := self.target.recv(65536))
            check(received, "the node has closed its connection to the target")
        self.target.sendall(b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n")
        response = None
        for events in writes:
            # A large write blocks until the client reads.
            self.writer.submit(self.target.sendall, b"".join(b"%x\r\n%b\r\n" % (len(each), each) for each in events))
            response, expected = response or self.client.getresponse(), b"".join(events)
            check(response.read(len(expected)) == expected, "the client got another stream")
        self.target.sendall(b"0\r\n\r\n")
        check(response.read() == b"", "the client got a longer stream")
        return self.node.cpu_us() - before


def stream(options):
    streams, events = Streams(), create_events()
    print_heading(f"{EVENTS:,} events, written", "without the policy, µs", "with a quota, µs", "ratio",
                  "quartiles of the ratio")
    for title, writes, count in ("one by one", [[event] for event in events], 3), ("all at once", [events], 30):
        tenant, rounds, count = next(tenants), [], size(count, 1)
        for _ in range(options.rounds + 1):
            pairs = [[streams.cpu_us(name, tenant, writes) for name in ("plain", "quota")] for _ in range(count)]
            rounds.append([statistics.mean(costs) for costs in zip(*pairs)])
        # The reservations were larger, so this sum shows that the node has read each usage.
        used = len(rounds) * count * TOKENS
        until(lambda: used in [row["used"] for row in streams.node.call("GET", "/v1/usage")["items"]])
        # The first round is a warm-up.
        ratios = [limited / plain for plain, limited in rounds[1:]]
        print_row(title, *(f"{statistics.median(costs):,.0f}" for costs in zip(*rounds[1:])),
                  f"{statistics.median(ratios):.3f}", f"{percentile(ratios, 25):.3f} to {percentile(ratios, 75):.3f}")


def spend_budget(clients, route_name, reserved):
    """Returns how many requests of a new tenant pass in a burst, and how many until the next refusal."""
    tenant = next(tenants)
    for client in clients:
        send(client, route_name, tenant, reserved)
    passed = in_burst = sum(map(has_passed, clients))
    for client in clients:
        send(client, route_name, tenant, reserved)
        if not has_passed(client):
            break
        passed += 1
    return in_burst, passed


def accuracy(options):
    nodes = start_cluster()
    # The target is slow enough that the whole burst arrives before the first refund.
    configure(nodes[0], start_llm(size(0.1, 0)).port, BUDGET_REQUESTS * TOKENS)
    clients = [nodes[number % len(nodes)].client() for number in range(BURST_REQUESTS)]
    for client in clients:
        client.connect()
    # With the larger reservation, the last request of the budget doesn't fit.
    cases = list(itertools.product(PERIODS, (TOKENS, TOKENS * 3 // 2)))
    rounds = [[spend_budget(clients, *case) for case in cases] for _ in range(options.rounds)]
    print_heading(f"a budget of {BUDGET_REQUESTS} requests", "reservation / cost",
                  f"passed of {BURST_REQUESTS} at once", "passed in all", "passed in all, by round")
    for (kind, reserved), results in zip(cases, zip(*rounds)):
        in_burst, in_all = zip(*results)
        print_row(kind, reserved / TOKENS, *(f"{min(counts)} to {max(counts)}" for counts in (in_burst, in_all)),
                  " ".join(map(str, in_all)))


def latency(options):
    nodes = start_cluster()
    configure(nodes[0], start_llm(0).port, 1_000_000_000)
    clients, known = [node.client() for node in nodes], next(tenants)

    def exchange(client, route_name, is_new):
        send(client, route_name, next(tenants) if is_new else known, 4096)
        check(has_passed(client), "a request far from the limit was refused")

    cases = {"no policy": ("plain", False)} | {
        f"{kind}, {'first request of a tenant' if is_new else 'known tenant'}": (kind, is_new)
        for kind in PERIODS for is_new in (False, True)}
    rounds = [[time_ms(exchange, client, *case) for case in cases.values()]
              for _ in range(options.rounds * size(20, 1)) for client in clients]
    print_heading("far from the limit", "median, ms", "p99, ms", "added to the median, ms", "ratio of the medians")
    plain = statistics.median(times[0] for times in rounds)
    for title, times in zip(cases, zip(*rounds)):
        median = statistics.median(times)
        print_row(title, *(f"{value:.3f}" for value in (median, percentile(times, 99), median - plain, median / plain)))


PARTS = [stream, accuracy, latency]
