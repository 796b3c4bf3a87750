about: The headers that a policy sets for its auth service replace those of the client.
origins: {auth: {}, store: {}}
config:
  version: 1
  upstreams:
    auth: {targets: [{address: <origin.auth>}]}
    store: {targets: [{address: <origin.store>}]}
  policies:
    check:
      type: forward-auth
      upstream: auth
      service_headers:
        host: auth.internal
        x-role: admin
        x-url: "{request.method} {request.path}"
        x-tenant: "{request.headers['x-team']}"
        cookie: ""
    cached:
      type: forward-auth
      upstream: auth
      send: [authorization]
      service_headers: {x-tenant: "{request.headers['x-team']}"}
      cache: {by: [authorization], ttl: 1h}
  routes:
    cached: {match: [{path: {prefix: /cached}}], policies: [cached], upstream: store}
    store: {raw_path: true, policies: [check], upstream: store}
steps:
  - send: GET /a
    headers: {x-role: user, x-team: red, cookie: a=1}
    expect:
      seen:
        - origin: auth
          headers: {host: auth.internal, x-role: admin, x-url: GET /a, x-tenant: red, cookie: null}
        - {origin: store, headers: {x-role: user, cookie: a=1, x-url: null}}
  # Expressions see each reading of the request.
  - send: GET /a%2Fb
    headers: {x-team: red}
    expect:
      seen:
        - {origin: auth, headers: {x-url: GET /a%2Fb}}
        - {origin: auth, headers: {x-url: GET /a/b}}
        - {origin: store}
  # The service is not asked without a header whose expression has failed.
  - send: GET /a
    expect: {status: 400, seen: []}
  # A cached approval counts only for the same values.
  - send: GET /cached
    headers: {authorization: ann, x-team: red}
    expect: {seen: [{origin: auth, headers: {x-tenant: red}}, {origin: store}]}
  - send: GET /cached
    headers: {authorization: ann, x-team: red}
    expect: {seen: [{origin: store}]}
  - send: GET /cached
    headers: {authorization: ann, x-team: blue}
    expect: {seen: [{origin: auth, headers: {x-tenant: blue}}, {origin: store}]}
