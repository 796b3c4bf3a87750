about: Only the matching requests get the injected error.
origins: {blue: {}}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  policies:
    chaos:
      type: fault
      match: {methods: [GET], headers: {x-chaos: {exact: "on"}}, query: {n: {present: true}}}
      delay: {duration: 1ms}
      abort: {status: 503}
    never: {type: fault, abort: {percent: 0, status: 500}, delay: {percent: 0, duration: 5m}}
    grpc: {type: fault, abort: {grpc: unavailable}}
  routes:
    chaos: {match: [{path: {prefix: /chaos}}], policies: [chaos], upstream: blue}
    never: {match: [{path: {prefix: /never}}], policies: [never], upstream: blue}
    grpc: {match: [{path: {prefix: /grpc}}], policies: [grpc], upstream: blue}
steps:
  - {send: "GET /chaos?n=1", headers: {x-chaos: "on"}, times: 20, expect: {status: 503, problem: fault, seen: []}}
  - {send: "GET /chaos?n=1", headers: {x-chaos: "off"}, expect: {status: 200, seen: [{origin: blue}]}}
  - {send: "GET /chaos", headers: {x-chaos: "on"}, expect: {status: 200, seen: [{origin: blue}]}}
  - {send: "POST /chaos?n=1", headers: {x-chaos: "on"}, expect: {status: 200, seen: [{origin: blue}]}}
  - {send: GET /never, times: 20, expect: {status: 200}}
  - {send: POST /grpc, expect: {status: 200, body: "", headers: {grpc-status: "14", content-type: application/grpc}, seen: []}}
