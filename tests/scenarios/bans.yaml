about: A rate limit with failures counts only failed requests, and then refuses all requests of the client.
origins:
  blue: {}
  strict: {status: 401}
  missing: {status: 404}
keys: {acme: acme}
config:
  version: 1
  upstreams:
    blue: {targets: [{address: <origin.blue>}]}
    strict: {targets: [{address: <origin.strict>}]}
    missing: {targets: [{address: <origin.missing>}]}
  consumers: {acme: {}}
  policies:
    keys: {type: api-key, allow: all}
    firewall: {type: waf, shadow: false}
    pages: {type: error-pages, of: all, pages: {4xx: {text: "no: {{status}}"}}}
    stored: {type: cache, ttl: {"404": 1h}}
    tokens: {type: token-issuer, allow: all, host: localhost, audience: [shop]}
    ban:
      type: rate-limit
      by: address
      failures: [password_wrong, key_unknown, key_malformed, attack_found]
      limits:
        short: {requests: 3, per: 10m}
        long: {requests: 50, per: 1d}
    guesses: {type: rate-limit, by: [address, route], failures: [401, 404], limit: {requests: 2, per: 1h}}
  requirements:
    baseline: {policies: [ban]}
  routes:
    api: {match: [{path: {exact: /api}}], policies: [keys, firewall], upstream: blue}
    asking: {match: [{path: {exact: /asking}}], policies: [keys, guesses], upstream: blue}
    login: {match: [{path: {exact: /login}}], policies: [pages, guesses], upstream: strict}
    socket: {match: [{path: {exact: /socket}}], policies: [guesses], upstream: strict}
    composed: {match: [{path: {exact: /composed}}], policies: [guesses], compose: {steps: {one: {upstream: strict}}}}
    cached: {match: [{path: {exact: /cached}}], policies: [guesses, stored], upstream: missing}
    rest: {policies: [guesses], respond: {status: 404}}
steps:
  # Good requests don't count, and learn nothing about the ban.
  - send: GET /api
    headers: {x-api-key: <key.acme>}
    times: 5
    expect: {status: 200, headers: {ratelimit: null, ratelimit-policy: null}}
  # The gateway's own 401 is not the status 401.
  - {send: GET /asking, times: 3, expect: {status: 401, headers: {ratelimit: null}}}
  - {send: GET /asking, headers: {x-api-key: <key.acme>}, expect: {status: 200}}
  # A status counts from a target, a cache or the route, also if a page replaces the body.
  - {send: GET /login, times: 2, expect: {status: 401, body: "no: 401"}}
  - {send: GET /login, expect: {status: 429, seen: []}}
  - send: GET /socket
    headers: {connection: upgrade, upgrade: websocket, sec-websocket-version: "13", sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==}
    times: 2
    expect: {status: 401}
  - {send: GET /socket, expect: {status: 429, seen: []}}
  - {send: GET /composed, times: 2, expect: {status: 401}}
  - {send: GET /composed, expect: {status: 429, seen: []}}
  - {send: GET /cached, expect: {status: 404, seen: [{origin: missing}]}}
  - {send: GET /cached, expect: {status: 404, seen: []}}
  - {send: GET /cached, expect: {status: 429}}
  - {send: GET /.env, times: 2, expect: {status: 404}}
  - {send: GET /wp-admin, expect: {status: 429}}
  # The token endpoint has the early limits of the route that matches its path.
  - send: POST /.auth/tokens/token
    headers: {content-type: application/x-www-form-urlencoded}
    body: grant_type=client_credentials&client_id=acme&client_secret=wrong
    times: 2
    expect: {status: 401}
  - {send: POST /.auth/tokens/token, expect: {status: 429}}
  # The required ban sees authentication and the firewall. A success forgives nothing, and a header lifts nothing.
  - {send: GET /api, headers: {x-api-key: wrong}, expect: {status: 401}}
  - {send: GET /api, headers: {x-api-key: <key.acme>}, expect: {status: 200}}
  - {send: "GET /api?q=1'+or+1=1--", headers: {x-api-key: <key.acme>}, expect: {status: 403}}
  - {send: GET /api, headers: {x-api-key: wrong, x-forwarded-for: 203.0.113.7}, expect: {status: 401}}
  - send: GET /api
    headers: {x-api-key: <key.acme>, x-forwarded-for: 203.0.113.8}
    expect: {status: 429, problem: exhausted, seen: [], headers: {retry-after: "*", ratelimit: "*"}}
  - {send: GET /asking, headers: {x-api-key: <key.acme>}, expect: {status: 429}}
