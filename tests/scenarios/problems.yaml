about: The gateway reports its own errors as problem documents, which reveal no internals.
origins: {dead: {is: dead}, broken: {is: broken}, teapot: {status: 418, body: mine}}
config:
  version: 1
  upstreams:
    dead: {targets: [{address: <origin.dead>}], retry: {attempts: 0}, health: {passive: {failures: 0}}}
    broken: {targets: [{address: <origin.broken>}], retry: {attempts: 0}, health: {passive: {failures: 0}}}
    teapot: {targets: [{address: <origin.teapot>}]}
  routes:
    dead: {match: [{path: {prefix: /dead}}], upstream: dead}
    broken: {match: [{path: {prefix: /broken}}], upstream: broken}
    teapot: {match: [{path: {prefix: /teapot}}], upstream: teapot}
steps:
  - {send: GET /nowhere, expect: {status: 404, problem: no_route, seen: []}}
  - {send: GET /dead, expect: {status: 502, problem: bad_gateway, seen: []}}
  - {send: GET /broken, expect: {status: 502, problem: bad_gateway, seen: [{origin: broken}]}}
  # A request id from the client is ignored.
  - {send: GET /nowhere, headers: {x-request-id: mine}, expect: {status: 404, problem: no_route}}
  # Error responses of an upstream pass unchanged.
  - {send: GET /teapot, expect: {status: 418, body: mine, headers: {content-type: null}}}
  - {send: CONNECT shop.example:443, host: "shop.example:443", expect: {status: 400, seen: []}}
  - {send: GET /teapot, headers: {host: second.example}, expect: {status: 400, problem: invalid, seen: []}}
  - {send: GET /teapot, host: "user@shop.example", expect: {status: 400, problem: invalid, seen: []}}
  - send: GET http://other.example/teapot
    host: shop.example
    expect: {status: 400, problem: invalid, seen: []}
