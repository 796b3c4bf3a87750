version: 1
upstreams: {blue: {targets: [{address: "10.0.0.1:80"}]}}
routes:
  everything: {upstream: blue}
  scheme: {match: [{path: {prefix: /scheme}}], redirect: {scheme: https}}
  host: {match: [{path: {prefix: /host}}], redirect: {host: new.example, status: 301}}
  port: {match: [{path: {prefix: /port}}], redirect: {scheme: https, port: 8443, status: 308}}
  full: {match: [{path: {prefix: /full}}], redirect: {path: {full: /there}, status: 303}}
  prefix: {match: [{path: {prefix: /old}}], redirect: {path: {prefix: /new}, status: 307}}
  respond:
    match: [{path: {exact: /respond}}]
    respond: {status: 418, headers: {x-a: b, content-type: text/plain}, body: short and stout}
  changed:
    match: [{path: {exact: /changed}}]
    respond: {status: 204, headers: {x-a: b}}
    response: {headers: {set: {x-a: c}, add: {x-b: d}}}
