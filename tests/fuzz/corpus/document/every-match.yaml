version: 1
upstreams:
  orders: {targets: [{address: "10.0.1.11:8080"}, {address: "[fd00::1]:8080", weight: 2}]}
  others: {targets: [{address: "others.internal:80", weight: 0}], retry: {attempts: 0}}
policies:
  office: {type: ip, allow: ["10.0.0.0/8", "fd00::/8"], deny: ["10.6.6.0/24"]}
  keys: {type: api-key, in: bearer, allow: {groups: [gold], consumers: [acme]}, hide: false}
groups:
  gold: {}
consumers:
  acme: {groups: [gold]}
routes:
  exact: {hosts: [a.example], match: [{path: {exact: /orders}}], upstream: orders}
  prefix: {hosts: [a.example], match: [{path: {prefix: /orders}, methods: [GET, POST]}], policies: [keys, office], upstream: orders}
  template: {hosts: ["*.example"], match: [{path: {template: "/users/{id}/{rest...}"}}], upstream: others}
  regex: {match: [{path: {regex: "/v[0-9]+/.*"}}], respond: {status: 204}}
  header: {match: [{headers: {x-beta: {exact: "1"}, x-gone: {present: false}}}], redirect: {status: 308, path: {full: /beta}}}
  query: {match: [{query: {page: {regex: "[0-9]+"}}}], respond: {status: 200, headers: {x-a: b}, body: hello}}
  weighted:
    hosts: [w.example]
    match: [{path: {prefix: /}}]
    upstreams: [{upstream: orders, weight: 3}, {upstream: others}]
    request: {headers: {remove: [x-a], set: {x-b: "1"}, add: {x-c: "2"}}, path: {prefix: /v2}, host: inner.example}
    response: {headers: {remove: [server]}}
