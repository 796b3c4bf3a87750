about: Expressions know the client's address and the parts of the URL, and a cache shares neither address nor id.
origins:
  blue: {headers: {cache-control: "public, max-age=60", content-type: application/json}, body: "1"}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  policies:
    pages: {type: cache}
    local: {type: authorize, deny: [{when: "request.address == '127.0.0.1'"}]}
  routes:
    facts:
      match: [{path: {exact: /facts}}]
      request:
        headers:
          set:
            x-real-ip: "{request.address}"
            x-url: "{request.authority} {request.port} ?{request.query_string}"
            x-id: "{request.id}"
      upstream: blue
    denied: {match: [{path: {exact: /denied}}], policies: [local], upstream: blue}
    sent:
      match: [{path: {exact: /sent}}]
      policies: [pages]
      request: {headers: {set: {x-real-ip: "{request.address}"}}}
      upstream: blue
    shown:
      match: [{path: {exact: /shown}}]
      policies: [pages]
      response: {headers: {set: {x-id: "{request.id}"}}}
      upstream: blue
    composed:
      match: [{path: {exact: /composed}}]
      compose: {steps: {a: {upstream: blue}}, respond: {body: "[request.address]"}}
steps:
  - send: GET /facts?a=%20b
    host: API.example:8443
    headers: {x-real-ip: 10.0.0.1, x-forwarded-for: 10.0.0.1}
    expect: {seen: [{origin: blue, headers: {x-real-ip: 127.0.0.1, x-url: "api.example:8443 8443 ?a=%20b", x-id: "*"}}]}
  - send: GET /facts
    host: "[::1]"
    expect: {seen: [{origin: blue, headers: {x-url: "[::1] 80 ?"}}]}
  - {send: GET /denied, expect: {status: 403, seen: []}}
  - {send: GET /sent, times: 2, expect: {seen: [{origin: blue}]}}
  - {send: GET /shown, times: 2, expect: {headers: {cache-control: "max-age=60, private"}, seen: [{origin: blue}]}}
  - {send: GET /composed, expect: {status: 200, body: '["127.0.0.1"]'}}
