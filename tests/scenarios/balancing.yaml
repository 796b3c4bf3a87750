about: Targets with a lower priority get requests only on failover, and sticky cookies select a target.
origins:
  first: {}
  second: {}
  dead: {is: dead}
config:
  version: 1
  upstreams:
    well: {targets: [{address: <origin.first>}, {address: <origin.second>, priority: 1}]}
    broken: {targets: [{address: <origin.dead>}, {address: <origin.second>, priority: 1}]}
    sticky:
      sticky: {cookie: to, ttl: 1h, same_site: lax}
      targets: [{address: <origin.first>}]
  routes:
    well: {match: [{path: {prefix: /well}}], upstream: well}
    broken: {match: [{path: {prefix: /broken}}], upstream: broken}
    sticky: {match: [{path: {prefix: /sticky}}], upstream: sticky}
steps:
  - send: GET /well
    times: 10
    expect: {status: 200, shares: {first: 10}}
  - send: GET /broken
    times: 10
    expect: {status: 200, body: second}
  - send: GET /well
    expect: {status: 200, headers: {set-cookie: null}}
  - send: GET /sticky
    headers: {cookie: to=elsewhere}
    expect: {status: 200, body: first, headers: {set-cookie: "*"}}
