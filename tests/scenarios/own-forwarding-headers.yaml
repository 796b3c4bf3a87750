about: The value of a route, a split, a policy or a step for a forwarding header wins.
origins: {blue: {}}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  policies:
    change:
      type: transform
      request: {headers: {set: {x-forwarded-for: 192.0.2.1}, remove: [x-forwarded-host]}}
  routes:
    set:
      match: [{path: {exact: /set}}]
      request:
        headers:
          set:
            x-forwarded-proto: https
            x-forwarded-host: "{request.authority}/office"
            x-forwarded-for: 192.0.2.1
            x-request-id: mine
            via: 1.1 edge
      upstream: blue
    add:
      match: [{path: {exact: /add}}]
      request: {headers: {add: {x-forwarded-proto: https, x-forwarded-for: 192.0.2.1}}}
      upstream: blue
    split:
      match: [{path: {exact: /split}}]
      upstreams:
        - {upstream: blue, weight: 1, request: {headers: {remove: [via, x-forwarded-for, x-request-id]}}}
    policy: {match: [{path: {exact: /policy}}], policies: [change], upstream: blue}
    step:
      match: [{path: {exact: /step}}]
      policies: [change]
      compose: {steps: {a: {upstream: blue, headers: {x-forwarded-proto: https}}}}
steps:
  - send: GET /set
    host: api.example:8443
    expect:
      seen:
        - origin: blue
          headers:
            x-forwarded-proto: https
            x-forwarded-host: api.example:8443/office
            x-forwarded-for: 192.0.2.1
            x-request-id: mine
            via: 1.1 edge
  - send: GET /add
    headers: {x-forwarded-for: 10.0.0.1}
    expect: {seen: [{origin: blue, headers: {x-forwarded-proto: https, x-forwarded-for: "192.0.2.1, 127.0.0.1"}}]}
  - send: GET /split
    expect: {seen: [{origin: blue, headers: {via: null, x-forwarded-for: null, x-request-id: null, x-forwarded-proto: http}}]}
  - send: GET /policy
    expect: {seen: [{origin: blue, headers: {x-forwarded-for: 192.0.2.1, x-forwarded-host: null, via: 1.1 phalanx}}]}
  - send: GET /step
    expect: {seen: [{origin: blue, headers: {x-forwarded-for: 192.0.2.1, x-forwarded-host: null, x-forwarded-proto: https}}]}
