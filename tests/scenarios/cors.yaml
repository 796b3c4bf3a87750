about: Preflights are answered before authentication, and error responses have CORS headers too.
origins:
  blue: {headers: {access-control-allow-origin: "*", x-total: "7", vary: accept}}
  dead: {is: dead}
keys: {acme: acme}
config:
  version: 1
  upstreams:
    blue: {targets: [{address: <origin.blue>}]}
    dead: {targets: [{address: <origin.dead>}], retry: {attempts: 0}, health: {passive: {failures: 0}}}
  consumers: {acme: {}}
  policies:
    keys: {type: api-key}
    pages:
      type: cors
      origins: ["https://shop.example", "https://*.shop.example"]
      methods: [PUT]
      headers: [x-api-key]
      expose: [x-total]
      credentials: true
      max_age: 10m
    strict: {type: cors, origins: ["https://shop.example"], foreign: refuse}
    all: {type: cors, origins: ["*"]}
  routes:
    api: {match: [{path: {prefix: /api}}], policies: [keys, pages], upstream: blue}
    dead: {match: [{path: {prefix: /dead}}], policies: [pages], upstream: dead}
    strict: {match: [{path: {prefix: /strict}}], policies: [strict], upstream: blue}
    keyed: {match: [{path: {prefix: /keyed}}], policies: [keys, all], upstream: blue}
    open: {match: [{path: {prefix: /open}}], policies: [all], respond: {status: 200, body: hi}}
    bare: {match: [{path: {prefix: /bare}}], upstream: blue}
steps:
  - send: OPTIONS /api/cart
    headers: {origin: "https://m.shop.example", access-control-request-method: PUT, access-control-request-headers: x-api-key}
    expect:
      status: 204
      body: ""
      seen: []
      headers:
        access-control-allow-origin: https://m.shop.example
        access-control-allow-credentials: "true"
        access-control-allow-methods: PUT
        access-control-allow-headers: x-api-key
        access-control-max-age: "600"
        access-control-expose-headers: x-total
        vary: origin
  # The header with the API key is allowed without being listed.
  - send: OPTIONS /keyed
    headers: {origin: "https://shop.example", access-control-request-method: GET, access-control-request-headers: x-api-key}
    expect: {status: 204, headers: {access-control-allow-headers: x-api-key}}
  # The browser gets no CORS headers, and refuses.
  - send: OPTIONS /api/cart
    headers: {origin: "https://evil.example", access-control-request-method: PUT}
    expect: {status: 204, seen: [], headers: {access-control-allow-origin: null, access-control-allow-methods: null, vary: origin}}
  # An OPTIONS request that is not a preflight is handled like any other request.
  - send: OPTIONS /api/cart
    headers: {origin: "https://shop.example"}
    expect: {status: 401, headers: {access-control-allow-origin: "https://shop.example"}, seen: []}
  - send: GET /api/cart
    headers: {origin: "https://shop.example", x-api-key: <key.acme>}
    expect:
      status: 200
      body: blue
      seen: [{origin: blue, headers: {origin: "https://shop.example"}}]
      headers:
        access-control-allow-origin: https://shop.example
        access-control-allow-credentials: "true"
        access-control-expose-headers: x-total
        access-control-allow-methods: null
        vary: [accept, origin]
  # The request is served, but the page can't read the response. The target's own CORS headers are
  # ignored.
  - send: GET /api/cart
    headers: {origin: "https://evil.example", x-api-key: <key.acme>}
    expect: {status: 200, body: blue, headers: {access-control-allow-origin: null, vary: [accept, origin]}}
  - send: GET /api/cart
    headers: {x-api-key: <key.acme>}
    expect: {status: 200, headers: {access-control-allow-origin: null, vary: [accept, origin]}}
  # The page can also read error responses.
  - send: GET /api/cart
    headers: {origin: "https://shop.example"}
    expect: {status: 401, problem: unauthenticated, headers: {access-control-allow-origin: "https://shop.example"}, seen: []}
  - send: GET /dead
    headers: {origin: "https://shop.example"}
    expect: {status: 502, problem: bad_gateway, headers: {access-control-allow-origin: "https://shop.example"}}
  - send: POST /strict
    headers: {origin: "https://evil.example"}
    expect: {status: 403, problem: denied, headers: {access-control-allow-origin: null, vary: origin}, seen: []}
  - send: POST /strict
    host: self.example
    headers: {origin: "https://self.example"}
    expect: {status: 200, headers: {access-control-allow-origin: null}}
  - {send: GET /strict, expect: {status: 200}}
  # Another port or scheme of the same host is another origin (gorilla/csrf, CVE-2025-47909).
  - {send: POST /strict, host: self.example, headers: {origin: "https://self.example:8443"}, expect: {status: 403}}
  - send: POST /strict
    host: self.example
    headers: {origin: "http://self.example", sec-fetch-site: cross-site}
    expect: {status: 403, seen: []}
  - send: GET /open
    expect: {status: 200, body: hi, headers: {access-control-allow-origin: "*", vary: null}}
  - send: OPTIONS /open
    headers: {origin: "null", access-control-request-method: GET}
    expect: {status: 204, headers: {access-control-allow-origin: "*", access-control-allow-credentials: null, access-control-max-age: "5"}}
  # Without the policy, the target handles CORS.
  - send: GET /bare
    headers: {origin: "https://evil.example"}
    expect: {status: 200, headers: {access-control-allow-origin: "*"}}
