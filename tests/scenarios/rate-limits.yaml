about: Requests above the limit are refused for each caller, and headers report the remaining quota.
origins:
  blue: {headers: {x-cost: "3", ratelimit: '"theirs";r=1'}}
keys: {acme: acme, basic: basic}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  groups: {gold: {policies: {each: {limit: {requests: 4, per: 1d}}}}}
  consumers: {acme: {groups: [gold]}, basic: {}}
  policies:
    keys: {type: api-key}
    each: {type: rate-limit, by: consumer, limit: {requests: 2, per: 1d}}
    tenants: {type: rate-limit, by: {header: x-tenant}, limit: {requests: 1, per: 1d}, headers: false}
    several: {type: rate-limit, by: all, limits: {few: {requests: 2, per: 12h}, many: {requests: 9, per: 1d}}, refusal: {detail: Ask for more.}}
    watching: {type: rate-limit, by: all, shadow: true, limit: {requests: 1, per: 1d}}
    dear: {type: rate-limit, by: all, cost: {response_header: {name: x-cost, max: 5}}, limit: {requests: 6, per: 1d}}
    plenty: {type: rate-limit, by: all, limit: {requests: 9, per: 1d}}
    one: {type: rate-limit, by: all, limit: {requests: 1, per: 1d}}
    plan: {type: quota, by: all, limit: {requests: 2, per: month, time_zone: Europe/Berlin}}
    plain: {type: rate-limit, by: all, limit: {requests: 1, per: 1d}, refusal: {status: 503, body: later, headers: {x-why: busy}}}
  routes:
    each: {match: [{path: {exact: /each}}], policies: [each, keys], upstream: blue}
    tenants: {match: [{path: {exact: /tenants}}], policies: [tenants], respond: {status: 200}}
    several: {match: [{path: {exact: /several}}], policies: [several], respond: {status: 200}}
    watching: {match: [{path: {exact: /watching}}], policies: [watching], respond: {status: 200}}
    dear: {match: [{path: {exact: /dear}}], policies: [dear], upstream: blue}
    both: {match: [{path: {exact: /both}}], policies: [plenty, one], respond: {status: 200}}
    plan: {match: [{path: {exact: /plan}}], policies: [plan], respond: {status: 200}}
    plain: {match: [{path: {exact: /plain}}], policies: [plain], respond: {status: 200}}
steps:
  # Requests without a valid key count for no consumer.
  - send: GET /each
    times: 3
    expect: {status: 401, headers: {ratelimit: null}}
  - send: GET /each
    headers: {x-api-key: <key.basic>}
    times: 2
    # The gateway's rate limit headers replace the upstream's.
    expect: {status: 200, headers: {ratelimit-policy: "*", ratelimit: "*", retry-after: null}}
  - send: GET /each
    headers: {x-api-key: <key.basic>}
    expect: {status: 429, problem: exhausted, headers: {retry-after: "*", ratelimit-policy: "*", ratelimit: "*"}, seen: []}
  # Another consumer, whose group has a higher limit.
  - send: GET /each
    headers: {x-api-key: <key.acme>}
    times: 4
    expect: {status: 200}
  - send: GET /each
    headers: {x-api-key: <key.acme>}
    expect: {status: 429, seen: []}
  - send: GET /tenants
    headers: {x-tenant: a}
    expect: {status: 200, headers: {ratelimit: null, ratelimit-policy: null}}
  - send: GET /tenants
    headers: {x-tenant: a}
    expect: {status: 429, headers: {ratelimit: null, retry-after: "*"}}
  - send: GET /tenants
    headers: {x-tenant: b}
    expect: {status: 200}
  # Requests without the key share the limit of their address.
  - send: GET /tenants
    expect: {status: 200}
  - send: GET /tenants
    expect: {status: 429}
  - send: GET /several
    times: 2
    expect: {status: 200}
  - send: GET /several
    times: 9
    expect: {status: 429, problem: exhausted}
  # A larger limit keeps the count. Requests that the other limit refused were not counted.
  - apply:
      version: 1
      policies:
        several: {type: rate-limit, by: all, limits: {few: {requests: 4, per: 12h}, many: {requests: 9, per: 1d}}}
  - send: GET /several
    times: 2
    expect: {status: 200}
  - send: GET /several
    expect: {status: 429}
  - send: GET /watching
    times: 5
    expect: {status: 200, headers: {ratelimit: null}}
  # The cost is 1 until the upstream has reported it, and then 3.
  - send: GET /dear
    times: 2
    expect: {status: 200, headers: {x-cost: null}}
  - send: GET /dear
    expect: {status: 429, seen: []}
  - send: GET /plain
    expect: {status: 200}
  - send: GET /plain
    expect: {status: 503, body: later, headers: {x-why: busy, retry-after: "*", content-type: text/plain; charset=utf-8}}
  # A refusal describes only the limit that refuses, and not the limits that have passed the request.
  - send: GET /both
    expect: {status: 200, headers: {ratelimit-policy: ['"plenty";q=9;w=86400', '"one";q=1;w=86400']}}
  - send: GET /both
    expect: {status: 429, headers: {ratelimit-policy: '"one";q=1;w=86400', ratelimit: "*", retry-after: "*"}}
  - send: GET /plan
    times: 2
    expect: {status: 200, headers: {ratelimit-policy: '"plan";q=2', ratelimit: "*"}}
  - send: GET /plan
    expect: {status: 429, problem: exhausted, headers: {retry-after: "*"}}
