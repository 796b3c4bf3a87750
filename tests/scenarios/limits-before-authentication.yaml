about: A limit by address runs before authentication, and only a limit that refuses before any work causes a refund.
origins:
  blue: {}
  strict: {status: 401}
  lenient: {}
keys: {acme: acme, gold: gold}
config:
  version: 1
  upstreams:
    blue: {targets: [{address: <origin.blue>}]}
    strict: {targets: [{address: <origin.strict>}]}
    lenient: {targets: [{address: <origin.lenient>}]}
  groups: {gold: {policies: {tiers: {limit: {requests: 3, per: 1d}}}}}
  consumers: {acme: {}, gold: {groups: [gold]}}
  policies:
    pages: {type: cors, origins: ["https://shop.example"]}
    keys: {type: api-key, allow: all}
    strict: {type: forward-auth, upstream: strict}
    lenient: {type: forward-auth, upstream: lenient}
    firewall: {type: waf, shadow: false}
    tokens: {type: token-issuer, allow: all, host: localhost, audience: [shop]}
    each: {type: rate-limit, by: [address, route], limit: {requests: 2, per: 1d}}
    daily: {type: quota, by: address, limit: {requests: 1, per: day}}
    shared: {type: rate-limit, by: route, limit: {requests: 1, per: 1d}}
    changing: {type: rate-limit, by: consumer, limit: {requests: 1, per: 1d}}
    tiers: {type: rate-limit, by: address, limit: {requests: 1, per: 1d}}
    by-path:
      type: rate-limit
      by: [address, {expression: request.path}]
      cost: {expression: {value: "request.method == 'POST' ? 2 : 1", max: 2}}
      limit: {requests: 2, per: 1d}
    by-caller:
      type: rate-limit
      by: address
      cost: {expression: {value: "caller.consumer == 'acme' ? 2 : 1", max: 2}}
      limit: {requests: 2, per: 1d}
  routes:
    attacked: {match: [{path: {exact: /attacked}}], policies: [firewall, each], upstream: blue}
    inspected: {match: [{path: {exact: /inspected}}], policies: [firewall, shared], upstream: blue}
    asked: {match: [{path: {exact: /asked}}], policies: [strict, each, pages], upstream: blue}
    daily: {match: [{path: {exact: /daily}}], policies: [keys, daily], upstream: blue}
    shared: {match: [{path: {exact: /shared}}], policies: [keys, shared, each], upstream: blue}
    paying: {match: [{path: {exact: /paying}}], policies: [keys, shared], upstream: blue}
    worked: {match: [{path: {exact: /worked}}], policies: [lenient, shared, each], upstream: blue}
    tiers: {match: [{path: {exact: /tiers}}], policies: [keys, tiers], upstream: blue}
    by-path: {match: [{path: {exact: /by-path}}], policies: [keys, by-path], upstream: blue}
    by-caller: {match: [{path: {exact: /by-caller}}], policies: [keys, by-caller], upstream: blue}
    changing: {match: [{path: {exact: /changing}}], policies: [keys, changing], upstream: blue}
    token: {match: [{path: {prefix: /.auth}}], policies: [keys, each], respond: {status: 404}}
steps:
  # Refusals of the firewall count, for early and for late limits.
  - {send: "GET /attacked?q=1'+or+1=1--", times: 2, expect: {status: 403, headers: {ratelimit: "*"}}}
  - {send: "GET /attacked?q=1'+or+1=1--", expect: {status: 429}}
  - {send: "GET /inspected?q=1'+or+1=1--", expect: {status: 403}}
  - {send: "GET /inspected?q=1'+or+1=1--", expect: {status: 429}}
  # Preflights don't count. The service gets no request above the limit, and pages can read the refusal.
  - send: OPTIONS /asked
    headers: {origin: "https://shop.example", access-control-request-method: GET}
    times: 3
    expect: {status: 204}
  - {send: GET /asked, times: 2, expect: {status: 401, seen: [{origin: strict}]}}
  - send: GET /asked
    headers: {origin: "https://shop.example"}
    expect: {status: 429, seen: [], headers: {access-control-allow-origin: "https://shop.example"}}
  - {send: GET /daily, expect: {status: 401}}
  - {send: GET /daily, expect: {status: 429}}
  # Unauthenticated clients can't use up a limit that callers share.
  - {send: GET /paying, times: 3, expect: {status: 401}}
  - {send: GET /paying, headers: {x-api-key: <key.acme>}, expect: {status: 200}}
  # The shared limit refuses before any work, so the address keeps its second request.
  - {send: GET /shared, headers: {x-api-key: <key.acme>}, expect: {status: 200}}
  - {send: GET /shared, headers: {x-api-key: <key.acme>}, times: 3, expect: {status: 429}}
  - {send: GET /shared, expect: {status: 401}}
  - {send: GET /shared, expect: {status: 429}}
  # After a request to the service, there is no refund.
  - {send: GET /worked, expect: {status: 200}}
  - {send: GET /worked, expect: {status: 429, seen: [{origin: lenient}]}}
  - {send: GET /worked, expect: {status: 429, seen: []}}
  # Overrides of groups, and expressions about the caller, need authentication.
  - {send: GET /tiers, headers: {x-api-key: <key.gold>}, times: 3, expect: {status: 200}}
  - {send: GET /by-caller, times: 3, expect: {status: 401}}
  - {send: GET /by-caller, headers: {x-api-key: <key.acme>}, expect: {status: 200}}
  - {send: GET /by-caller, headers: {x-api-key: <key.acme>}, expect: {status: 429}}
  - {send: POST /by-path, expect: {status: 401}}
  - {send: GET /by-path, expect: {status: 429}}
  # A change of the policy alone moves it in its routes.
  - {send: GET /changing, times: 2, expect: {status: 401}}
  - apply:
      version: 1
      policies: {changing: {type: rate-limit, by: address, limit: {requests: 1, per: 1d}}}
  - {send: GET /changing, expect: {status: 401}}
  - {send: GET /changing, expect: {status: 429}}
  # The token endpoint gets only the early limits of the route that matches its path.
  - {send: GET /.auth/tokens/token, times: 2, expect: {status: 405}}
  - {send: GET /.auth/tokens/token, expect: {status: 429}}
  - {send: GET /.auth/tokens/keys, expect: {status: 200}}
