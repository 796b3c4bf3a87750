about: Bodies above the limit are refused, and each group can have its own limit.
origins: {blue: {}}
keys: {acme: acme, other: other}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  policies:
    keys: {type: api-key}
    small: {type: body-limit, max: 8B}
  groups: {large: {policies: {small: {max: 1KiB}}}}
  consumers: {acme: {}, other: {groups: [large]}}
  routes:
    open: {match: [{path: {prefix: /open}}], policies: [small], upstream: blue}
    keyed: {match: [{path: {prefix: /keyed}}], policies: [keys, small], upstream: blue}
steps:
  - {send: POST /open, body: 8 bytes., expect: {status: 200, seen: [{origin: blue, body: 8 bytes.}]}}
  - {send: POST /open, body: nine byte, expect: {status: 413, problem: body_too_large, seen: []}}
  - {send: GET /open, expect: {status: 200}}
  - {send: POST /keyed, headers: {x-api-key: <key.acme>}, body: nine byte, expect: {status: 413, problem: body_too_large, seen: []}}
  - {send: POST /keyed, headers: {x-api-key: <key.other>}, body: nine byte, expect: {status: 200, seen: [{origin: blue, body: nine byte}]}}
  - {send: POST /keyed, body: nine byte, expect: {status: 401, problem: unauthenticated, seen: []}}
