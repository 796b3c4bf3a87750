about: Credentials such as X-Auth-Token pass, and policies can read them. Clients can't forge a name that the config sets.
origins: {blue: {}}
keys: {acme: acme}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  consumers: {acme: {}}
  policies:
    token: {type: api-key, allow: all, in: {header: x-auth-token}}
    key: {type: api-key, allow: all, in: {header: x-auth-key}}
    trial: {type: api-key, allow: all, in: {header: x-auth-key}, shadow: true}
  routes:
    token: {match: [{path: {exact: /token}}], policies: [token], upstream: blue}
    key:
      match: [{path: {exact: /key}}]
      policies: [key]
      request: {headers: {set: {x-auth-key: "{caller.consumer}"}}}
      upstream: blue
    trial: {match: [{path: {exact: /trial}}], policies: [trial], upstream: blue}
    open: {match: [{path: {exact: /open}}], upstream: blue}
steps:
  - send: GET /open
    headers: {x-auth-token: t, cf-access-client-secret: s, x-auth-user: root, x-auth-key: root}
    expect:
      status: 200
      seen:
        - origin: blue
          headers: {x-auth-token: t, cf-access-client-secret: s, x-auth-user: null, x-auth-key: null}
  - send: GET /token
    headers: {x-auth-token: <key.acme>}
    expect: {status: 200, seen: [{origin: blue, headers: {x-consumer: acme, x-auth-token: null}}]}
  # The policy reads the header that its route replaces.
  - send: GET /key
    headers: {x-auth-key: <key.acme>}
    expect: {status: 200, seen: [{origin: blue, headers: {x-auth-key: acme}}]}
  # A policy in shadow mode would pass a forged value on.
  - send: GET /trial
    headers: {x-auth-key: root}
    expect: {status: 200, seen: [{origin: blue, headers: {x-auth-key: null}}]}
