about: >-
  Gateway API, matching: a rule with several matches needs any one of them, and the rules of all routes are ranked together
  (HTTPRouteMatching, HTTPRouteMatchingAcrossRoutes, HTTPRouteExactPathMatching, HTTPRouteSimpleSameNamespace).
origins: {one: {}, two: {}}
config:
  version: 1
  upstreams:
    one: {targets: [{address: <origin.one>}]}
    two: {targets: [{address: <origin.two>}]}
  routes:
    first: {match: [{path: {prefix: /}}, {headers: {version: {exact: one}}}], upstream: one}
    second: {match: [{path: {prefix: /v2}}, {headers: {version: {exact: two}}}], upstream: two}
    part-1:
      hosts: [example.test, example.invalid]
      match: [{path: {prefix: /}}, {headers: {version: {exact: one}}}]
      upstream: one
    part-2:
      hosts: [example.test]
      match: [{path: {prefix: /v2}}, {headers: {version: {exact: two}}}]
      upstream: two
    exact-1: {hosts: [exact.test], match: [{path: {exact: /one}}], upstream: one}
    exact-2: {hosts: [exact.test], match: [{path: {exact: /two}}], upstream: two}
steps:
  - {send: GET /, expect: {status: 200, body: one}}
  - {send: GET /example, expect: {body: one}}
  - {send: GET /, headers: {version: one}, expect: {body: one}}
  - {send: GET /v2, expect: {body: two}}
  - {send: GET /v2/, expect: {body: two}}
  - {send: GET /v2/example, expect: {body: two}}
  - {send: GET /, headers: {version: two}, expect: {body: two}}
  # A prefix matches whole segments, at the beginning of the path.
  - {send: GET /v2example, expect: {body: one}}
  - {send: GET /foo/v2/example, expect: {body: one}}
  # Several routes with the same host.
  - {send: GET /, host: example.test, expect: {body: one}}
  - {send: GET /v2, host: example.test, expect: {body: two}}
  - {send: GET /, host: example.test, headers: {version: two}, expect: {body: two}}
  - {send: GET /v2, host: example.invalid, expect: {body: one}}
  - {send: GET /, host: example.invalid, headers: {version: two}, expect: {body: one}}
  # An exact path matches only itself.
  - {send: GET /one, host: exact.test, expect: {body: one}}
  - {send: GET /two?x=y, host: exact.test, expect: {body: two}}
  - {send: GET /two/three, host: exact.test, headers: {x: y}, expect: {body: one, seen: [{origin: one, target: /two/three}]}}
  - {send: GET /ONE, host: exact.test, expect: {seen: [{origin: one, target: /ONE}]}}
