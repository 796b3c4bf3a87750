"""Uses every page of the web console in Chromium, by keyboard alone.

tests/tests/clusters/admin/console.rs starts a cluster of three nodes, and describes it in the first argument.
"""
import http.client
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
from contextlib import contextmanager
from pathlib import Path

from playwright.sync_api import expect, sync_playwright

from visitor import Visitor, launch

CLUSTER = json.loads(sys.argv[1])
MARKUP = "<img src=x onerror=alert(1)>"
# The query, the title, and a text of each page.
PAGES = [
    ("?page=routes&q=shop.example", "Routes", "/orders"),
    ("?page=route&name=orders", "orders", MARKUP),
    ("?page=consumers", "Consumers", "partners"),
    ("?page=consumer&name=acme", "acme", MARKUP),
    ("?page=bill&by=group", "Bill", "partners"),
    ("?page=upstreams", "Upstreams", CLUSTER["origin"]),
    ("?page=object&kind=policy&name=keys", "keys", "Used by orders"),
    ("?page=requests&status=507", "Requests", "No recent failed or refused request"),
    ("?page=config", "Policies", "rate-limit"),
    ("?page=config&kind=certificate", "Certificates", "gwctl certificate add"),
    ("?page=config&kind=rule_set", "Rule sets", "gwctl rule-set set"),
    ("?page=config&kind=site", "Sites", "gwctl site set"),
    ("?page=config&kind=address_list", "Address lists", "gwctl address-list set"),
    ("?page=switches", "Switches", "Blocked addresses"),
    ("?page=cluster", "Cluster", "Add a node"),
    ("?page=history", "History", MARKUP),
    ("?page=object&kind=group&name=partners", "partners", "create upstream shop"),
    ("?page=history&kind=audit", "History", "POST /v1/"),
    ("?page=history&kind=refused", "History", "token invalid"),
    ("?page=revision&revision=1", "Revision 1", MARKUP),
    ("?page=explain&url=http://shop.example/orders", "Explain", "the policy keys refuses it with 401"),
    ("?", "Overview", "Busiest routes"),
]


def shell(command, text=None):
    """Runs a command in which gwctl talks to the last node, and returns its output."""
    script = f'gwctl() {{ "$0" --socket {CLUSTER["socket"]} "$@"; }}; {command}'
    return subprocess.run(["bash", "-c", script, CLUSTER["gwctl"]], input=text, stdout=subprocess.PIPE, text=True, check=True).stdout


def apply(document, message):
    written = shell(f"gwctl apply -f - --wait all -o json -m '{message}'", json.dumps({"version": 1, **document}))
    return json.loads(written)["revision"]


def status(path, key, client=None):
    connection = http.client.HTTPConnection(CLUSTER["proxy"], source_address=client and (client, 0))
    connection.request("GET", path, headers={"host": "shop.example", "x-api-key": key})
    return connection.getresponse().status


@contextmanager
def traffic(path, key):
    """Sends about 30 requests a second."""
    done = threading.Event()

    def send():
        while not done.wait(0.03):
            status(path, key)

    sender = threading.Thread(target=send)
    sender.start()
    try:
        yield
    finally:
        done.set()
        sender.join()


def orders(**action):
    matches = [{"path": {"prefix": "/orders"}}, {"path": {"prefix": "/beta"}, "headers": {"x-beta": {"exact": MARKUP}}}]
    return {"routes": {"orders": {"hosts": ["shop.example"], "match": matches, "policies": ["keys", "limit"], **action}}}


def pay(**action):
    return {"routes": {"pay": {"hosts": ["shop.example"], "match": [{"path": {"prefix": "/pay"}}], **action}}}


def shop_route(prefix, **fields):
    return {"hosts": ["shop.example"], "match": [{"path": {"prefix": prefix}}], "upstream": "shop", **fields}


def set_up():
    """Returns the key of a consumer that has sent some requests."""
    apply({
        "upstreams": {"shop": {"targets": [{"address": CLUSTER["origin"]}]}},
        "policies": {"keys": {"type": "api-key", "allow": "all", "in": {"header": "x-api-key"}},
                     "limit": {"type": "rate-limit", "by": "consumer", "limit": {"requests": 1000, "per": "1h"}}},
        "groups": {"partners": {}},
        "consumers": {"acme": {"groups": ["partners"]}},
        **orders(upstream="shop"),
    }, MARKUP)
    key = json.loads(shell(f"gwctl key create --consumer acme --label '{MARKUP}' --wait all -o json"))["key"]
    assert [status("/orders", key) for _ in range(20)] == [200] * 20
    return key


def apply_reviewed(ana, *lines):
    """Checks the diff, applies it, and waits for the line of each node."""
    for line in lines:
        expect(ana.dialog.locator(".diff").filter(has_text=line)).not_to_have_count(0)
    ana.write("Message", "by ana")
    command = ana.dialog.locator(".copyable code").inner_text()
    ana.press("Apply")
    expect(ana.dialog.get_by_text("applied", exact=True)).to_have_count(3)
    return command


def logs_in(ana):
    ana.page.goto(ana.address.rstrip("/"))
    expect(ana.page.get_by_label("Admin token")).to_be_focused()
    ana.check_barriers()
    ana.check_log()
    ana.page.keyboard.type("gwa1.wrong\n")
    ana.sees("unknown, expired or mistyped")
    ana.write("Admin token", CLUSTER["operator"]["token"])
    ana.press("Log in")
    ana.sees("ana (operator)")
    assert ana.page.evaluate("document.cookie") == ""
    ana.check_log(401)


def sees_every_page(visitor, look=lambda: None):
    for query, title, text in PAGES:
        visitor.open(query, title)
        visitor.sees(text)
        assert visitor.page.locator("main img").count() == 0
        look()


def finds_the_consumer_with_errors_and_reverts(ana, key):
    revision = apply(orders(respond={"status": 500}), "a mistake")
    assert [status("/orders", key) for _ in range(20)] == [500] * 20
    ana.open("?", "Overview")
    expect(ana.page.get_by_role("group", name="Consumers")).to_contain_text("acme")
    ana.check_barriers()
    ana.press(f"#{revision}", "link")
    expect(ana.page).to_have_title(f"Revision {revision} – Phalanx")
    ana.begin("Revert")
    ana.check_barriers()
    assert apply_reviewed(ana, "+ upstream: shop") == f"gwctl revert {revision} -m 'by ana'"
    ana.check_barriers()
    ana.close_dialog()
    assert status("/orders", key) == 200
    event = json.loads(shell("gwctl history -o json"))["items"][0]
    assert (event["author"], event["tool"], event["message"]) == ("ana", "console", "by ana"), event


def sees_the_problems_of_the_nodes(ana):
    """The list is made up, because real problems take minutes to begin and to end."""
    texts = {"clients": "they get 401", "next": "gwctl next", "nodes": [], "since_ms": 1}
    ongoing = {"problem": "ErrorsUp", "severity": "critical", "what": "orders fails", "revision": 1, **texts,
               "routes": ["orders", "a", "b", "c", "d"], "impact": {"symptom": "errors", "usual": 0, "share": 0.89, "peak": 1}}
    expiring = {"problem": "CertificateEnds", "severity": "warning", "subject": "www", "what": "www expires", **texts}
    waiting = {"problem": "CanaryWaits", "severity": "warning", "subject": "pay", "what": "pay waits", **texts}
    problems, accepted = [ongoing, expiring, waiting, {**ongoing, "ended_ms": 2}], []

    def accept(route):
        accepted.append(route.request.url.split("/")[-2])
        if len(accepted) == len(ongoing["routes"]):
            problems.remove(ongoing)
        route.fulfill(status=204)

    ana.page.route("**/v1/problems/*/accept", accept)
    ana.page.route("**/v1/problems", lambda route: route.fulfill(json={"problems": problems, "checks": 1, "nodes": []}))
    items = ana.page.locator(".problems li")
    ana.open("?page=route&name=orders", "orders")
    expect(items).to_contain_text([re.compile(r"89.0\s% .* and 2 other routes"), "recovered at"])
    ana.open("?", "Overview")
    expect(items.locator(".what")).to_contain_text(
        ["More errors on 5 routes", "Certificate www needs renewal", "The canary of pay does not advance", "recovered at"])
    expect(items.first).to_contain_text(MARKUP)
    expect(items.first).not_to_contain_text("gwctl")
    expect(items.get_by_text("Www expires")).to_be_hidden()
    ana.take_screenshot("problems")
    items.nth(1).locator("summary").press("Enter")
    expect(items.get_by_text("Www expires")).to_be_visible()
    expect(items.nth(1).get_by_text("gwctl next")).to_be_visible()
    ana.take_screenshot("problems-details")
    expect(items.get_by_role("button", name="Revert")).to_have_count(1)
    expect(items.get_by_role("button", name="Accept")).to_have_count(1)
    expect(items.get_by_role("link", name="Canary", exact=True)).to_have_count(1)
    ana.check_barriers()
    ana.press("Accept")
    expect(items).to_have_count(3)
    assert sorted(accepted) == sorted(ongoing["routes"])
    ana.press("Certificate", "link")
    expect(ana.page).to_have_title("Certificates – Phalanx")
    assert ana.parameter("q") == "name=www"
    expect(ana.page.get_by_role("banner").get_by_role("link", name="2 problems")).to_be_visible()
    ana.open("?page=cluster", "Cluster")
    expect(ana.page.locator("main")).not_to_contain_text("Certificate expires")
    problems.append({**expiring, "subject": ""})
    ana.refresh()
    ana.sees("Certificate expires")
    ana.page.unroute("**/v1/problems")


def sees_the_charts_of_each_part(ana):
    def has_charts(count):
        expect(ana.page.locator(".chart")).to_have_count(count)
        expect(ana.page.locator(".plot .line").first).to_have_attribute("d", re.compile("^M"))

    ana.open("?page=consumer&name=acme", "acme")
    has_charts(2)
    ana.open("?page=object&kind=upstream&name=shop", "shop")
    has_charts(3)
    ana.open("?page=cluster&sort=-requests", "Cluster")
    name = ana.page.locator("tbody a").first.inner_text()
    ana.press(name, "link")
    expect(ana.page).to_have_title(f"{name} – Phalanx")
    has_charts(3)
    assert "orders" in shell(ana.page.locator("footer code").inner_text())
    ana.check_barriers()


def downloads_the_bill(ana):
    apply({"consumers": {"c-4711": {"labels": {"id": "C-4711", "note": '=1+1;"@x", y'}}}}, "a customer")
    ana.open("?page=bill", "Bill")
    ana.page.get_by_label("Split by").select_option("group,route")
    expect(ana.page.get_by_role("row").filter(has_text="orders")).to_contain_text("partners")
    ana.sees("C-4711")
    ana.check_barriers()
    with ana.page.expect_download() as download:
        ana.press("Download CSV")
    printed = shell(ana.page.locator("footer code").inner_text() + " -o csv")
    assert Path(download.value.path()).read_text() == printed and "'=1+1" in printed, printed
    shell("gwctl consumer delete c-4711 --wait all")


def looks_at_any_time(ana):
    ana.open("?page=routes&from=2020-01-01T00:00Z&to=2020-01-01T04:00Z", "Routes")
    expect(ana.page.locator("tbody td[data-name=Requests]:not([data-empty])")).to_have_count(0)
    ana.press("Zoom in")
    assert (ana.parameter("from"), ana.parameter("to")) == ("2020-01-01T01:00Z", "2020-01-01T03:00Z")
    ana.sees("--from 2020-01-01T01:00Z")
    ana.open("?", "Overview")
    plot = ana.page.locator(".plot").first
    plot.drag_to(plot, source_position={"x": 20, "y": 40}, target_position={"x": 120, "y": 40})
    expect(ana.page).to_have_url(re.compile("from=.*&to="))
    ana.check_barriers()


def sees_long_names_and_what_concerns_a_route(ana):
    name = "recommendations-settings-admin-eu-central"
    match = [{"path": {"template": "/admin/recommendations/{id}/settings"}}]
    spare = {"address": "recommendations.settings.production.svc.cluster.invalid:8080", "weight": 0}
    target = lambda weight: {"upstreams": {name: {"targets": [{"address": CLUSTER["origin"], "weight": weight}, spare]}}}
    apply({**target(1), "routes": {name: {"hosts": ["legacy-api.eu-central.example"], "match": match, "upstream": name}}}, "long names")
    apply(target(2), "only its upstream")
    unrelated = apply({"groups": {"unrelated": {}}}, "another object")
    of_group = apply({"groups": {"partners": {"policies": {"limit": {"limit": {"requests": 100_000, "per": "1h"}}}}}}, "only its group")
    ana.open("?page=consumer&name=acme", "acme")
    expect(ana.page.get_by_role("group", name="History")).to_contain_text(f"#{of_group}")
    expect(ana.page.locator(f"main a[href$='revision={unrelated}']")).to_have_count(0)
    ana.open(f"?page=route&name={name}", name)
    ana.sees("only its upstream")
    expect(ana.page.locator(f"main a[href$='revision={unrelated}']")).to_have_count(0)
    expect(ana.page.get_by_role("group", name="Targets")).not_to_contain_text(name)
    for title in "Consumers", "Upstreams", "History", "Routes":
        ana.open(f"?page={title.lower()}", title)
        for width in 390, 1280:
            ana.page.set_viewport_size({"width": width, "height": 800})
            assert ana.page.locator(".scroll").evaluate("box => box.scrollWidth <= box.clientWidth"), (title, width)
    for link in ana.page.get_by_role("link", name=name).all():
        assert link.evaluate("link => [link, link.parentNode].every(box => getComputedStyle(box).overflow == 'visible')")
    shell(f"gwctl route delete {name} --wait all")


def adds_a_route_a_consumer_and_a_key(ana):
    ana.open("?page=routes", "Routes")
    ana.begin("Add a route")
    ana.check_barriers()
    ana.write("Name", "orders")
    ana.write("Path prefix", "/cart")
    ana.write("Forward to", f"http://{CLUSTER['origin']}", "combobox")
    ana.press("keys", "checkbox")
    ana.press("Review")
    ana.sees("The route orders exists already")
    ana.write("Name", "cart")
    ana.press("Review")
    apply_reviewed(ana, "prefix: /cart", CLUSTER["origin"])
    ana.close_dialog()
    expect(ana.page).to_have_title("cart – Phalanx")

    ana.open("?page=consumers", "Consumers")
    ana.begin("Add a consumer")
    ana.write("Name", "globex")
    ana.write("Labels", "customer=C-4711")
    ana.press("Review")
    assert "--label customer=C-4711" in apply_reviewed(ana, "globex", "customer: C-4711")
    ana.close_dialog()
    expect(ana.page).to_have_title("globex – Phalanx")
    ana.begin("Issue a key")
    ana.press("Review")
    apply_reviewed(ana, "consumer: globex")
    key = ana.dialog.locator(".copyable code").inner_text()
    ana.close_dialog()
    assert (status("/cart", key), status("/cart", "")) == (200, 401)
    ana.begin("Revoke")
    apply_reviewed(ana, "- consumer: globex")
    ana.close_dialog()
    assert status("/cart", key) == 401
    ana.open("?page=consumer&name=globex", "globex")
    for change in "create key", "delete key":
        expect(ana.page.get_by_role("group", name="History")).to_contain_text(change)
    ana.press("refusals without a consumer", "link")
    ana.sees("key_unknown")

    ana.open("?page=route&name=cart", "cart")
    ana.begin("Edit")
    ana.press("keys", "checkbox")
    ana.write("Hosts", "shop.example")
    ana.press("Review")
    ana.press("End this protection", "checkbox")
    command = apply_reviewed(ana, "- policies: [keys]")
    ana.close_dialog()
    made = json.loads(shell("gwctl route get cart -o json"))
    shell(f"gwctl revert {made['changed']} --yes && {command} --wait all --yes")
    assert json.loads(shell("gwctl route get cart -o json"))["spec"] == made["spec"], f"{command} does something else"


def serves_a_site_and_edits_it(ana):
    with tempfile.TemporaryDirectory() as folder:
        for name in ["index.html", MARKUP]:
            Path(folder, name).write_text("hello")
        revision = json.loads(shell(f"gwctl site set manual {folder} --wait all -o json"))["revision"]
    ana.open(f"?page=revision&revision={revision}", f"Revision {revision}")
    ana.sees("Files: 2 added")
    ana.sees(MARKUP)
    assert ana.page.locator("main img").count() == 0

    ana.open("?page=routes", "Routes")
    ana.begin("Add a route")
    ana.write("Name", "manual")
    ana.write("Hosts", "manual.example")
    ana.press("Review")
    ana.sees("or choose a site")
    ana.reach("combobox", "Serve a site")
    ana.page.keyboard.press("End")
    ana.press("Review")
    assert "--site manual" in apply_reviewed(ana, "site: manual")
    ana.close_dialog()

    ana.open("?page=object&kind=site&name=manual", "manual")
    ana.sees("Used by manual")
    ana.sees(f"/{MARKUP}")
    assert ana.page.locator("main img").count() == 0
    ana.begin("Edit YAML")
    text = ana.dialog.get_by_role("textbox").input_value()
    ana.write("YAML", text + "\n    fallback: /index.html")
    ana.press("Review")
    apply_reviewed(ana, "+ fallback: /index.html")
    ana.close_dialog()
    shell("gwctl route delete manual --wait all")


def adds_policies_from_examples(ana):
    for entry, title in ("Config", "Groups"), ("Certificates", "Certificates"), ("Policies", "Policies"):
        ana.page.locator(".menu").get_by_role("link", name=entry).press("Enter")
        expect(ana.page).to_have_title(f"{title} – Phalanx")
        expect(ana.page.locator(".menu [aria-current]")).to_have_text(entry)
    ana.press("Add a policy")
    expect(ana.dialog.locator(".examples button").first).to_contain_text("api-key")
    expect(ana.dialog.locator("h3").first).to_have_text("Authentication")
    # Each standard type has a group.
    expect(ana.dialog).not_to_contain_text("Your own types")
    ana.take_screenshot("policy-types")
    ana.check_barriers()
    ana.press("waf")
    expect(ana.dialog.get_by_role("textbox")).to_have_value(re.compile("type: waf"))
    expect(ana.dialog.locator(".editor pre")).to_have_text("1 2 3 4 5")
    ana.write("YAML", "{version: 1, policies: {shield: {type: waf, shadow: false}}}")
    for _ in range(3):
        ana.page.keyboard.press("Escape")
    ana.sees("Discard your changes?")
    ana.check_barriers()
    ana.press("Keep editing")
    ana.press("Review")
    apply_reviewed(ana, "+ type: waf")
    ana.close_dialog()
    expect(ana.page).to_have_title("shield – Phalanx")
    # An example is valid, lacks `allow`, or names an object that the user has to add first.
    schemas = json.loads(shell("gwctl schema config"))["$defs"]
    for kind, plural in ("Policy", "policies"), ("Upstream", "upstreams"):
        for example in schemas[kind]["defaultSnippets"]:
            document = json.dumps({"version": 1, plural: {"example": example["body"]}})
            output = shell("gwctl apply -f - --dry-run 2>&1 || echo REFUSED", document)
            assert "REFUSED" not in output or "there is no" in output or "`allow: all`" in output, output


def protects_a_route_and_tunes_its_policies(ana, key):
    ana.open("?page=route&name=cart", "cart")
    ana.begin("Edit")
    ana.press("Require an API key", "checkbox")
    ana.write("Allow", "all")
    ana.write("Limit to", "500", "spinbutton")
    ana.press("shield waf", "checkbox")
    ana.press("Review")
    apply_reviewed(ana, "+ type: api-key", "+ by: consumer", "requests: 500")
    ana.close_dialog()
    attack = "/cart?q=1'+or+1=1--"
    assert (status("/cart", ""), status("/cart", key), status(attack, key)) == (401, 200, 403)
    ana.open("?page=object&kind=policy&name=cart-keys", "cart-keys")
    ana.sees("Passed2Refused1")
    ana.sees("key_malformed")

    ana.open("?page=object&kind=policy&name=shield", "shield")
    ana.sees("ARGS:q942100 SQL injection")
    ana.check_barriers()
    ana.press("See the refused requests", "link")
    ana.press("GET", "link")
    ana.sees("942100 SQL injectionARGS:q")
    ana.check_barriers()
    ana.open("?page=object&kind=policy&name=shield", "shield")
    ana.begin("Add the exception")
    apply_reviewed(ana, "ARGS:q")
    ana.close_dialog()
    ana.sees("excepted")
    assert status(attack, key) == 200

    shell("gwctl policy add pages --type cache --set ttl.200=1h --set override=true --set public=true")
    shell("gwctl route set cart --add policies=pages --wait all")
    assert [status("/cart", key) for _ in range(2)] == [200] * 2
    ana.open("?page=object&kind=policy&name=pages", "pages")
    ana.sees("Hits1Misses1")
    ana.begin("Purge")
    ana.reach("combobox", "Purge by")
    ana.page.keyboard.press("End")
    ana.write("Values", "cart", "combobox")
    ana.press("Purge")
    ana.sees("Purged on all nodes")
    ana.close_dialog()
    status("/cart", key)
    ana.refresh()
    ana.sees("Hits1Misses2")


def deletes_a_consumer_with_its_keys(ana):
    ana.open("?page=consumer&name=globex", "globex")
    ana.begin("Issue a key")
    ana.press("Review")
    apply_reviewed(ana, "consumer: globex")
    ana.sees("x-api-key: KEY")
    key = ana.dialog.locator(".copyable code").inner_text()
    ana.close_dialog()
    ana.begin("Delete")
    ana.sees("This also revokes 1 key")
    apply_reviewed(ana, "- consumer: globex")
    ana.close_dialog()
    assert status("/cart", key) == 401
    # An object that is in use is refused before Apply.
    ana.open("?page=object&kind=policy&name=keys", "keys")
    ana.press("Delete")
    expect(ana.dialog).to_contain_text("is still used by routes.orders")
    ana.close_dialog()
    ana.check_log(422)


def edits_yaml_safely(ana):
    ana.open("?page=route&name=orders", "orders")
    ana.begin("Edit YAML")
    text = ana.dialog.get_by_role("textbox").input_value()
    ana.press("Review")
    ana.sees("There is nothing to change")
    ana.press("Back")
    ana.write("YAML", text.replace("upstream: shop", "upstream: none"))
    ana.press("Review")
    ana.sees("routes.orders.upstream")
    ana.write("YAML", text + "\n    https_redirect: true")
    ana.press("Review")
    ana.sees("+ https_redirect: true")
    apply({"groups": {"others": {}}}, "in the meantime")
    ana.press("Apply")
    ana.sees("Changed since then")
    ana.press("Back")
    ana.write("YAML", text + "\n    raw_path: true")
    ana.press("Review")
    ana.reach("combobox", "Revert unless confirmed")
    ana.page.keyboard.press("End")
    assert apply_reviewed(ana, "+ raw_path: true").endswith(" --confirm-within 15m")
    ana.close_dialog()
    ana.sees("unless somebody confirms it")
    ana.press("Confirm")
    expect(ana.page.locator("main")).not_to_contain_text("unless somebody confirms it")
    # A form that was open during a colleague's change would undo that change.
    ana.begin("Edit")
    shell("gwctl route set orders --access-log off --wait all")
    ana.press("Review")
    ana.sees("has changed orders in the meantime")
    ana.press("Cancel")
    ana.check_log(412, 422)


def is_asked_about_admin(ana):
    """Checks that the dialog waits for a confirmation, and returns the checkbox."""
    question = ana.dialog.get_by_role("checkbox", name="End this protection: admin")
    expect(question).not_to_be_checked()
    expect(question).not_to_be_focused()
    expect(ana.dialog.locator(".copyable code")).to_contain_text(" --unprotect admin")
    assert status("/staff/admin", "") == 401
    return question


def declines_and_confirms_the_loss_in_a_plan(ana):
    apply({"routes": {"admin": shop_route("/staff/admin")}}, "an open route")
    revision = apply({"routes": {"admin": shop_route("/staff/admin", policies=["keys"])}}, "its protection")
    ana.open("?page=route&name=admin", "admin")
    ana.begin("Edit")
    ana.press("keys", "checkbox")
    ana.press("Review")
    ana.sees("admin → admin loses keys")
    question = is_asked_about_admin(ana)
    ana.check_barriers()
    ana.take_screenshot("loss")
    # The browser sends no form without a required field, and moves the focus there.
    ana.press("Apply")
    expect(question).to_be_focused()

    # A confirmation holds for one plan.
    ana.press("End this protection", "checkbox")
    expect(question).to_be_checked()
    ana.press("Back")
    ana.press("Review")
    is_asked_about_admin(ana)
    ana.press("Back")
    ana.press("Cancel")

    ana.open(f"?page=revision&revision={revision}", f"Revision {revision}")
    ana.begin("Revert")
    is_asked_about_admin(ana)
    ana.press("End this protection", "checkbox")
    assert apply_reviewed(ana, "- policies: [keys]") == f"gwctl revert {revision} --unprotect admin -m 'by ana'"
    ana.close_dialog()
    assert status("/staff/admin", "") == 200
    # No write was sent without its confirmation.
    ana.check_log()


def confirms_a_loss_that_the_plan_did_not_have(ana):
    apply({"routes": {"admin": shop_route("/staff/admin", policies=["keys"])}}, "a protected route")
    ana.open("?page=route&name=admin", "admin")
    ana.begin("Delete")
    expect(ana.dialog).not_to_contain_text("unprotect")
    expect(ana.dialog).not_to_contain_text("End this protection")
    apply({"routes": {"staff": shop_route("/staff")}}, "an open route, in the meantime")
    ana.press("Apply")
    expect(ana.dialog.get_by_role("alert")).to_contain_text("/staff/admin")
    is_asked_about_admin(ana)
    ana.check_barriers()
    ana.take_screenshot("loss-refused")

    # Each refusal withdraws the confirmation. This one is made up, so that it has markup.
    refusal = {"code": "unprotected", "detail": MARKUP, "violations": [{"path": "", "message": MARKUP}], "unprotect": ["admin"]}
    ana.page.route("**/v1/routes/admin?*unprotect=admin*", lambda route: route.fulfill(status=422, json=refusal), times=1)
    ana.press("End this protection", "checkbox")
    ana.press("Apply")
    expect(ana.dialog.get_by_role("alert").get_by_role("listitem")).to_have_text(MARKUP)
    is_asked_about_admin(ana)

    ana.press("End this protection", "checkbox")
    assert apply_reviewed(ana, "- policies: [keys]") == "gwctl route delete admin --unprotect admin -m 'by ana'"
    ana.close_dialog()
    assert status("/staff/admin", "") == 200
    shell("gwctl route delete staff --wait all")
    ana.check_log(422)


def filters_by_team_and_edits_its_route(ana):
    ana.open("?page=routes", "Routes")
    expect(ana.page.locator("main")).not_to_contain_text(re.compile("owner", re.I))
    apply({"teams": {"web": {"owns": ["web.example"], "uses": {"policies": ["keys"]}}}}, "a team")
    document = {"version": 1, "routes": {"web.home": {"hosts": ["web.example"], "respond": {"status": 200}}}}
    revision = json.loads(shell("gwctl apply -f - --team web --wait all -o json", json.dumps(document)))["revision"]
    ana.refresh()
    ana.sees("Platform")
    ana.reach("combobox", "Team")
    ana.page.keyboard.press("End")
    expect(ana.page.locator("td[data-name=Owner]")).to_have_text(["web"])
    assert ana.parameter("team") == "web"
    ana.check_barriers()
    ana.press("web.home", "link")
    expect(ana.page.locator("h1")).to_have_text("web.home Team web")
    ana.begin("Edit")
    expect(ana.dialog.locator("[name=policy]")).to_have_count(1)
    ana.press("keys", "checkbox")
    ana.press("Review")
    assert " --team web " in apply_reviewed(ana, "+ policies: [keys]")
    ana.close_dialog()
    ana.open(f"?page=revision&revision={revision}", f"Revision {revision}")
    ana.begin("Roll back to here")
    assert apply_reviewed(ana, "policies: [keys]") == f"gwctl rollback {revision} --team web -m 'by ana'"
    ana.close_dialog()
    shell("gwctl route delete web.home --wait all")


def blocks_an_address_during_a_freeze(ana):
    scraper = "127.0.0.77"
    limit = {"type": "rate-limit", "by": "address", "limit": {"requests": 1, "per": "1d"}}
    apply({"policies": {"once": limit}, "routes": {"night": shop_route("/night", policies=["once"])}}, MARKUP)
    assert [status("/night", "", scraper) for _ in range(2)] == [200, 429]
    ana.open("?page=switches", "Switches")
    expect(ana.page.get_by_role("row").filter(has_text=scraper).get_by_role("button")).to_have_text("Block")

    shell("gwctl cluster freeze night")
    ana.open("?page=requests&route=night", "Requests")
    ana.sees("has frozen the config")
    ana.begin("Block")
    expect(ana.dialog.get_by_label("Addresses")).to_have_value(scraper)
    ana.check_barriers()
    ana.write("Duration", "soon")
    ana.press("Block")
    ana.sees("For a block without an end, write ever")
    ana.check_log(400)
    ana.write("Duration", "12h")
    ana.write("Message", MARKUP)
    ana.press("Block")
    ana.sees(f"gwctl block add {scraper} --for 12h")
    ana.close_dialog()
    assert status("/night", "", scraper) == 403

    ana.open("?page=switches", "Switches")
    expect(ana.page.get_by_role("group", name="Blocks")).to_contain_text(f"{scraper}{MARKUP}ana")
    ana.check_barriers()
    ana.begin("Unblock")
    ana.press("Unblock")
    ana.sees("Unblocked.")
    ana.close_dialog()
    assert status("/night", "", scraper) == 429
    shell("gwctl cluster unfreeze")
    # Viewers see this block, but no button for it.
    shell(f"gwctl block add 203.0.113.7 --for ever -m '{MARKUP}'")


def starts_and_stops_a_maintenance(ana):
    ana.open("?page=switches", "Switches")
    ana.begin("Start a maintenance")
    ana.check_barriers()
    ana.write("Name", "shop.example")
    ana.write("Except", "127.0.0.78")
    ana.write("Page", MARKUP)
    ana.press("Start")
    ana.sees("gwctl maintenance start --host shop.example --except 127.0.0.78")
    ana.close_dialog()
    assert (status("/night", ""), status("/night", "", "127.0.0.78")) == (503, 200)

    ana.open("?page=explain&url=http://shop.example/night", "Explain")
    ana.sees("the host shop.example is in maintenance")
    ana.open("?", "Overview")
    ana.sees("In maintenance: shop.example")
    ana.check_barriers()
    ana.press("switches", "link")
    ana.begin("Stop")
    ana.press("Stop")
    ana.sees("Stopped.")
    ana.close_dialog()
    ana.sees("No host or route is in maintenance")
    assert status("/night", "") == 200
    shell("gwctl route delete night --wait all")


def guards_a_change_and_confirms_it(ana, key):
    change = ana.page.get_by_role("region", name="Open change")
    with traffic("/orders", key):
        ana.open("?page=route&name=orders", "orders")
        ana.begin("Edit YAML")
        ana.write("YAML", ana.dialog.get_by_role("textbox").input_value() + "\n    raw_path: true")
        ana.press("Review")
        ana.write("Message", "Keep the path")
        ana.reach("combobox", "Guard")
        ana.page.keyboard.press("End")
        ana.press("One node first", "checkbox")
        ana.sees("--guard 15m --one-node-first")
        ana.press("Apply")
        ana.sees("The change is guarded")
        ana.close_dialog()
        ana.open("?page=cluster", "Cluster")
        expect(change).to_contain_text(re.compile(r"Keep the path by ana: guarded on \S+, \d+\smin left. orders: "))
        expect(change.locator("table")).to_have_count(0)
        ana.take_screenshot("open-change")
        ana.press("Traffic")
        expect(change.locator("tbody")).to_contain_text(re.compile(r"orders.*→ [\d.]+/s"))
        ana.take_screenshot("open-change-table")
    ana.check_barriers()
    ana.press("Confirm")
    ana.sees("was confirmed by ana")
    expect(change).to_have_count(0)
    ana.press("Dismiss")
    expect(ana.page.locator("main")).not_to_contain_text("was confirmed by ana")


def sees_the_cluster_revert_a_change(ana, key):
    apply(pay(upstream="shop"), "a new route")
    assert [status("/pay", key) for _ in range(200)] == [200] * 200
    # Workers report their counts each second. A guard without any known request ends at once.
    while json.loads(shell("gwctl traffic --route pay -o json"))["total"]["requests"] < 200:
        assert status("/pay", key) == 200
    broken = {"version": 1, **pay(respond={"status": 500})}
    revision = json.loads(shell("gwctl apply -f - --guard 15m --detach -o json", json.dumps(broken)))["revision"]
    ana.refresh()
    ana.sees("guarded on all nodes")
    verdict = f"Revision {revision} was reverted after"
    with traffic("/pay", key):
        ana.sees(verdict)
    ana.press("See the details", "link")
    expect(ana.page.get_by_role("group", name="Evidence")).to_contain_text("pay")
    ana.check_barriers()
    ana.press("Dismiss")
    ana.open("?page=history", "History")
    row = ana.page.get_by_role("row").filter(has=ana.page.get_by_role("link", name=f"#{revision}", exact=True))
    expect(row).to_contain_text(verdict)
    expect(row.get_by_role("button", name="Revert")).to_have_count(0)
    row.locator("summary").press("Enter")
    expect(row.get_by_role("listitem").first).to_contain_text("pay: requests")
    ana.check_barriers()


def steers_a_canary(ana):
    def steer(button, state, percent):
        ana.begin(button)
        ana.press(button)
        ana.sees(f"gwctl rollout {button.lower()} pay")
        ana.close_dialog()
        ana.sees(f"{state} shop-v2 gets {percent} %")

    canary = {"upstream": "shop-v2", "steps": [10, 50, 100]}
    apply({
        "upstreams": {"shop-v2": {"targets": [{"address": CLUSTER["origin"]}]}},
        **pay(upstream="shop", canary=canary),
    }, "a canary")
    ana.open("?page=route&name=pay", "pay")
    ana.sees("running shop-v2 gets 10 %")
    expect(ana.page.get_by_role("group", name="Versions")).to_contain_text("shop-v2 (canary)")
    ana.check_barriers()
    steer("Promote", "running", 50)
    expect(ana.page.locator(".heading")).to_contain_text("shop, shop-v2 canary 50 %")
    for query, title, text in ("?page=routes", "Routes", "shop, shop-v2 canary 50 %"), ("?", "Overview", "pay canary 50 %"):
        ana.open(query, title)
        ana.sees(text)
        ana.take_screenshot(f"canary-{title.lower()}")
        ana.check_barriers()
    ana.open("?page=route&name=pay", "pay")
    steer("Abort", "failed", 0)
    ana.sees("somebody has aborted it")
    ana.open("?", "Overview")
    ana.sees("The canary of pay has failed")
    ana.take_screenshot("canary-failed")
    ana.press("Canary", "link")
    expect(ana.page).to_have_title("pay – Phalanx")
    steer("Restart", "running", 10)
    for state, percent in ("running", 50), ("running", 100), ("passed", 100):
        steer("Promote", state, percent)
    ana.take_screenshot("canary-passed")
    ana.begin("Finish")
    command = apply_reviewed(ana, "+ upstream: shop-v2", "- canary:")
    assert command == "gwctl route set pay --upstream shop-v2 --remove canary -m 'by ana'"
    ana.close_dialog()
    expect(ana.page.get_by_role("group", name="Versions")).to_have_count(0)
    ana.open("?page=routes", "Routes")
    shell("gwctl route delete pay --wait all")


def finds_what_people_paste(ana, key):
    connection = http.client.HTTPConnection(CLUSTER["proxy"])
    connection.request("GET", "/orders/7", headers={"host": "shop.example"})
    request_id = json.load(connection.getresponse())["request_id"]
    for text, title in [("/orders/7", "orders"), (key[-4:], "acme"), ("shop.example/orders/7", "orders"),
                        (key, "acme"), (request_id, f"Request {request_id}")]:
        ana.page.keyboard.press("Control+k")
        expect(ana.dialog.get_by_role("option").first).to_contain_text("Overview")
        ana.page.keyboard.insert_text(text)
        ana.page.keyboard.press("Enter")
        expect(ana.page).to_have_title(f"{title} – Phalanx")
    ana.sees("key_missing")
    ana.check_barriers()
    ana.press("Similar requests", "link")
    expect(ana.page).to_have_title("Requests – Phalanx")
    ana.sees("GET http://shop.example/orders/7")
    ana.write("Route", "order")
    ana.press("Filter")
    ana.sees("There is no route order")
    # Each refresh of this page would log the 404 again.
    ana.open("?page=routes", "Routes")
    ana.check_log(404)


def finds_one_of_10000_routes(ana):
    route = lambda n: {"hosts": [f"h{n}.example"], "match": [{"path": {"prefix": f"/p{n}"}}], "upstream": "shop"}
    # On a slow machine, a debug build would not finish all at once in time.
    for first in range(0, 10_000, 1_000):
        apply({"routes": {f"r{n}": route(n) for n in range(first, first + 1_000)}}, "more routes")
    names = ana.page.locator("tbody td:first-child")
    ana.open("?page=routes", "Routes")
    ana.sees("50 of 10,002")
    expect(names.first).to_have_text("orders")
    ana.press("Requests")
    ana.reach("searchbox", "Filter")
    ana.page.keyboard.type("host:h999 /p9997")
    expect(names).to_have_text(["r9997"])
    assert (ana.parameter("q"), ana.parameter("sort")) == ("host:h999 /p9997", "requests")
    ana.page.keyboard.press("Control+k")
    expect(ana.dialog.get_by_role("option").first).to_contain_text("Overview")
    ana.check_barriers()
    ana.page.keyboard.type("https://h4321.example/p4321\n")
    expect(ana.page).to_have_title("r4321 – Phalanx")


def asks_nothing_while_hidden(ana):
    ana.page.clock.install()
    ana.open("?page=cluster", "Cluster")
    ana.page.evaluate("""() => {
        Object.defineProperty(document, "hidden", { value: true, configurable: true });
        const send = fetch;
        window.sent = 0;
        window.fetch = (...request) => (window.sent++, send(...request));
    }""")
    ana.page.clock.run_for(60_000)
    assert ana.page.evaluate("sent") == 0
    ana.page.evaluate("delete document.hidden")
    ana.refresh()
    assert ana.page.evaluate("sent") > 0


def is_logged_out_with_the_token(ana):
    shell(f"gwctl token delete {CLUSTER['operator']['id']}")
    ana.refresh()
    ana.sees("The session has expired")
    ana.check_log(401)


def has_no_buttons(viewer):
    labels = re.compile(r"^(Accept|Add|Edit|Delete|Revert|Apply|Issue|Revoke|Block|Unblock|Start)\b")
    expect(viewer.page.locator("main").get_by_role("button", name=labels)).to_have_count(0)


def survives_dead_nodes(viewer):
    os.kill(CLUSTER["pids"][0], signal.SIGKILL)
    sees_every_page(viewer)
    viewer.sees("its requests are missing here")
    viewer.sees("2 of 3 nodes")
    os.kill(CLUSTER["pids"][1], signal.SIGKILL)
    viewer.sees("No quorum")
    sees_every_page(viewer, lambda: viewer.sees("No quorum"))
    viewer.check_barriers()
    # A request that is in flight when its node dies is not repeated.
    viewer.check_log(502)
    os.kill(CLUSTER["pids"][2], signal.SIGKILL)
    viewer.refresh()
    expect(viewer.page.locator(".notice")).to_have_text([re.compile(r"^No node has responded since [\d:]+\.$")])
    viewer.sees("Busiest routes")
    viewer.check_log(502)


def every_page():
    key = set_up()
    with sync_playwright() as playwright:
        browser = launch(playwright)
        ana = Visitor(browser, CLUSTER["page_of_node"])
        logs_in(ana)
        sees_every_page(ana, lambda: (ana.check_barriers(), shell(ana.page.locator("footer code").inner_text())))
        finds_the_consumer_with_errors_and_reverts(ana, key)
        finds_what_people_paste(ana, key)
        sees_the_problems_of_the_nodes(ana)
        sees_the_charts_of_each_part(ana)
        looks_at_any_time(ana)
        downloads_the_bill(ana)
        sees_long_names_and_what_concerns_a_route(ana)
        adds_a_route_a_consumer_and_a_key(ana)
        adds_policies_from_examples(ana)
        protects_a_route_and_tunes_its_policies(ana, key)
        serves_a_site_and_edits_it(ana)
        # The page of a new object can load before this node has the change. It then loads again.
        ana.check_log(404)
        deletes_a_consumer_with_its_keys(ana)
        edits_yaml_safely(ana)
        declines_and_confirms_the_loss_in_a_plan(ana)
        confirms_a_loss_that_the_plan_did_not_have(ana)
        filters_by_team_and_edits_its_route(ana)
        blocks_an_address_during_a_freeze(ana)
        starts_and_stops_a_maintenance(ana)
        ana.check_log()
        ana.check_types()
        viewer = Visitor(browser, CLUSTER["page_of_gwctl"])
        sees_every_page(viewer, lambda: has_no_buttons(viewer))
        finds_one_of_10000_routes(ana)
        asks_nothing_while_hidden(ana)
        ana.check_log()
        is_logged_out_with_the_token(ana)
        survives_dead_nodes(viewer)


def rollouts():
    key = set_up()
    with sync_playwright() as playwright:
        ana = Visitor(launch(playwright), CLUSTER["page_of_node"])
        logs_in(ana)
        guards_a_change_and_confirms_it(ana, key)
        sees_the_cluster_revert_a_change(ana, key)
        steers_a_canary(ana)
        ana.check_log()


{"every_page": every_page, "rollouts": rollouts}[CLUSTER["steps"]]()
