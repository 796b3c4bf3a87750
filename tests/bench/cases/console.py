"""The web console in Chromium: how fast pages appear, its memory, and what it costs clients.

720 refreshes are those of an hour. Here they follow each other at once.
"""
import contextlib
import os
import shutil
import subprocess
import time

from playwright.sync_api import sync_playwright

from harness import sizes
from harness.client import encode_request
from harness.console import PAGES
from harness.load import Wrk
from harness.nodes import many_routes, route, start_cluster, upstream
from harness.processes import Process, check, enter, memory_mb
from harness.report import show, summarize, time_ms
from harness.sizes import add_size, size

# `when` resolves after the first frame in which a condition is true.
PROBES = """
window.when = (condition) => new Promise((done) => new MutationObserver((_, observer) => {
  if (!condition()) return;
  observer.disconnect();
  requestAnimationFrame(() => setTimeout(() => done(performance.now())));
}).observe(document, { subtree: true, childList: true, characterData: true, attributes: true }));
window.firstPage = when(() => document.querySelector("h1"));
window.longest = 0;
new PerformanceObserver((list) => list.getEntries().forEach((task) => longest = Math.max(longest, task.duration)))
  .observe({ type: "longtask" });
"""
TYPE = """async ([field, results, text]) => {
  const [input, begun] = [document.querySelector(field), performance.now()];
  const shown = when(() => document.querySelector(results)?.textContent.startsWith(text));
  input.focus();
  input.value = text;
  input.dispatchEvent(new Event("input"));
  return await shown - begun;
}"""
OVERVIEW = PAGES["overview"]


def add_options(parser):
    add_size(parser, "--routes", 10_000, 20, "routes")
    add_size(parser, "--refreshes", 720, 1, "refreshes of the overview")
    add_size(parser, "--requests", 2_000, 2, "requests of a client, with and without open consoles")


def prepare(options):
    nodes = start_cluster()
    nodes[0].apply(upstreams={"origin": upstream(9)}, routes=many_routes(options.routes) | {"open": route("/")})
    return (nodes,)


def new_page(browser):
    """Opens a page with an empty cache. A smoke run reuses its first page, to save CPU time."""
    if sizes.is_smoke and browser.contexts:
        return browser.contexts[0].pages[0]
    for context in browser.contexts:
        context.close()
    page = browser.new_context().new_page()
    page.set_default_timeout(120_000)
    page.add_init_script(PROBES)
    return page


def measure_first_page(browser, address):
    times = []
    for _ in range(size(5, 1)):
        page = new_page(browser)
        # The start of the tab's process would count as time of the page.
        time.sleep(size(2, 0))
        page.context.new_cdp_session(page).send("Emulation.setCPUThrottlingRate", {"rate": size(4, 1)})
        page.goto(address)
        times.append(page.evaluate("firstPage"))
        loaded = page.evaluate("performance.getEntries().reduce((sum, entry) => sum + (entry.transferSize ?? 0), 0)")
    return f"{summarize(times)}, {loaded / 1000:.0f} KB"


def show_search(browser, address):
    page = new_page(browser)
    page.goto(address + "?page=cluster")
    page.wait_for_selector("h1")
    click = """async (name) => {
      const [begun, shown] = [performance.now(), when(() => document.title.startsWith(name))];
      [...document.querySelectorAll("nav a")].find((link) => link.textContent === name).click();
      return await shown - begun;
    }"""
    visits = ["Routes", "Cluster"] * size(5, 0) + ["Routes"]
    show("routes: first rows", summarize([page.evaluate(click, name) for name in visits][::2]))
    names = [f"r{digit}{digit * 7 % 10}" for digit in range(1, size(10, 2))]
    times = [page.evaluate(TYPE, [".filter input", "tbody tr", name]) for name in names]
    show("routes: a key in the filter", summarize(times))
    page.keyboard.press("Control+k")
    page.wait_for_selector("dialog li")
    times = [page.evaluate(TYPE, ["dialog input", "dialog li", name]) for name in names]
    show("routes: a key in Ctrl-K", summarize(times))


def show_refreshes(browser, address, refreshes):
    page = new_page(browser)
    page.goto(address)
    page.wait_for_selector("h1")
    # Each refresh ends with the timer for the next one.
    longest = page.evaluate("""async (refreshes) => {
      const later = setTimeout;
      await new Promise((done) => later(done, 1000));
      longest = 0;
      await new Promise((done) => window.setTimeout = (run) => --refreshes > 0 ? later(run) : done());
      return longest;
    }""", refreshes)
    tools = page.context.new_cdp_session(page)
    tools.send("HeapProfiler.collectGarbage")
    heap = tools.send("Runtime.getHeapUsage")
    processes = browser.new_browser_cdp_session().send("SystemInfo.getProcessInfo")["processInfo"]
    _, busiest = max((process["cpuTime"], process["id"]) for process in processes if process["type"] == "renderer")
    used = (heap["usedSize"] + heap["embedderHeapUsedSize"]) / 1e6
    show(f"after {refreshes} refreshes: heap of scripts and elements; process of the tab",
         f"{used:.1f} MB; {memory_mb(busiest, 'RssAnon'):.0f} MB")
    show("longest task of these refreshes", f"{longest:.0f} ms" if longest else "less than 50 ms")


def clients(options, nodes):
    def measure():
        client, times = nodes[0].client(), []
        for _ in range(options.requests):
            time.sleep(0.005)
            times.append(time_ms(client.fetch))
        return summarize(times)

    show("a client, without consoles", measure())
    bearer = {"authorization": f"Bearer {nodes[0].formed['admin_token']}"}
    requests = [encode_request(f"/v1/{path}", bearer) for path in OVERVIEW]
    for path in OVERVIEW:
        nodes[0].call("GET", f"/v1/{path}")
    consoles = [Wrk(node, requests, f"https://127.0.0.1:{node.admin_port}", connections=17,
                    delay_ms=5000 // len(OVERVIEW)) for node in nodes]
    with contextlib.ExitStack() as running:
        for load in consoles:
            running.enter_context(load.in_background())
        show("a client, with 51 consoles", measure())
    for load in consoles:
        load.result.checked()


def pages(options, nodes):
    context = {"PHALANX_ADDRESS": ",".join(f"127.0.0.1:{node.admin_port}" for node in nodes[:2]),
               "PHALANX_TOKEN": nodes[0].formed["admin_token"], "PHALANX_CA": nodes[0].formed["ca_certificate"]}
    gwctl = Process(nodes[0].gwctl_program, "console", "--no-browser", env=context, stdout=subprocess.PIPE)
    address = gwctl.popen.stdout.readline().strip()
    check(address, "gwctl console has not printed its address")
    browser = enter(sync_playwright()).chromium.launch(
        executable_path=shutil.which("chromium"), args=["--no-sandbox", "--disable-gpu"])
    enter(contextlib.closing(browser))
    show("first page with an empty cache, CPU slowed down 4 times", measure_first_page(browser, address))
    show_search(browser, address)
    show_refreshes(browser, address, options.refreshes)
    nodes[0].stop()
    show("first page after the node of gwctl was killed", measure_first_page(browser, address))
    show("load of this machine", f"{os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")


PARTS = [clients, pages]
