about: Policies on one route know what the others read, add and remove.
origins:
  blue: {headers: {cache-control: max-age=60}}
  shared: {headers: {cache-control: "public, max-age=60"}}
  personal: {headers: {cache-control: "public, max-age=60", vary: X-Consumer}}
  json: {headers: {cache-control: max-age=60, content-type: application/json}, body: "{}"}
  allow: {headers: {set-cookie: session=1}}
  deny: {status: 302, headers: {location: "https://login.example/"}}
keys: {acme: acme, other: other}
config:
  version: 1
  consumers: {acme: {}, other: {}}
  upstreams:
    blue: {targets: [{address: <origin.blue>}]}
    shared: {targets: [{address: <origin.shared>}]}
    sticky: {targets: [{address: <origin.shared>}], sticky: {cookie: target}}
    personal: {targets: [{address: <origin.personal>}]}
    json: {targets: [{address: <origin.json>}]}
    allow: {targets: [{address: <origin.allow>}]}
    deny: {targets: [{address: <origin.deny>}]}
  policies:
    keys: {type: api-key}
    people:
      type: jwt
      issuer: https://idp.example
      audience: [shop]
      keys:
        set:
          keys:
            - {kty: EC, crv: P-256, kid: k1, x: S4n2j8zK8r69QcC8Dwl6L5hqW96NmqYIJ0Bwgk38Qzs, y: Nj0Np2nQ7784r-x28dnTqqGxYEMcvZIHGxmw0AQxT_k}
      headers: {x-user: "{claims.sub}"}
    own: {type: cache, by: consumer}
    pages: {type: cache}
    by-token: {type: cache, public: true, by: {header: authorization}}
    once: {type: rate-limit, by: {header: authorization}, limit: {requests: 1, per: 1h}}
    web: {type: cors, origins: ["https://shop.example"]}
    shield: {type: waf, shadow: true}
    busy: {type: concurrency, by: all, limit: 10}
    renew: {type: forward-auth, upstream: allow, client_headers: [set-cookie]}
    refuse: {type: forward-auth, upstream: deny}
  routes:
    own: {match: [{path: {prefix: /own}}], policies: [keys, people, own], upstream: blue}
    by-token: {match: [{path: {prefix: /by-token}}], policies: [people, by-token], upstream: blue}
    once: {match: [{path: {prefix: /once}}], policies: [people, once, web], upstream: blue}
    personal: {match: [{path: {prefix: /personal}}], policies: [keys], upstream: personal}
    renew: {match: [{path: {prefix: /renew}}], policies: [people, renew], upstream: shared}
    refuse: {match: [{path: {prefix: /refuse}}], policies: [refuse], upstream: blue}
    sticky: {match: [{path: {prefix: /sticky}}], policies: [pages], upstream: sticky}
    pages: {match: [{path: {prefix: /pages}}], policies: [pages, shield, busy], upstream: blue}
    copy:
      match: [{path: {prefix: /copy}}]
      policies: [keys]
      request: {headers: {set: {x-key: "{request.headers['x-api-key']}"}}}
      upstream: blue
    steps:
      match: [{path: {prefix: /steps}}]
      policies: [keys, people, own]
      compose: {steps: {one: {upstream: json, send: [authorization]}}}
steps:
  # One consumer stands for two people.
  - send: GET /own
    headers: &ann
      x-api-key: <key.acme>
      authorization: &token Bearer eyJhbGciOiJFUzI1NiIsImtpZCI6ImsxIn0.eyJpc3MiOiJodHRwczovL2lkcC5leGFtcGxlIiwiYXVkIjoic2hvcCIsImV4cCI6NDEwMjQ0NDgwMCwic3ViIjoiYW5uIiwicm9sZXMiOlsib3BzIl19.TEcqp_Sexwc9Pn2rJCUTfOib6UDZHsjJafW2-5yHcI45BmQn5Ll7alF0ar_GQ4QdANfU0YMm4p0q0YbzdkRyTw
    expect: {headers: {vary: [x-api-key, authorization]}, seen: [{origin: blue, headers: {x-user: ann}}]}
  - send: GET /own
    headers: &bob
      x-api-key: <key.acme>
      authorization: Bearer eyJhbGciOiJFUzI1NiIsImtpZCI6ImsxIn0.eyJpc3MiOiJodHRwczovL2lkcC5leGFtcGxlIiwiYXVkIjoic2hvcCIsImV4cCI6NDEwMjQ0NDgwMCwic3ViIjoiYm9iIiwic2NvcGUiOiJvcmRlcnMucmVhZCJ9.rj0PRxa5ILWePox60p-LAVsq0TQhUceXJBnrla_Ui9vc26-WV4BBJdLSzR_JkQpEH8zHZYUfmiPKUk5QyJGh1Q
    expect: {seen: [{origin: blue, headers: {x-user: bob}}]}
  - {send: GET /own, headers: *ann, expect: {status: 200, seen: []}}

  # The config can read a credential that the target does not get.
  - {send: GET /by-token, headers: *ann, expect: {seen: [{origin: blue, headers: {authorization: null}}]}}
  - {send: GET /by-token, headers: *bob, expect: {seen: [{origin: blue}]}}
  - {send: GET /once, headers: *ann, expect: {status: 200}}
  - {send: GET /once, headers: *bob, expect: {status: 200}}
  - {send: GET /copy, headers: *ann, expect: {seen: [{origin: blue, headers: {x-key: <key.acme>, x-api-key: null}}]}}
  - send: GET /steps
    headers: *ann
    expect:
      headers: {cache-control: "private, max-age=60"}
      seen: [{origin: json, headers: {authorization: *token, x-user: ann, x-api-key: null}}]
  - {send: GET /steps, headers: *ann, expect: {headers: {cache-control: "private, max-age=60"}, seen: []}}
  - {send: GET /steps, headers: *bob, expect: {seen: [{origin: json, headers: {x-user: bob}}]}}

  # A page can read why it is refused.
  - send: GET /once
    headers: {authorization: *token, origin: "https://shop.example"}
    expect:
      status: 429
      headers: {access-control-expose-headers: "ratelimit, ratelimit-policy, retry-after, x-request-id"}

  # Caches in front of the gateway share nothing personal.
  - {send: GET /personal, headers: *ann, expect: {headers: {cache-control: "max-age=60, private"}}}
  - send: GET /renew
    headers: *ann
    expect:
      headers: {set-cookie: session=1, cache-control: "max-age=60, private"}
      seen: [{origin: allow, headers: {authorization: *token}}, {origin: shared, headers: {authorization: null}}]
  - {send: GET /sticky, expect: {headers: {set-cookie: "*", cache-control: "max-age=60, private"}}}
  - {send: GET /sticky, expect: {headers: {set-cookie: null, cache-control: "public, max-age=60"}, seen: []}}

  - send: POST /refuse/a.B/C
    headers: {content-type: application/grpc}
    expect: {status: 200, headers: {grpc-status: "16", location: "https://login.example/"}}

  # A stored page outlives a change of a limit, but not a change of the firewall.
  - {send: "GET /pages?q=%3Cscript%3E", host: shop.example, expect: {status: 200, seen: [{origin: blue}]}}
  - apply: {version: 1, policies: {busy: {type: concurrency, by: all, limit: 20}}}
  - {send: "GET /pages?q=%3Cscript%3E", host: SHOP.example, expect: {status: 200, seen: []}}
  - apply: {version: 1, policies: {shield: {type: waf, shadow: false}}}
  - {send: "GET /pages?q=%3Cscript%3E", host: shop.example, expect: {status: 403}}
