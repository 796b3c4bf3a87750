about: Each upstream of a route can have its own changes, like the filters of a backendRef.
origins: {stable: {}, canary: {headers: {x-version: "2", x-internal: "1"}}}
config:
  version: 1
  upstreams:
    stable: {targets: [{address: <origin.stable>}]}
    canary: {targets: [{address: <origin.canary>}]}
  routes:
    canary:
      match: [{path: {prefix: /canary}}]
      request: {headers: {set: {x-route: all, x-canary: "0"}}}
      upstreams:
        - {upstream: stable, weight: 0}
        - upstream: canary
          request: {headers: {set: {x-canary: "1"}}, path: {prefix: /v2}, host: canary.internal}
          response: {headers: {remove: [x-internal]}}
    stable:
      match: [{path: {prefix: /stable}}]
      request: {headers: {set: {x-canary: "0"}}}
      upstreams:
        - {upstream: stable}
        - {upstream: canary, weight: 0, request: {headers: {set: {x-canary: "1"}}}}
steps:
  - send: GET /canary/a
    expect:
      headers: {x-version: "2", x-internal: null}
      seen: [{origin: canary, target: /v2/a, headers: {x-route: all, x-canary: "1", host: canary.internal}}]
  - {send: GET /stable/a, expect: {seen: [{origin: stable, target: /stable/a, headers: {x-canary: "0"}}]}}
