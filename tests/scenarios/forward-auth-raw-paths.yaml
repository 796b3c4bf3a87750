about: An auth service is also asked about the decoded form of a raw path.
origins: {auth: {}, store: {}}
config:
  version: 1
  upstreams:
    auth: {targets: [{address: <origin.auth>}]}
    store: {targets: [{address: <origin.store>}]}
  policies: {check: {type: forward-auth, upstream: auth}}
  routes:
    store: {raw_path: true, policies: [check], upstream: store}
steps:
  - send: GET /admin/a%20b
    expect:
      seen:
        - {origin: auth, headers: {x-forwarded-uri: /admin/a%20b}}
        - {origin: store, target: /admin/a%20b}
  - send: GET //%61dmin%2Fusers
    expect:
      seen:
        - {origin: auth, headers: {x-forwarded-uri: //%61dmin%2Fusers}}
        - {origin: auth, headers: {x-forwarded-uri: /admin/users}}
        - {origin: store, target: //%61dmin%2Fusers}
