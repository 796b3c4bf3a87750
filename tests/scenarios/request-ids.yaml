about: The request id is sent in the configured headers, and ids from untrusted clients are not adopted.
origins: {blue: {headers: {x-request-id: of-the-target}}}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  policies:
    ids: {type: request-id}
    correlation: {type: request-id, header: x-correlation-id, accept: true}
  routes:
    plain: {match: [{path: {prefix: /plain}}], upstream: blue}
    ids: {match: [{path: {prefix: /ids}}], policies: [ids], upstream: blue}
    both: {match: [{path: {prefix: /both}}], policies: [ids, correlation], respond: {status: 200}}
    correlation: {match: [{path: {prefix: /correlation}}], policies: [correlation], upstream: blue}
steps:
  - {send: GET /plain, expect: {headers: {x-request-id: of-the-target}, seen: [{origin: blue, headers: {x-request-id: "*"}}]}}
  - {send: GET /ids, headers: {x-request-id: mine}, expect: {status: 200, headers: {x-request-id: "*"}, seen: [{origin: blue, headers: {x-request-id: "*"}}]}}
  - {send: GET /both, expect: {status: 200, headers: {x-request-id: "*", x-correlation-id: "*"}}}
  - send: GET /correlation
    headers: {x-correlation-id: mine-7}
    expect:
      headers: {x-correlation-id: mine-7, x-request-id: of-the-target}
      seen: [{origin: blue, headers: {x-correlation-id: mine-7, x-request-id: "*"}}]
  - send: GET /correlation
    headers: {x-correlation-id: "<b>not one</b> "}
    expect: {headers: {x-correlation-id: "*"}, seen: [{origin: blue, headers: {x-correlation-id: "*"}}]}
