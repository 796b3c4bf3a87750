about: Conditions choose among the upstreams of a route, after its policies.
origins:
  large: {headers: {cache-control: "max-age=600"}}
  small: {headers: {cache-control: "max-age=600"}}
  other: {}
config:
  version: 1
  upstreams:
    large: {targets: [{address: <origin.large>}]}
    small: {targets: [{address: <origin.small>}]}
    other: {targets: [{address: <origin.other>}]}
  policies:
    pages: {type: cache}
    upgrade: {type: transform, request: {edit: {set: {model: "'large'"}}}}
    mark: {type: transform, request: {headers: {set: {x-size: large}}}}
  routes:
    llm:
      match: [{path: {prefix: /v1}, methods: [POST]}]
      upstreams: [{upstream: large, when: "body.model == 'large'"}, {upstream: small, when: "body.model.startsWith('small')"}]
    shared:
      match: [{path: {prefix: /shared}}]
      upstreams:
        - {upstream: other}
        - {upstream: large, weight: 3, when: "request.query.to == 'both'"}
        - {upstream: small, when: "request.query.to == 'both'", request: {headers: {set: {x-entry: both}}}}
        - {upstream: small, when: "request.query.to == 'small'", request: {headers: {set: {x-entry: alone}}}}
        - {upstream: large, weight: 0, when: "request.query.to == 'idle'"}
    changed-body:
      match: [{path: {prefix: /changed-body}}]
      policies: [upgrade]
      upstreams: [{upstream: large, when: "body.model == 'large'"}, {upstream: small}]
    changed-header:
      match: [{path: {prefix: /changed-header}}]
      policies: [mark]
      upstreams: [{upstream: large, when: "request.headers['x-size'] == 'large'"}, {upstream: small}]
    costly:
      match: [{path: {prefix: /costly}}]
      upstreams: [{upstream: large, when: "body.all(a, body.all(b, body.all(c, a + b + c == 0)))"}, {upstream: small}]
    cached:
      match: [{path: {prefix: /cached}}]
      policies: [pages]
      upstreams: [{upstream: large, when: "request.headers['x-size'] == 'large'"}, {upstream: small}]
steps:
  - send: POST /v1/chat
    body: '{"model": "large"}'
    expect: {status: 200, seen: [{origin: large, body: '{"model": "large"}'}]}
  - {send: POST /v1/chat, body: '{"model": "small-2"}', expect: {status: 200, body: small}}
  # A condition that fails is false.
  - {send: POST /v1/chat, body: '{"model": "tiny"}', expect: {status: 404, problem: no_route, seen: []}}
  - {send: POST /v1/chat, body: '{}', expect: {status: 404, problem: no_route, seen: []}}
  - {send: POST /v1/chat, expect: {status: 404, problem: no_route, seen: []}}
  # The target could read another model than the condition.
  - {send: POST /v1/chat, body: '{"model": "large", "model": "small"}', expect: {status: 400, seen: []}}
  - {send: POST /v1/chat, body: '{"model": "small", "Model": "large"}', expect: {status: 400, seen: []}}
  - {send: POST /v1/chat, body: 'model=large', expect: {status: 400, seen: []}}
  - {send: "GET /shared?to=small&to=both", expect: {status: 400, seen: []}}
  - {send: "GET /shared?to=both", times: 20, expect: {status: 200, shares: {large: [12, 18], small: [2, 8], other: 0}}}
  - {send: "GET /shared?to=small", expect: {seen: [{origin: small, headers: {x-entry: alone}}]}}
  - {send: "GET /shared?to=idle", expect: {status: 200, body: other}}
  # A large body does not lead to the fallback.
  - {send: POST /costly, body: '[0]', expect: {status: 200, body: large}}
  - {send: POST /costly, body: '[0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0]', expect: {status: 400, seen: []}}
  # No condition of this route reads the body.
  - {send: POST /shared, body: 'no JSON', expect: {status: 200, body: other}}
  - send: POST /changed-body
    headers: {content-type: application/json}
    body: '{"model": "small"}'
    expect: {status: 200, body: large}
  - {send: GET /changed-header, expect: {status: 200, body: large}}
  # The cache must not mix up the responses of the upstreams.
  - {send: GET /cached, headers: {x-size: large}, expect: {status: 200, body: large}}
  - {send: GET /cached, expect: {status: 200, body: small}}
  - {send: GET /cached, headers: {x-size: large}, expect: {status: 200, body: large}}
