version: 1
upstreams:
  blue: {targets: [{address: "10.0.0.1:80"}]}
  green: {targets: [{address: "10.0.0.1:80"}]}
  red: {targets: [{address: "10.0.0.1:80"}]}
  pool:
    targets:
      - {address: "10.0.0.1:80", weight: 3}
      - {address: "10.0.0.1:80"}
      - {address: "10.0.0.1:80", weight: 0}
  even: {targets: [{address: "10.0.0.1:80"}, {address: "10.0.0.1:80"}, {address: "10.0.0.1:80"}]}
routes:
  upstreams:
    match: [{path: {prefix: /upstreams}}]
    upstreams: [{upstream: blue, weight: 7}, {upstream: green, weight: 3}, {upstream: red, weight: 0}]
  targets: {match: [{path: {prefix: /targets}}], upstream: pool}
  even: {match: [{path: {prefix: /even}}], upstream: even}
