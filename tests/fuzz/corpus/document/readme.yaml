version: 1
upstreams:
  orders:
    targets: [{address: "10.0.1.11:8080"}, {address: "10.0.1.12:8080", weight: 2}]
    health: {passive: {failures: 5, eject: 10s}}
    retry: {attempts: 2}
    timeout: {connect: 1s, response: 15s}
policies:
  keys: {type: api-key, in: {header: x-api-key}, allow: {groups: [gold]}}
groups:
  gold: {}
consumers:
  acme: {groups: [gold]}
routes:
  orders:
    hosts: [api.example]
    match: [{path: {prefix: /orders}, methods: [GET, POST]}]
    policies: [keys]
    request: {headers: {set: {x-from: gateway}}, path: {prefix: /v2/orders}}
    upstream: orders
  old:
    hosts: [api.example]
    match: [{path: {exact: /old}}]
    redirect: {status: 301, path: {full: /orders}}
