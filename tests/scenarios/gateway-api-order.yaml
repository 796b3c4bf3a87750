about: >-
  Gateway API, precedence: exact paths, then the longest prefix, then methods, headers and query parameters, whatever the order in which
  routes are written (HTTPRoutePathMatchOrder, and the precedence in HTTPRouteMethodMatching and HTTPRouteQueryParamMatching).
config:
  version: 1
  routes:
    a-prefix: {match: [{path: {prefix: /match/}}], respond: {status: 200, body: prefix}}
    b-longer: {match: [{path: {prefix: /match/prefix/}}], respond: {status: 200, body: longer prefix}}
    c-longest: {match: [{path: {prefix: /match/prefix/one}}], respond: {status: 200, body: longest prefix}}
    d-exact: {match: [{path: {exact: /match}}], respond: {status: 200, body: exact}}
    e-exact: {match: [{path: {exact: /match/exact}}], respond: {status: 200, body: exact of two}}
    f-exact: {match: [{path: {exact: /match/exact/one}}], respond: {status: 200, body: exact of three}}
    g-exact: {match: [{path: {exact: /match/prefix/one/any}}], respond: {status: 200, body: exact before the longest prefix}}
    h-query: {match: [{query: {animal: {exact: hydra}}}], respond: {status: 200, body: query}}
    i-header: {match: [{headers: {version: {exact: four}}}], respond: {status: 200, body: header}}
    j-headers: {match: [{headers: {version: {exact: four}, color: {exact: red}}}], respond: {status: 200, body: two headers}}
    k-method: {match: [{methods: [PATCH]}], respond: {status: 200, body: method}}
    l-path: {match: [{path: {prefix: /path5}}], respond: {status: 200, body: path}}
    m-queries: {match: [{query: {animal: {exact: hydra}, size: {exact: big}}}], respond: {status: 200, body: two parameters}}
steps:
  - {send: GET /match/exact/one, expect: {body: exact of three}}
  - {send: GET /match/exact, expect: {body: exact of two}}
  - {send: GET /match, expect: {body: exact}}
  - {send: GET /match/, expect: {body: prefix}}
  - {send: GET /match/prefix/one/any, expect: {body: exact before the longest prefix}}
  - {send: GET /match/prefix/one/two, expect: {body: longest prefix}}
  - {send: GET /match/prefix/any, expect: {body: longer prefix}}
  - {send: GET /match/any, expect: {body: prefix}}
  # A longer path has the highest precedence.
  - {send: "PATCH /path5?animal=hydra&size=big", headers: {version: four, color: red}, expect: {body: path}}
  # Precedence: the method, then the number of headers, then the number of query parameters.
  - {send: "PATCH /?animal=hydra&size=big", headers: {version: four, color: red}, expect: {body: method}}
  - {send: "GET /?animal=hydra&size=big", headers: {version: four, color: red}, expect: {body: two headers}}
  - {send: "GET /?animal=hydra&size=big", headers: {version: four}, expect: {body: header}}
  - {send: "GET /?animal=hydra&size=big", expect: {body: two parameters}}
  - {send: "GET /?animal=hydra", expect: {body: query}}
  - {send: GET /, expect: {status: 404, problem: no_route}}
