version: 1
upstreams:
  dead: {targets: [{address: "10.0.0.1:80"}], retry: {attempts: 0}, health: {passive: {failures: 0}}}
  broken: {targets: [{address: "10.0.0.1:80"}], retry: {attempts: 0}, health: {passive: {failures: 0}}}
  teapot: {targets: [{address: "10.0.0.1:80"}]}
routes:
  dead: {match: [{path: {prefix: /dead}}], upstream: dead}
  broken: {match: [{path: {prefix: /broken}}], upstream: broken}
  teapot: {match: [{path: {prefix: /teapot}}], upstream: teapot}
