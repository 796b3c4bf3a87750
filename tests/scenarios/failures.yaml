about: Requests are retried on another target if that is safe, and within their timeouts.
origins: {blue: {}, dead: {is: dead}, broken: {is: broken}, silent: {is: silent}}
config:
  version: 1
  upstreams:
    # Targets are never ejected, so that each request may go to either target first.
    refused:
      targets: [{address: <origin.dead>}, {address: <origin.blue>}]
      health: {passive: {failures: 0}}
    broken:
      targets: [{address: <origin.broken>}, {address: <origin.blue>}]
      health: {passive: {failures: 0}}
    alone: {targets: [{address: <origin.broken>}], retry: {attempts: 2}, health: {passive: {failures: 0}}}
    ejected:
      targets: [{address: <origin.broken>}, {address: <origin.blue>}]
      health: {passive: {failures: 2, eject: 60s}}
      retry: {attempts: 0}
    silent: {targets: [{address: <origin.silent>}], timeout: {response: 100ms}}
  routes:
    refused: {match: [{path: {prefix: /refused}}], upstream: refused}
    broken: {match: [{path: {prefix: /broken}}], upstream: broken}
    alone: {match: [{path: {prefix: /alone}}], upstream: alone}
    ejected: {match: [{path: {prefix: /ejected}}], upstream: ejected}
    silent: {match: [{path: {prefix: /silent}}], upstream: silent}
steps:
  # A target that refuses connections has received nothing, so any request may be retried.
  - {send: GET /refused, times: 4, expect: {status: 200, body: blue, seen: [{origin: blue}]}}
  - {send: POST /refused, body: order, times: 4, expect: {status: 200, seen: [{origin: blue, body: order}]}}
  # A target that hangs up may have handled the request, so only idempotent requests without a body are resent.
  - {send: GET /broken, times: 4, expect: {status: 200, body: blue}}
  - send: POST /alone
    body: order
    expect: {status: 502, problem: bad_gateway, seen: [{origin: broken, body: order}]}
  - send: PUT /alone
    body: order
    expect: {status: 502, problem: bad_gateway, seen: [{origin: broken}]}
  # The configured number of retries follows the first attempt.
  - {send: GET /alone, expect: {status: 502, problem: bad_gateway, shares: {broken: 3}}}
  # After two consecutive failures, the broken target is ejected.
  - {send: GET /ejected, times: 4, expect: {shares: {broken: 2, blue: 2}}}
  - {send: GET /ejected, times: 4, expect: {status: 200, shares: {blue: 4}}}
  # A response timeout is never retried.
  - {send: GET /silent, expect: {status: 504, problem: timeout, seen: [{origin: silent}]}}
