about: Cached responses are served only to the requests that they match.
origins:
  page: {headers: {cache-control: "public, max-age=60", etag: '"v1"'}, body: page}
  plain: {headers: {cache-control: max-age=60}, body: plain}
  silent: {body: silent}
  secret: {headers: {cache-control: "no-store"}, body: secret}
config:
  version: 1
  upstreams:
    page: {targets: [{address: <origin.page>}]}
    plain: {targets: [{address: <origin.plain>}]}
    silent: {targets: [{address: <origin.silent>}]}
    secret: {targets: [{address: <origin.secret>}]}
  policies:
    allowed: {type: cache}
    always: {type: cache, ttl: {"200": 1m}, override: true, public: true, query: {ignore: ["utm_*"]}}
  routes:
    page: {match: [{path: {prefix: /page}}], policies: [allowed], upstream: page}
    plain: {match: [{path: {prefix: /plain}}], policies: [allowed], upstream: plain}
    silent: {match: [{path: {prefix: /silent}}], policies: [allowed], upstream: silent}
    always: {match: [{path: {prefix: /always}}], policies: [always], upstream: secret}
steps:
  - {send: GET /page, expect: {status: 200, body: page, headers: {cache-status: "phalanx; fwd=uri-miss; stored", age: null}, seen: [{origin: page}]}}
  - {send: GET /page, times: 3, expect: {status: 200, body: page, headers: {age: "*", etag: '"v1"'}, seen: []}}
  - {send: GET /page, headers: {cookie: a=b}, expect: {body: page, seen: []}}
  - {send: GET /page, headers: {if-none-match: '"v1"'}, expect: {status: 304, body: "", seen: []}}
  - {send: GET /page, headers: {range: "bytes=1-2"}, expect: {status: 206, body: ag, headers: {content-range: bytes 1-2/4}, seen: []}}
  - {send: HEAD /page, expect: {status: 200, headers: {content-length: "4"}, seen: []}}
  - {send: GET /page?other, expect: {body: page, seen: [{origin: page, target: "/page?other"}]}}
  - {send: POST /page, body: new, expect: {status: 200, seen: [{origin: page, method: POST}]}}
  - {send: GET /page, expect: {body: page, seen: [{origin: page}]}}

  - {send: GET /plain, expect: {body: plain, seen: [{origin: plain}]}}
  - {send: GET /plain, expect: {body: plain, seen: []}}
  - send: GET /plain
    times: 2
    headers: {cookie: a=b}
    expect: {body: plain, headers: {cache-status: "phalanx; fwd=request; detail=identified"}, seen: [{origin: plain}]}
  - send: GET /silent
    times: 2
    expect: {body: silent, headers: {cache-status: "phalanx; fwd=uri-miss; detail=no-lifetime"}, seen: [{origin: silent}]}

  - {send: "GET /always?a=1&utm_source=x", expect: {body: secret, seen: [{origin: secret, target: "/always?a=1"}]}}
  - {send: "GET /always?utm_source=y&a=1", headers: {authorization: Bearer x}, expect: {body: secret, seen: []}}
