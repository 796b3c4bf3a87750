about: New paths can use parts of the matched path, and can have a query.
origins: {blue: {}}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  routes:
    profile:
      match: [{path: {regex: "/users/(.+)/(.+)"}}]
      request: {path: {full: "/v2/profile?user={request.params['1']}&tab={request.params['2']}"}}
      upstream: blue
    # As `rewrite-target: /$2` in ingress-nginx.
    something:
      match: [{path: {regex: "/something(/|$)(?<rest>.*)"}}]
      request: {path: {full: "/{request.params.rest}"}, headers: {set: {x-rest: "{request.params.rest}"}}}
      upstream: blue
    files:
      match: [{path: {template: "/files/{user}/{path...}"}}]
      request: {path: {full: "/{request.params.user}/files/{request.params.path}"}}
      upstream: blue
    moved:
      match: [{path: {template: "/old/{id}"}}]
      redirect: {status: 301, path: {full: "/new/{request.params.id}?from=old"}}
    optional:
      match: [{path: {regex: "/app(/.*)?"}}]
      request: {path: {full: "/v2{request.params['1']}"}}
      upstream: blue
    fixed: {match: [{path: {exact: /fixed}}], request: {path: {full: /list?all=1}}, upstream: blue}
steps:
  - send: GET /users/ann%26bob/orders?page=2
    expect: {seen: [{origin: blue, target: "/v2/profile?user=ann%26bob&tab=orders&page=2"}]}
  # The client can't replace a parameter that the route sets.
  - send: GET /users/ann/orders?user=bob&page=2
    expect: {seen: [{origin: blue, target: "/v2/profile?user=ann&tab=orders&page=2"}]}
  - {send: GET /app, expect: {seen: [{origin: blue, target: /v2}]}}
  - {send: GET /app/a, expect: {seen: [{origin: blue, target: /v2/a}]}}
  - {send: GET /something/a/b%20c, expect: {seen: [{origin: blue, target: /a/b%20c, headers: {x-rest: a/b c}}]}}
  - {send: GET /something, expect: {seen: [{origin: blue, target: /}]}}
  - {send: GET /files/ann/a/b.txt, expect: {seen: [{origin: blue, target: /ann/files/a/b.txt}]}}
  - send: GET /old/7?x
    host: a.example
    expect: {status: 301, headers: {location: "http://a.example/new/7?from=old&x"}}
  - {send: GET /fixed, expect: {seen: [{origin: blue, target: /list?all=1}]}}
  # Scripts send quotes without encoding them.
  - send: 'GET /files/ann/x?filter={"a":1}'
    expect: {seen: [{origin: blue, target: "/ann/files/x?filter={%22a%22:1}"}]}
