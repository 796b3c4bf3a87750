"""A person with a web browser, who notices errors in its log, requests to other hosts, and barriers."""
import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect

CONSOLE = Path(__file__).resolve().parents[2] / "node/console"
PATIENCE_MS = 60_000
# A bit of `compareDocumentPosition`.
PRECEDING = 2
WCAG = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"]
RUN_AXE = """async (runOnly) => (await axe.run({ runOnly, resultTypes: ["violations"], preload: false })).violations
    .flatMap((rule) => rule.nodes.map((node) => `${rule.id}: ${node.html} ${node.failureSummary}`))"""
# The types in types.d.ts, by the paths below /v1/.
TYPES = {
    "session": "Session", "cluster": "ClusterStatus", "problems": "ProblemReport",
    "health/targets": "TargetHealthReport", "limits": "LimitReport", "usage": "QuotaReport", "traffic": "TrafficReport",
    "traffic/series": "TrafficSeries", "traffic/compare": "TrafficComparison", "history": "HistoryReport",
    r"history/\d+": "ChangeReport", "audit": "AuditReport", "audit/refused": "RefusalReport", "explain": "Explanation",
    "apply|revert|rollback": "WriteResult", "routes": "Items<Api.Route>", "routes/.*": "Item<Api.Route>",
    "consumers": "Items<Api.Consumer>", "consumers/.*": "Item<Api.Consumer>", "keys": "Items<Api.ShownKey>",
    "policies": "Items<Api.Specs['policies']>", "policy-stats": "PolicyStatsReport", "cache": "CacheReport",
    "waf/exceptions": "SuggestedExceptions", "rollouts": "RolloutStatus",
    "traffic/admitted": "AdmittedReport", "switches": "SwitchList", "blocks/.*|maintenance/.*": "SwitchResult",
}

expect.set_options(timeout=PATIENCE_MS)


def launch(playwright):
    # Chromium doesn't know the cluster's CA. Without the last flag, it repeats the handshake of each new connection.
    flags = ["--no-sandbox", "--disable-gpu", "--ignore-certificate-errors"]
    return playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags)


class Visitor:
    def __init__(self, browser, address):
        self.address, self.faults, self.responses = address, [], {}
        self.context = browser.new_context(ignore_https_errors=True, viewport={"width": 1280, "height": 800})
        self.page = page = self.context.new_page()
        page.set_default_timeout(PATIENCE_MS)
        page.on("console", lambda message: self.faults.append(f"{message.text} {message.location['url']}"))
        page.on("pageerror", lambda error: self.faults.append(str(error)))
        page.on("dialog", lambda dialog: (self.faults.append("a script of a stranger has run"), dialog.dismiss()))
        page.on("request", self.check_host)
        page.on("response", self.keep_answer)
        self.dialog = page.locator("dialog[open]")

    def check_host(self, request):
        if urlsplit(request.url.removeprefix("blob:")).netloc != urlsplit(self.address).netloc:
            self.faults.append(f"a request to {request.url}")

    def keep_answer(self, response):
        path = urlsplit(response.url).path.partition("/v1/")[2]
        for pattern, name in TYPES.items():
            if response.status == 200 and response.request.method != "DELETE" and re.fullmatch(pattern, path):
                self.responses[name, response.url] = response

    def go(self, query):
        """Follows a link. Only the first one loads the console."""
        if self.page.url.startswith(self.address):
            self.page.evaluate("query => { history.pushState(null, '', query); dispatchEvent(new Event('popstate')); }", query)
        else:
            self.page.goto(self.address + query)

    def open(self, query, title):
        """Follows a link, and waits for its page."""
        self.go(query)
        expect(self.page).to_have_title(f"{title} – Phalanx")
        expect(self.page.locator("main")).not_to_have_attribute("aria-busy", "true")

    def refresh(self):
        """Does what the page does by itself every 5 s."""
        self.page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")

    def sees(self, text):
        scope = self.dialog if self.dialog.count() else self.page.locator("#console")
        expect(scope).to_contain_text(text)

    def parameter(self, name):
        return parse_qs(urlsplit(self.page.url).query).get(name, [""])[0]

    def reach(self, role, name):
        """Presses Tab or Shift-Tab until this control has the focus."""
        scope = self.dialog if self.dialog.count() else self.page.locator("main")
        control = scope.get_by_role(role, name=re.compile(f"^{re.escape(name)}")).first
        expect(control).to_be_enabled()
        control = control.element_handle()
        for _ in range(200):
            position = control.evaluate("control => document.activeElement.compareDocumentPosition(control)")
            if position == 0:
                return
            self.page.keyboard.press("Shift+Tab" if position & PRECEDING else "Tab")
        raise AssertionError(f"the keyboard does not reach the {role} {name}")

    def press(self, name, role="button"):
        self.reach(role, name)
        self.page.keyboard.press("Space" if role == "checkbox" else "Enter")

    def begin(self, button):
        self.press(button)
        expect(self.dialog.locator("form")).to_be_visible()

    def write(self, label, text, role="textbox"):
        self.reach(role, label)
        self.page.keyboard.press("Control+a")
        self.page.keyboard.insert_text(text) if text else self.page.keyboard.press("Delete")

    def close_dialog(self):
        self.page.keyboard.press("Escape")
        expect(self.page.locator("dialog")).to_have_count(0)

    def take_screenshot(self, name, full_page=False):
        """Saves the page for people to look at, if the variable SCREENSHOTS names a directory."""
        if directory := os.environ.get("SCREENSHOTS"):
            self.page.screenshot(path=Path(directory, f"{name}.png"), full_page=full_page)

    def check_barriers(self):
        """Runs axe in both colour schemes, and looks at the page with a zoom of 400 %."""
        if not self.page.evaluate("'axe' in window"):
            self.page.evaluate(Axe().axe_script)
        for scheme, rules in ("dark", ["color-contrast"]), ("light", WCAG):
            self.page.emulate_media(color_scheme=scheme)
            violations = self.page.evaluate(RUN_AXE, rules)
            assert not violations, f"{self.page.url}, {scheme}: {violations}"
        size = self.page.viewport_size
        self.page.set_viewport_size({"width": 320, "height": 256})
        too_wide = "[document.documentElement, ...document.querySelectorAll('dialog')].some(box => box.scrollWidth > box.clientWidth)"
        assert not self.page.evaluate(too_wide), f"{self.page.url} is wider than 320 pixels"
        self.page.set_viewport_size(size)

    def check_log(self, *expected):
        """Browsers log every refused request. `expected` has the statuses that the visitor has caused."""
        faults = [fault for fault in self.faults if not any(f"status of {status}" in fault for status in expected)]
        assert not faults, faults
        self.faults.clear()

    def check_types(self):
        """Lets Deno compare the answers of the cluster with the types of the console."""
        answers = {(name, response.text()) for (name, _), response in list(self.responses.items())}
        assert {name for name, _ in answers} == set(TYPES.values()), set(TYPES.values()) - {name for name, _ in answers}
        lines = [f"import type * as Api from {json.dumps((CONSOLE / 'types.d.ts').as_uri())};"]
        lines += [f"export const answer{n}: Api.{name} = {text};" for n, (name, text) in enumerate(answers)]
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "answers.ts").write_text("\n".join(lines))
            environment = os.environ | {"DENO_DIR": folder, "NO_COLOR": "1"}
            subprocess.run(["deno", "check", "--quiet", "answers.ts"], cwd=folder, env=environment, check=True)
