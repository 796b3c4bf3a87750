"""Replays the conformance suite of the Gateway API without Go, for the check `gateway_api`.

`go_syntax` and `go` run the tests' own source text. The other modules provide what the tests call.
"""
