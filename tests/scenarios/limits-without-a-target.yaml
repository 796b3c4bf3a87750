about: The gateway's own failures use up no quota, and a stored response does not repeat its cost.
origins:
  dead: {is: dead}
  failing: {status: 502}
  dear: {headers: {x-cost: "4", cache-control: "public, max-age=600"}}
config:
  version: 1
  upstreams:
    dead: {targets: [{address: <origin.dead>}], health: {passive: {failures: 0}}}
    failing: {targets: [{address: <origin.failing>}], health: {passive: {failures: 0}}}
    dear: {targets: [{address: <origin.dear>}]}
  policies:
    once: {type: quota, by: all, limit: {requests: 1, per: month}}
    guard: {type: rate-limit, by: all, limit: {requests: 1, per: 1h}}
    priced: {type: quota, by: all, cost: {response_header: {name: x-cost, max: 4}}, limit: {requests: 7, per: month}}
    stored: {type: cache}
    each: {type: quota, by: route, limit: {requests: 1, per: month}}
    outage: {type: fault, abort: {status: 503}}
    teapot: {type: fault, abort: {status: 418}}
    unavailable: {type: fault, abort: {grpc: unavailable}}
    missing: {type: fault, abort: {grpc: not_found}}
  routes:
    dead: {match: [{path: {exact: /dead}}], policies: [once], upstream: dead}
    failing: {match: [{path: {exact: /failing}}], policies: [once], upstream: failing}
    guarded: {match: [{path: {exact: /guarded}}], policies: [guard], upstream: dead}
    priced: {match: [{path: {exact: /priced}}], policies: [priced, stored], upstream: dear}
    closed: {match: [{path: {exact: /closed}}], policies: [each], respond: {status: 503}}
    gone: {match: [{path: {exact: /gone}}], policies: [each], respond: {status: 410}}
    outage: {match: [{path: {exact: /outage}}], policies: [each, outage], upstream: dear}
    teapot: {match: [{path: {exact: /teapot}}], policies: [each, teapot], upstream: dear}
    unavailable: {match: [{path: {exact: /unavailable}}], policies: [each, unavailable], upstream: dear}
    missing: {match: [{path: {exact: /missing}}], policies: [each, missing], upstream: dear}
    paused: {match: [{path: {exact: /paused}}], policies: [each], respond: {status: 200, headers: {grpc-status: "14"}}}
steps:
  # A 5xx that the config produces is free, but a 4xx is not.
  - {send: GET /closed, times: 3, expect: {status: 503}}
  - {send: GET /outage, times: 3, expect: {status: 503}}
  - {send: GET /gone, expect: {status: 410}}
  - {send: GET /gone, expect: {status: 429}}
  - {send: GET /teapot, expect: {status: 418}}
  - {send: GET /teapot, expect: {status: 429}}
  # The same holds for gRPC statuses.
  - {send: POST /unavailable, headers: &grpc {content-type: application/grpc}, times: 3, expect: {status: 200, headers: {grpc-status: "14"}}}
  - {send: POST /paused, headers: *grpc, times: 3, expect: {status: 200, headers: {grpc-status: "14"}}}
  - {send: POST /missing, headers: *grpc, expect: {status: 200, headers: {grpc-status: "5"}}}
  - {send: GET /missing, expect: {status: 429}}
  - {send: GET /dead, times: 2, expect: {status: 502}}
  # An error of the target counts.
  - {send: GET /failing, expect: {status: 502, body: failing}}
  - {send: GET /failing, expect: {status: 429}}
  # A rate limit also counts failures.
  - {send: GET /guarded, expect: {headers: {ratelimit: '"guard";r=0;t=3600'}}}
  - {send: GET /guarded, expect: {status: 429}}
  # The first request costs 4, and each hit 1.
  - {send: GET /priced, expect: {status: 200, seen: [{origin: dear}]}}
  - {send: GET /priced, times: 3, expect: {status: 200, headers: {x-cost: null}, seen: []}}
  - {send: GET /priced, expect: {status: 429}}
