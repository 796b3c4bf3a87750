about: Upstreams and targets get requests in proportion to their weights, and none with weight 0.
origins: {blue: {}, green: {}, red: {}}
config:
  version: 1
  upstreams:
    blue: {targets: [{address: <origin.blue>}]}
    green: {targets: [{address: <origin.green>}]}
    red: {targets: [{address: <origin.red>}]}
    pool:
      targets:
        - {address: <origin.blue>, weight: 3}
        - {address: <origin.green>}
        - {address: <origin.red>, weight: 0}
    even: {targets: [{address: <origin.blue>}, {address: <origin.green>}, {address: <origin.red>}]}
  routes:
    upstreams:
      match: [{path: {prefix: /upstreams}}]
      upstreams: [{upstream: blue, weight: 7}, {upstream: green, weight: 3}, {upstream: red, weight: 0}]
    half:
      match: [{path: {prefix: /half}}]
      upstreams: [{respond: {status: 200}}, {upstream: green}]
    closed:
      match: [{path: {prefix: /closed}}]
      upstreams:
        - {upstream: blue, weight: 0}
        - {respond: {status: 500, body: closed}, response: {headers: {set: {x-share: fixed}}}}
    targets: {match: [{path: {prefix: /targets}}], upstream: pool}
    even: {match: [{path: {prefix: /even}}], upstream: even}
steps:
  - {send: GET /upstreams, times: 20, expect: {status: 200, shares: {blue: [13, 15], green: [5, 7], red: 0}}}
  - {send: GET /targets, times: 20, expect: {status: 200, shares: {blue: 15, green: 5, red: 0}}}
  - {send: GET /even, times: 9, expect: {status: 200, shares: {blue: 3, green: 3, red: 3}}}
  - {send: GET /half, times: 20, expect: {status: 200, shares: {green: [8, 12]}}}
  - {send: GET /closed, expect: {status: 500, body: closed, headers: {x-share: fixed}, seen: []}}
