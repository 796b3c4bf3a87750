about: The path, the Host and headers are changed on the way to the upstream and back.
origins:
  blue: {headers: {x-inside: secret, x-kept: yes, x-set: old, x-added: first}}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  routes:
    prefix: {match: [{path: {prefix: /api}}], request: {path: {prefix: /v2/api}}, upstream: blue}
    cut: {match: [{path: {prefix: /cut}}], request: {path: {prefix: /}}, upstream: blue}
    full: {match: [{path: {prefix: /full}}], request: {path: {full: /one/place}}, upstream: blue}
    host: {match: [{path: {exact: /host}}], request: {host: "inside.example:81"}, upstream: blue}
    headers:
      match: [{path: {exact: /headers}}]
      request: {headers: {remove: [x-gone], set: {x-set: new, x-made: made}, add: {x-added: second}}}
      response: {headers: {remove: [x-inside], set: {x-set: new}, add: {x-added: second}}}
      upstream: blue
    plain: {match: [{path: {exact: /plain}}], upstream: blue}
steps:
  - send: GET /api/users?page=2
    expect: {status: 200, body: blue, seen: [{origin: blue, method: GET, target: /v2/api/users?page=2}]}
  - send: GET /api
    expect: {seen: [{origin: blue, target: /v2/api}]}
  - send: GET /api/
    expect: {seen: [{origin: blue, target: /v2/api/}]}
  - send: GET /cut/users
    expect: {seen: [{origin: blue, target: /users}]}
  - send: GET /cut
    expect: {seen: [{origin: blue, target: /}]}
  - send: POST /full/of/it?a=b
    body: hello
    expect: {seen: [{origin: blue, method: POST, target: /one/place?a=b, body: hello}]}
  - send: GET /host
    host: outside.example
    expect: {seen: [{origin: blue, headers: {host: "inside.example:81", x-forwarded-host: outside.example}}]}
  - send: GET /plain
    host: "outside.example:8080"
    expect:
      seen:
        - origin: blue
          headers: {host: "outside.example:8080", x-forwarded-host: "outside.example:8080"}
  - send: GET /headers
    headers: {x-gone: a, x-set: [old, older], x-added: first, x-other: kept}
    expect:
      seen:
        - origin: blue
          headers: {x-gone: null, x-set: new, x-made: made, x-added: [first, second], x-other: kept}
      headers: {x-inside: null, x-kept: "yes", x-set: new, x-added: [first, second]}
  - send: GET /plain
    expect: {headers: {x-inside: secret, x-set: old, x-added: first}}
  # A response without a body.
  - send: HEAD /plain
    expect: {status: 200, body: "", headers: {content-length: "4"}, seen: [{origin: blue, method: HEAD}]}
