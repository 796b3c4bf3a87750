about: >-
  Gateway API, timeouts and retries: a time for the whole request and one for each attempt at a backend, retries by status and for
  connections (HTTPRouteTimeoutRequest, TimeoutBackendRequest, Retry, RetryWithTimeouts, RetryConnectionError).
origins:
  good: {}
  dead: {is: dead}
  silent: {is: silent}
  failing: {status: 500}
  busy: {status: 503}
config:
  version: 1
  upstreams:
    request: {targets: [{address: <origin.silent>}], timeout: {request: 200ms}}
    backend: {targets: [{address: <origin.silent>}], timeout: {attempt: 100ms}, retry: {attempts: 0}}
    attempts:
      targets: [{address: <origin.silent>}]
      timeout: {attempt: 50ms}
      retry: {attempts: 1, on: [timeout], backoff: {base: 0s}}
      health: {passive: {failures: 0}}
    codes:
      targets: [{address: <origin.failing>}, {address: <origin.good>}]
      retry: {attempts: 1, on: [500], backoff: {base: 0s}}
      health: {passive: {failures: 0}}
    other:
      targets: [{address: <origin.busy>}]
      retry: {attempts: 2, on: [500], backoff: {base: 0s}}
      health: {passive: {failures: 0}}
    connections:
      targets: [{address: <origin.dead>}, {address: <origin.good>}]
      health: {passive: {failures: 0}}
  routes:
    request: {match: [{path: {prefix: /request}}], upstream: request}
    backend: {match: [{path: {prefix: /backend}}], upstream: backend}
    attempts: {match: [{path: {prefix: /attempts}}], upstream: attempts}
    codes: {match: [{path: {prefix: /codes}}], upstream: codes}
    other: {match: [{path: {prefix: /other}}], upstream: other}
    connections: {match: [{path: {prefix: /connections}}], upstream: connections}
steps:
  - {send: GET /request, expect: {status: 504, problem: timeout}}
  - {send: GET /backend, expect: {status: 504, problem: timeout, seen: [{origin: silent}]}}
  - {send: GET /attempts, expect: {status: 504, problem: timeout, seen: [{origin: silent}, {origin: silent}]}}
  - {send: GET /codes, times: 4, expect: {status: 200, body: good}}
  # A status that is not listed is not retried.
  - {send: GET /other, expect: {status: 503, body: busy, seen: [{origin: busy}]}}
  - {send: GET /connections, times: 4, expect: {status: 200, body: good, seen: [{origin: good}]}}
