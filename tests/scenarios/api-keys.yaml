about: A valid API key grants access. The upstream gets the consumer's name, but not the key.
origins: {blue: {}}
keys: {acme: acme, basic: basic}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  groups: {gold: {}}
  consumers: {acme: {groups: [gold]}, basic: {}, sleeping: {}}
  policies:
    header: {type: api-key, allow: all}
    query: {type: api-key, allow: all, in: {query: key}}
    bearer: {type: api-key, allow: all, in: bearer, hide: false}
    gold: {type: api-key, allow: {groups: [gold]}}
  routes:
    header: {match: [{path: {exact: /header}}], policies: [header], upstream: blue}
    query: {match: [{path: {exact: /query}}], policies: [query], upstream: blue}
    bearer: {match: [{path: {exact: /bearer}}], policies: [bearer], upstream: blue}
    gold: {match: [{path: {exact: /gold}}], policies: [gold], upstream: blue}
    respond: {match: [{path: {exact: /respond}}], policies: [header], respond: {status: 204}}
    open: {match: [{path: {exact: /open}}], upstream: blue}
steps:
  - send: GET /header
    headers: {x-api-key: <key.acme>}
    expect: {status: 200, seen: [{origin: blue, headers: {x-consumer: acme, x-api-key: null}}]}
  - send: GET /header
    expect: {status: 401, problem: unauthenticated, headers: {www-authenticate: "*"}, seen: []}
  - send: GET /header
    headers: {x-api-key: gw_live_nonsense}
    expect: {status: 401, problem: unauthenticated, seen: []}
  # A request with two keys is refused, even if both are valid.
  - send: GET /header
    headers: {x-api-key: [<key.acme>, <key.basic>]}
    expect: {status: 401, problem: unauthenticated, seen: []}
  - send: GET /header?key=<key.acme>
    expect: {status: 401, seen: []}
  - send: GET /query?a=1&key=<key.acme>&b=2
    expect: {status: 200, seen: [{origin: blue, target: /query?a=1&b=2, headers: {x-consumer: acme}}]}
  - send: GET /query?key=<key.acme>
    expect: {status: 200, seen: [{origin: blue, target: /query}]}
  - send: GET /query
    headers: {x-api-key: <key.acme>}
    expect: {status: 401, seen: []}
  - send: GET /bearer
    headers: {authorization: Bearer <key.basic>}
    expect:
      status: 200
      seen: [{origin: blue, headers: {x-consumer: basic, authorization: Bearer <key.basic>}}]
  - send: GET /gold
    headers: {x-api-key: <key.acme>}
    expect: {status: 200}
  - send: GET /gold
    headers: {x-api-key: <key.basic>}
    expect: {status: 403, problem: denied, seen: []}
  # Policies come before redirects and fixed responses too.
  - send: GET /respond
    expect: {status: 401}
  - send: GET /respond
    headers: {x-api-key: <key.acme>}
    expect: {status: 204}
  # A client can't set the identity headers itself, not even in another spelling.
  - send: GET /open
    headers: {x-consumer: root, X_Consumer: root, x.consumer: root, x-consumer-group: gold}
    expect:
      status: 200
      seen:
        - origin: blue
          headers: {x-consumer: null, x_consumer: null, x.consumer: null, x-consumer-group: null}
  - send: GET /header
    headers: {x-api-key: <key.acme>, x-consumer: root}
    expect: {seen: [{origin: blue, headers: {x-consumer: acme}}]}
