"""The exchanges that processors.py sends through Envoy and through Phalanx."""
from typing import NamedTuple

import grpc


class Case(NamedTuple):
    """An exchange. The defaults are a POST, and a processor that gets headers and changes nothing."""
    # The processor's answer to each kind of message: a `ProcessingResponse`, a function that makes
    # one from the message's content, a status code that ends the stream, or `SILENCE`.
    answers: dict = {}
    request: str = "headers"
    response: str = "headers"
    on_failure: str = "closed"
    method: str = "POST"
    # A list is sent in chunks.
    body: object = b"question"
    target_status: int = 200
    target_body: object = b"answer"
    # The status that the client gets from Phalanx.
    status: int = 200
    # The known differences: patterns for the names of observations, and Phalanx's value.
    differences: dict = {}
    # Patterns for the observations that depend on timing.
    ignored: list = []


SILENCE, ANY = "silence", "any value"
MAX_BYTES = 256 * 1024
LARGE = bytes(range(256)) * 400


def headers(*lines, append=None, remove=()):
    options = [{"header": {"key": name, "raw_value": str(value).encode()}} for name, value in lines]
    if append is not None:
        options = [option | {"append": {"value": append}} for option in options]
    return {"set_headers": options, "remove_headers": remove}


def on(kind, mode_override=None, **changes):
    return {kind: {kind: {"response": changes}, "mode_override": mode_override}}


def change_headers(kind, *lines, **options):
    return on(kind, header_mutation=headers(*lines, **options))


def replace_body(kind, body, **changes):
    """Also sets `content-length`, which Envoy needs."""
    return on(kind, body_mutation={"body": body}, header_mutation=headers(("content-length", len(body))), **changes)


def upper_case(kind):
    return {kind: lambda part: {kind: {"response": {"body_mutation": {"body": part.body.upper()}}}}}


def respond(kind, status, **fields):
    return {kind: {"immediate_response": {"status": {"code": status}, **fields}}}


REPLACE = {"status": "CONTINUE_AND_REPLACE"}
BUFFERED, STREAMED = ({"request": mode, "response": mode} for mode in ("buffered", "streamed"))
# Envoy answers with an empty 500 or 504, and Phalanx with a problem document.
OWN_ERROR = {"client *": ANY}
# Only Envoy shows the processor the framing of the target's response.
CHUNKED = {"response_headers transfer-encoding": None}
FAILED = {"status": 503, "differences": OWN_ERROR}
# Envoy sends its own 413 to the processor, and may reset the stream before the processor has read it.
TOO_LARGE = BUFFERED | {"differences": OWN_ERROR, "ignored": ["processor messages", "response_*"]}

CASES = {
    "headers": Case(),
    "no-body": Case(method="GET", body=None, target_status=204, target_body=b"", status=204, **BUFFERED),
    "empty-bodies": Case(body=b"", target_body=b"", **BUFFERED),
    "head": Case(method="HEAD", body=None, **BUFFERED),
    "only-request": Case(response="none"),
    "only-response": Case(request="none"),
    "error-of-target": Case(target_status=500, status=500, **BUFFERED),
    "buffered": Case(body=LARGE, target_body=LARGE, **BUFFERED),
    "buffered-chunks": Case(body=[b"a", b"b"], target_body=[b"c", b"d"], **BUFFERED, differences=CHUNKED),
    "streamed": Case(body=LARGE * 4, target_body=LARGE * 4, **STREAMED),
    "streamed-changes": Case(upper_case("request_body") | upper_case("response_body"),
                             body=[b"a", LARGE, b"b"], target_body=[b"c", LARGE, b"d"], **STREAMED,
                             differences=CHUNKED),
    "streamed-clear": Case(on("response_body", body_mutation={"clear_body": True}), target_body=LARGE, **STREAMED),

    "set-headers": Case(change_headers("request_headers", ("x-new", 1), ("x-twice", 3))
                        | change_headers("response_headers", ("X-New", 2), ("x-twice", 4))),
    "append-headers": Case(change_headers("request_headers", ("x-twice", 3), append=True)
                           | change_headers("response_headers", ("x-twice", 4), append=True)),
    "remove-headers": Case(change_headers("request_headers", remove=["x-twice", "x-missing"])
                           | change_headers("response_headers", remove=["X-Twice"])),
    "remove-and-set": Case(change_headers("request_headers", ("x-twice", 3), remove=["x-twice"])),
    "empty-header": Case(change_headers("request_headers", ("x-empty", ""))),
    "headers-with-body": Case(change_headers("request_body", ("x-new", 1))
                              | change_headers("response_body", ("x-new", 2)), **BUFFERED),
    "path": Case(change_headers("request_headers", (":path", "/other?b=2"))),
    "status": Case(change_headers("response_headers", (":status", 418)), status=418),
    "routing-headers": Case(change_headers("request_headers", (":method", "PUT"), (":scheme", "https"),
                                           (":authority", "other.test"), ("host", "other.test"))),
    "protected-header": Case(change_headers("request_headers", ("x-consumer", "admin")),
                             differences={"target x-consumer": None}),

    "replace-bodies": Case(replace_body("request_body", b"a longer question") | replace_body("response_body", b"no"),
                           **BUFFERED),
    "clear-body": Case(on("request_body", body_mutation={"clear_body": True},
                          header_mutation=headers(("content-length", 0))), **BUFFERED),
    "forgotten-length": Case(on("response_body", body_mutation={"body": b"no"}), **BUFFERED,
                             differences={"client body": b"no"} | OWN_ERROR),
    "replace-request": Case(replace_body("request_headers", b"new", **REPLACE), **BUFFERED),
    "replace-response": Case(replace_body("response_headers", b"new", **REPLACE), **BUFFERED),
    "add-body": Case(replace_body("request_headers", b"new", **REPLACE), method="GET", body=None),
    "body-without-replace": Case(on("request_headers", body_mutation={"body": b"ignored"})),

    "refuse-headers": Case(respond("request_headers", 401, body=b"Who?", headers=headers(("x-why", "key"))), status=401),
    "refuse-body": Case(respond("request_body", 403, body=b"{}", headers=headers(("content-type", "application/json"))),
                        status=403, **BUFFERED),
    "redirect": Case(respond("request_headers", 302, headers=headers(("location", "/login"))), status=302),
    "refuse-response": Case(respond("response_headers", 451, body=b"Hidden"), status=451),
    "refuse-response-body": Case(respond("response_body", 451, body=b"Hidden"), status=451, **BUFFERED),

    "override-more": Case(on("request_headers", {"request_body_mode": "BUFFERED", "response_body_mode": "STREAMED"})),
    "override-less": Case(on("request_headers", {"response_header_mode": "SKIP"}), **BUFFERED),
    "override-response": Case(on("response_headers", {"response_body_mode": "BUFFERED"})),
    "end-with-ok": Case({"request_headers": grpc.StatusCode.OK}, **BUFFERED),
    "end-at-body": Case({"request_body": grpc.StatusCode.OK}, **BUFFERED),

    "error": Case({"request_headers": grpc.StatusCode.INTERNAL}, **FAILED),
    "error-at-response": Case({"response_headers": grpc.StatusCode.INTERNAL}, **FAILED),
    "error-open": Case({"request_body": grpc.StatusCode.INTERNAL}, on_failure="open", **BUFFERED),
    "timeout": Case({"request_headers": SILENCE}, **FAILED),
    "timeout-open": Case({"request_headers": SILENCE}, on_failure="open"),
    "wrong-kind": Case({"request_headers": {"response_body": {}}}, **FAILED),
    "invalid-header": Case(change_headers("request_headers", ("x-new", "a\r\nb: c")), **FAILED),
    "large-request": Case(body=b"x" * (MAX_BYTES + 1), on_failure="open", status=413, **TOO_LARGE),
    "large-response": Case(target_body=b"x" * (MAX_BYTES + 1), status=502, **TOO_LARGE),
}
