about: A path is normalized once, and the same bytes are matched, authorized and forwarded.
origins: {blue: {}}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  policies: {nobody: {type: ip, deny: ["0.0.0.0/0"]}}
  routes:
    admin: {match: [{path: {prefix: /admin}}], policies: [nobody], upstream: blue}
    public: {match: [{path: {prefix: /public}}], upstream: blue}
    root: {match: [{path: {exact: /}}], upstream: blue}
steps:
  - {send: GET /public/a.b-c_d~e, expect: {seen: [{origin: blue, target: /public/a.b-c_d~e}]}}
  # Dot segments.
  - {send: GET /public/./a, expect: {seen: [{origin: blue, target: /public/a}]}}
  - {send: GET /public/x/../a, expect: {seen: [{origin: blue, target: /public/a}]}}
  - {send: GET /public/../admin, expect: {status: 403, problem: denied, seen: []}}
  - {send: GET /public/%2e%2E/admin, expect: {status: 403, problem: denied, seen: []}}
  - send: GET /public/..%2fadmin
    expect: {status: 400, problem: invalid, headers: {connection: close}, seen: []}
  - {send: GET /public/../../../public/a, expect: {seen: [{origin: blue, target: /public/a}]}}
  - {send: GET /.., expect: {seen: [{origin: blue, target: /}]}}
  - {send: GET /public/.well-known/..., expect: {seen: [{origin: blue, target: /public/.well-known/...}]}}
  # Slashes.
  - {send: GET //public///a//, expect: {seen: [{origin: blue, target: /public/a/}]}}
  - {send: GET //admin, expect: {status: 403, seen: []}}
  - {send: GET /public/a/, expect: {seen: [{origin: blue, target: /public/a/}]}}
  - {send: GET /public/a%2Fb, expect: {status: 400, problem: invalid, seen: []}}
  - {send: GET /public/a%5cb, expect: {status: 400, problem: invalid, seen: []}}
  - {send: 'GET /public\..\admin', expect: {status: 400, seen: []}}
  # Escapes: unreserved characters are decoded once, and other escapes are converted to upper case.
  - {send: GET /%61dmin, expect: {status: 403, seen: []}}
  - {send: GET /public/%7Ea%20b%c3%a9, expect: {seen: [{origin: blue, target: /public/~a%20b%C3%A9}]}}
  - {send: GET /public/%252e%252e/admin, expect: {status: 400, problem: invalid, seen: []}}
  - {send: GET /public/%00, expect: {status: 400, problem: invalid, seen: []}}
  - {send: GET /public/%0d%0a, expect: {status: 400, problem: invalid, seen: []}}
  - {send: GET /public/%zz, expect: {status: 400, problem: invalid, seen: []}}
  - {send: GET /public/100%, expect: {status: 400, problem: invalid, seen: []}}
  - {send: GET /public/a#b, expect: {status: 400, seen: []}}
  # The query is forwarded unchanged.
  - send: GET /public/a?b=../%2F//%252e&c
    expect: {seen: [{origin: blue, target: /public/a?b=../%2F//%252e&c}]}
  - {send: GET /public/a?, expect: {seen: [{origin: blue}]}}
