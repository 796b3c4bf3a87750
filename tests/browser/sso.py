"""Logs in to the web console in Chromium, through oidc-provider-mock.

tests/tests/clusters/admin/console.rs starts the node and the provider, and describes them in the first argument.
"""
import json
import sys

from playwright.sync_api import expect, sync_playwright

from visitor import Visitor, launch

CLUSTER = json.loads(sys.argv[1])
WANTED = CLUSTER["page_of_node"] + "?page=routes&q=shop"


def visit_provider(ana):
    ana.press("Log in with corp")
    expect(ana.page.get_by_placeholder("sub")).to_be_visible()
    assert ana.parameter("code_challenge_method") == "S256"
    assert ana.parameter("redirect_uri") == CLUSTER["page_of_node"]


def answer(ana, subject, button):
    ana.page.get_by_placeholder("sub").fill(subject)
    ana.page.get_by_role("button", name=button).click()


with sync_playwright() as playwright:
    ana = Visitor(launch(playwright), CLUSTER["page_of_node"])
    # The provider's page has a style sheet from the internet.
    ana.context.route("https://cdn.jsdelivr.net/**", lambda route: route.fulfill(body=""))
    ana.page.goto(WANTED)
    ana.sees("Log in with corp")
    ana.check_barriers()
    ana.check_log()

    # A link of an attacker has another state than the pending login.
    visit_provider(ana)
    ana.page.goto(ana.address + "?code=stolen&state=guessed")
    ana.sees("has not begun in this tab")
    assert ana.page.url == ana.address

    ana.page.goto(WANTED)
    visit_provider(ana)
    answer(ana, "ana", "Deny")
    ana.sees("The provider corp has refused the login")

    visit_provider(ana)
    with ana.page.expect_request(lambda request: "authorization" in request.headers) as session:
        answer(ana, "ana", "Authorize")
    ana.sees("corp:ana@corp.example (operator)")
    assert ana.page.url == WANTED
    assert ana.page.evaluate("sessionStorage.length") == 0

    def status_with_token():
        headers = {"authorization": session.value.headers["authorization"]}
        return ana.context.request.get(ana.address + "../v1/routes", headers=headers).status

    assert status_with_token() == 200
    ana.page.get_by_role("button", name="Log out").click()
    ana.sees("Log in with corp")
    assert status_with_token() == 401
