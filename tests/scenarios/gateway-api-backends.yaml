about: >-
  Gateway API, backends: weighted shares, no requests for weight 0, 502 without a backend, 404 without a matching rule
  (HTTPRouteWeight, HTTPRouteServiceTypes).
origins: {one: {}, two: {}, three: {}, nobody: {is: dead}}
config:
  version: 1
  upstreams:
    one: {targets: [{address: <origin.one>}]}
    two: {targets: [{address: <origin.two>}]}
    three: {targets: [{address: <origin.three>}]}
    nobody: {targets: [{address: <origin.nobody>}]}
  routes:
    weighted:
      match: [{path: {prefix: /weighted}}]
      upstreams: [{upstream: one, weight: 70}, {upstream: two, weight: 30}, {upstream: three, weight: 0}]
    nobody: {match: [{path: {prefix: /nobody}}], upstream: nobody}
steps:
  - {send: GET /weighted, times: 100, expect: {status: 200, shares: {one: [68, 72], two: [28, 32], three: 0}}}
  - {send: GET /nobody, expect: {status: 502, problem: bad_gateway, seen: []}}
  - {send: GET /, expect: {status: 404, problem: no_route, seen: []}}
