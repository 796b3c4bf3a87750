version: 1
upstreams:
  # Never ejected, so that each request may meet either target first.
  refused:
    targets: [{address: "10.0.0.1:80"}, {address: "10.0.0.1:80"}]
    health: {passive: {failures: 0}}
  broken:
    targets: [{address: "10.0.0.1:80"}, {address: "10.0.0.1:80"}]
    health: {passive: {failures: 0}}
  alone: {targets: [{address: "10.0.0.1:80"}], retry: {attempts: 2}, health: {passive: {failures: 0}}}
  ejected:
    targets: [{address: "10.0.0.1:80"}, {address: "10.0.0.1:80"}]
    health: {passive: {failures: 2, eject: 60s}}
    retry: {attempts: 0}
  silent: {targets: [{address: "10.0.0.1:80"}], timeout: {response: 100ms}}
routes:
  refused: {match: [{path: {prefix: /refused}}], upstream: refused}
  broken: {match: [{path: {prefix: /broken}}], upstream: broken}
  alone: {match: [{path: {prefix: /alone}}], upstream: alone}
  ejected: {match: [{path: {prefix: /ejected}}], upstream: ejected}
  silent: {match: [{path: {prefix: /silent}}], upstream: silent}
