"""Uses the web console in Chromium as the team pay, beside another team and the platform.

tests/tests/clusters/admin/console.rs starts a node, and describes it in the first argument.
"""
import http.client
import json
import os
import re
import shlex
import subprocess
import sys
from contextlib import contextmanager
from urllib.parse import parse_qs

from playwright.sync_api import expect, sync_playwright

from visitor import Visitor, launch

CLUSTER = json.loads(sys.argv[1])
# Stands in the names, paths and messages of the other owners.
MARKER = "hush"
# Nothing listens on this port.
DEAD_TARGET = "127.0.0.1:1"
PLATFORM = {"PHALANX_ADDRESS": CLUSTER["admin"], "PHALANX_CA": CLUSTER["ca"], "PHALANX_TOKEN": CLUSTER["token"]}


def gwctl(caller, line, text=None):
    """Runs gwctl with the variables of a caller, and returns its output."""
    command = [CLUSTER["gwctl"], *shlex.split(line)]
    return subprocess.run(command, env=os.environ | caller, input=text, stdout=subprocess.PIPE, text=True, check=True).stdout


def write(caller, line, text=None):
    return json.loads(gwctl(caller, f"{line} --wait all -o json", text))


def apply(caller, message, **sections):
    return write(caller, f"apply -f - -m '{message}'", json.dumps({"version": 1, **sections}))["revision"]


@contextmanager
def console(caller, *options):
    """Runs `gwctl console`, and yields its address."""
    command = [CLUSTER["gwctl"], "console", "--no-browser", *options]
    with subprocess.Popen(command, env=os.environ | caller, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process.stdout.readline().strip()
        finally:
            process.kill()


def send(path, key=""):
    """Returns the status, and the id of a refused request."""
    connection = http.client.HTTPConnection(CLUSTER["proxy"])
    connection.request("GET", path, headers={"host": "api.example", **({"x-api-key": key} if key else {})})
    response = connection.getresponse()
    is_problem = "problem+json" in response.getheader("content-type", "")
    return response.status, is_problem and json.load(response)["request_id"]


def route(prefix, **fields):
    return {"hosts": ["api.example"], "match": [{"path": {"prefix": prefix}}], **fields}


def upstream(address):
    return {"targets": [{"address": address}], "health": {"active": {"http": {"path": "/"}}}}


class Owner:
    """A team or the platform, with a dead target, a bad change, an expired key, a used-up limit and a wrong path."""

    def __init__(self, caller, prefix, path):
        self.caller = caller
        cards, bills, refunds, keys, limit, acme, globex, pages, shield = (
            prefix + name for name in "cards bills refunds keys limit acme globex pages shield".split())
        apply(
            caller, f"Publish {path}",
            upstreams={cards: upstream(CLUSTER["origin"]), bills: upstream(DEAD_TARGET)},
            policies={
                keys: {"type": "api-key"},
                limit: {"type": "rate-limit", "by": "consumer", "limit": {"requests": 10, "per": "1d"}},
                pages: {"type": "cache", "ttl": {"200": "1h"}},
                shield: {"type": "waf", "shadow": False},
            },
            consumers={acme: {}, globex: {}},
            routes={
                cards: route(f"{path}/cards", policies=[keys, limit], upstream=cards),
                bills: route(f"{path}/bills", policies=[pages, shield], upstream=bills),
                refunds: route(f"{path}/refunds", policies=["office"], upstream="shared"),
            },
        )
        self.key = write(caller, f"key create --consumer {acme}")["key"]
        old_key = write(caller, f"key create --consumer {globex}")
        write(caller, f"key rotate {old_key['id']} --overlap 0s")
        assert send(f"{path}/refunds")[0] == 200
        self.bad_change = apply(caller, f"Tidy up {path}", routes={refunds: route(f"{path}/refunds", respond={"status": 500})})
        apply(caller, f"Add {path}/rates", routes={f"{prefix}rates": route(f"{path}/rates", policies=["office"], upstream="shared")})

        for _ in range(20):
            _, self.limited = send(f"{path}/cards", self.key)
            _, self.expired = send(f"{path}/cards", old_key["key"])
            _, self.unserved = send(f"{path}/bills")
            _, self.unrouted = send(f"{path}/card")
            assert (send(f"{path}/refunds")[0], send(f"{path}/rates")[0]) == (500, 200)


def set_up():
    """Returns the team pay, and the other owners."""
    bounds = {"targets": ["127.0.0.0/8"], "uses": {"policies": ["office"], "upstreams": ["shared"]}}
    apply(
        PLATFORM, MARKER,
        teams={team: {"owns": [f"api.example/{team}"], **bounds} for team in ("pay", MARKER)},
        policies={"office": {"type": "ip", "allow": ["127.0.0.0/8"]}, "ids": {"type": "request-id"}},
        requirements={"traced": {"for": ["api.example"], "policies": ["ids"]}},
        upstreams={"shared": upstream(CLUSTER["origin"])},
    )
    teams = []
    for team in "pay", MARKER:
        created = json.loads(gwctl(PLATFORM, f"token create --role operator --team {team} --label {team}-dev -o json"))
        teams.append(Owner(PLATFORM | {"PHALANX_TOKEN": created["token"]}, f"{team}.", f"/{team}"))
    return teams[0], [teams[1], Owner(PLATFORM, f"{MARKER}-", f"/{MARKER}-platform")]


def search(ana, text):
    ana.page.keyboard.press("Control+k")
    expect(ana.dialog.get_by_role("option").first).to_contain_text("Overview")
    ana.page.keyboard.insert_text(text)


def opens_request(ana, request_id):
    search(ana, request_id)
    ana.page.keyboard.press("Enter")
    expect(ana.page).to_have_title(f"Request {request_id} – Phalanx")


def follows_every_link(ana, pay):
    """Each link leads to a page without an error or the marker, whose command works for the team."""
    pending, seen = ["?"], set()
    ana.open("?", "Overview")
    while pending:
        query = pending.pop(0)
        page, kind, name, revision = (parse_qs(query[1:]).get(part, [""])[0] for part in ("page", "kind", "name", "revision"))
        subject = "/".join([page, kind, name, revision])
        # One request stands for all.
        title = "-".join(part for part in (page or "overview", kind, page != "request" and name, revision) if part)
        if title in seen:
            continue
        seen.add(title)

        ana.go(query)
        expect(ana.page.locator(".page")).to_have_attribute("data-key", subject)
        assert ana.page.title() != "Not available – Phalanx", query
        assert MARKER not in ana.page.content(), query
        ana.check_log()
        ana.take_screenshot(f"team-{title}", full_page=True)
        command = ana.page.locator("footer code").inner_text().replace(" URL", " http://api.example/pay")
        assert MARKER not in gwctl(pay.caller, command.removeprefix("gwctl ")), command
        pending += ana.page.locator("a[href^='?']").evaluate_all("links => links.map(link => link.getAttribute('href'))")
    assert {"route-pay.rates", "object-policy-pay.shield", "object-team-pay", "request"} <= seen, seen


def sees_only_what_a_team_can_use(ana):
    main = ana.page.locator("main")
    ana.open("?page=routes", "Routes")
    ana.sees("team pay)")
    expect(main.locator("tbody td:first-child")).to_have_text([re.compile(r"^pay\.")] * 4)
    expect(main).not_to_contain_text(re.compile("owner", re.I))
    expect(ana.page.locator(".menu")).not_to_contain_text("Certificates")
    ana.open("?page=route&name=pay.cards", "pay.cards")
    expect(main).to_contain_text("ids (required)")
    ana.open("?page=config&kind=group", "Groups")
    tabs = ["Groups", "Secrets", "Sites", "Schemas", "Address lists", "Teams"]
    expect(main.locator(".tabs a")).to_have_text(tabs)
    for query, title, absent in [
        ("?page=history&kind=audit", "History", "Audit log"),
        ("?page=cluster", "Cluster", "Add a node"),
        ("?page=upstreams", "Upstreams", "Drain"),
        ("?page=switches", "Switches", "addresses"),
        ("?page=requests", "Requests", "Block"),
        ("?page=config&kind=team", "Teams", "Apply a document"),
        ("?page=object&kind=team&name=pay", "pay", "Edit YAML"),
    ]:
        ana.open(query, title)
        expect(main).not_to_contain_text(absent)

    ana.open("?page=config&kind=certificate", "Policies")
    ana.press("Add a policy")
    ana.sees("api-key")
    expect(ana.dialog).not_to_contain_text("forward-auth")
    ana.take_screenshot("team-policy-types")
    ana.close_dialog()
    ana.check_log()


def finds_only_its_own_things(ana, pay, others):
    for text, found in ("cards", "pay.cards"), ("api.example/pay/cards/7", "matches this URL"), (pay.key, "pay.acme"):
        search(ana, text)
        ana.sees(found)
        expect(ana.dialog).not_to_contain_text(MARKER)
        ana.close_dialog()
    for text in MARKER, f"api.example/{MARKER}/cards", *(other.key for other in others):
        search(ana, text)
        ana.sees("Nothing was found")
        ana.close_dialog()
    for other in others:
        for request_id in other.limited, other.unrouted:
            opens_request(ana, request_id)
            ana.sees("No node has the request")
    ana.open("?page=routes", "Routes")
    ana.check_log(403, 404)


def finds_a_dead_target(ana, pay):
    opens_request(ana, pay.unserved)
    ana.take_screenshot("trouble-dead-target-request")
    ana.open("?", "Overview")
    ana.sees("Upstream pay.bills has unavailable targets")
    ana.check_barriers()
    ana.take_screenshot("trouble-overview", full_page=True)
    ana.press("Targets", "link")
    expect(ana.page.get_by_role("row").filter(has_text=DEAD_TARGET)).to_contain_text("could not connect")
    ana.take_screenshot("trouble-dead-target")


def finds_an_expired_key(ana, pay):
    opens_request(ana, pay.expired)
    ana.sees("key_expired")
    ana.take_screenshot("trouble-expired-key")
    ana.press("pay.globex", "link")
    expect(ana.page.get_by_role("group", name="Keys")).to_contain_text("expired")


def finds_a_used_up_limit(ana, pay):
    opens_request(ana, pay.limited)
    ana.sees("Refused bypay.limit")
    ana.press("pay.acme", "link")
    expect(ana.page.get_by_role("group", name="Limits")).to_contain_text("10 of 10 a day")
    ana.take_screenshot("trouble-limit", full_page=True)


def finds_a_wrong_path(ana, pay):
    opens_request(ana, pay.unrouted)
    ana.sees("no_route")
    ana.take_screenshot("trouble-wrong-path-request")
    ana.press("Explain", "link")
    expect(ana.page.get_by_role("group", name="Routes")).to_contain_text("/pay/cards")
    ana.take_screenshot("trouble-wrong-path")


def apply_reviewed(ana, line):
    """Applies a change, which must offer no guard. Returns its command."""
    ana.sees(line)
    expect(ana.dialog.get_by_role("combobox")).to_have_count(0)
    command = ana.dialog.locator(".copyable code").inner_text()
    ana.press("Apply")
    ana.sees("applied")
    ana.close_dialog()
    return command


def finds_a_bad_change_and_reverts_it(ana, pay):
    ana.open("?page=route&name=pay.refunds", "pay.refunds")
    ana.sees("fixed response of the route")
    ana.page.get_by_role("group", name="History").get_by_role("link", name=f"#{pay.bad_change}").press("Enter")
    expect(ana.page).to_have_title(f"Revision {pay.bad_change} – Phalanx")
    ana.begin("Revert")
    ana.take_screenshot("trouble-bad-change")
    assert apply_reviewed(ana, "+ upstream: shared") == f"gwctl revert {pay.bad_change} --team pay"
    assert send("/pay/refunds")[0] == 200

    ana.open(f"?page=revision&revision={pay.bad_change}", f"Revision {pay.bad_change}")
    ana.sees("This change was undone by")
    expect(ana.page.locator("main").get_by_role("button", name="Revert")).to_have_count(0)


def sees_a_gap_in_the_history(ana):
    report = {"revision": 40, "since": 0, "consumers_since": 30, "items": []}
    ana.page.route("**/v1/history?*", lambda request: request.fulfill(json=report))
    ana.open("?page=history", "History")
    ana.sees("The history of consumers begins with revision 30")
    ana.page.unroute("**/v1/history?*")


def changes_its_objects(ana, name):
    ana.open("?page=routes", "Routes")
    ana.begin("Add a route")
    ana.sees("Team pay owns api.example/pay")
    ana.write("Name", f"pay.{name}")
    ana.write("Hosts", "api.example")
    ana.write("Path prefix", f"/pay/{name}")
    ana.write("Forward to", "shared", "combobox")
    ana.press("office", "checkbox")
    ana.take_screenshot("team-add-route")
    ana.press("Review")
    apply_reviewed(ana, "policies: [office]")
    expect(ana.page).to_have_title(f"pay.{name} – Phalanx")

    ana.open("?page=config&kind=group", "Groups")
    ana.begin("Apply a document")
    ana.write("YAML", f"{{version: 1, groups: {{pay.{name}: {{}}}}}}")
    ana.press("Review")
    assert apply_reviewed(ana, f"pay.{name}").endswith(" --team pay")

    ana.open("?page=object&kind=policy&name=pay.pages", "pay.pages")
    ana.begin("Purge")
    expect(ana.dialog.locator("select option")).to_have_text(["Route"])
    ana.write("Values", "pay.bills", "combobox")
    ana.press("Purge")
    ana.sees("Purged on all nodes")
    ana.close_dialog()
    ana.check_log()


def cannot_end_a_protection_of_the_platform(ana):
    ana.open("?page=route&name=pay.rates", "pay.rates")
    ana.begin("Edit")
    ana.press("office", "checkbox")
    ana.press("Review")
    ana.sees("- policies: [office]")
    ana.press("Apply")
    expect(ana.dialog.get_by_role("alert")).to_contain_text("platform")
    expect(ana.dialog.get_by_role("checkbox")).to_have_count(0)
    expect(ana.dialog.locator(".copyable code")).not_to_contain_text("--unprotect")
    assert MARKER not in ana.page.content()
    ana.press("Back")
    ana.press("Cancel")
    ana.check_log(422)


pay, others = set_up()
with sync_playwright() as playwright:
    browser = launch(playwright)
    with console(pay.caller) as address:
        ana = Visitor(browser, address)
        sees_only_what_a_team_can_use(ana)
        finds_only_its_own_things(ana, pay, others)
        finds_a_dead_target(ana, pay)
        finds_an_expired_key(ana, pay)
        finds_a_used_up_limit(ana, pay)
        finds_a_wrong_path(ana, pay)
        follows_every_link(ana, pay)
        finds_a_bad_change_and_reverts_it(ana, pay)
        sees_a_gap_in_the_history(ana)
        changes_its_objects(ana, "fees")
        cannot_end_a_protection_of_the_platform(ana)
        ana.context.close()

    with console(PLATFORM, "--team", "pay") as address:
        admin = Visitor(browser, address)
        admin.open("?page=routes", "Routes")
        admin.sees("team pay)")
        assert MARKER not in admin.page.content()
        changes_its_objects(admin, "taxes")
        admin.context.close()

    ana = Visitor(browser, f"https://{CLUSTER['admin']}/console/")
    ana.page.goto(ana.address)
    ana.sees("Admin token")
    before = json.loads(gwctl(PLATFORM, "token create --role viewer --label before -o json"))
    ana.write("Admin token", before["token"])
    ana.press("Log in")
    ana.sees("before (viewer)")
    ana.open("?page=config&kind=policy", "Policies")
    ana.sees(f"{MARKER}-keys")

    # The list has the same ETag for the next user.
    gwctl(PLATFORM, f"token delete {before['id']}")
    ana.refresh()
    ana.sees("Admin token")
    ana.write("Admin token", pay.caller["PHALANX_TOKEN"])
    ana.press("Log in")
    expect(ana.page.locator("#console")).to_contain_text("pay-dev (operator, team pay)")
    ana.sees("pay.keys")
    assert MARKER not in ana.page.content()
    ana.check_log(401)
