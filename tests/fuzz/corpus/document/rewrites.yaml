version: 1
upstreams: {blue: {targets: [{address: "10.0.0.1:80"}]}}
routes:
  prefix: {match: [{path: {prefix: /api}}], request: {path: {prefix: /v2/api}}, upstream: blue}
  cut: {match: [{path: {prefix: /cut}}], request: {path: {prefix: /}}, upstream: blue}
  full: {match: [{path: {prefix: /full}}], request: {path: {full: /one/place}}, upstream: blue}
  host: {match: [{path: {exact: /host}}], request: {host: "inside.example:81"}, upstream: blue}
  headers:
    match: [{path: {exact: /headers}}]
    request: {headers: {remove: [x-gone], set: {x-set: new, x-made: made}, add: {x-added: second}}}
    response: {headers: {remove: [x-inside], set: {x-set: new}, add: {x-added: second}}}
    upstream: blue
  plain: {match: [{path: {exact: /plain}}], upstream: blue}
