about: The gateway itself sends redirects and fixed responses.
origins: {blue: {}}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  policies: {nobody: {type: ip, deny: [0.0.0.0/0]}}
  routes:
    everything: {upstream: blue}
    scheme: {match: [{path: {prefix: /scheme}}], redirect: {scheme: https}}
    host: {match: [{path: {prefix: /host}}], redirect: {host: new.example, status: 301}}
    port: {match: [{path: {prefix: /port}}], redirect: {scheme: https, port: 8443, status: 308}}
    full: {match: [{path: {prefix: /full}}], redirect: {path: {full: /there}, status: 303}}
    prefix: {match: [{path: {prefix: /old}}], redirect: {path: {prefix: /new}, status: 307}}
    see-other: {match: [{path: {exact: /form}, methods: [POST]}], redirect: {status: 303}}
    www: {hosts: ["*.old.example"], redirect: {host: www.old.example}}
    secure: {hosts: [secure.example], https_redirect: true, policies: [nobody], upstream: blue}
    secure-path: {hosts: [secure.example], match: [{path: {prefix: /a}}], https_redirect: true, upstream: blue}
    other-scheme: {hosts: [other.example], redirect: {scheme: https, port: 8443}}
    other: {hosts: [other.example], upstream: blue}
    respond:
      match: [{path: {exact: /respond}}]
      respond: {status: 418, headers: {x-a: b, content-type: text/plain}, body: short and stout}
    changed:
      match: [{path: {exact: /changed}}]
      respond: {status: 204, headers: {x-a: b}}
      response: {headers: {set: {x-a: c}, add: {x-b: d}}}
steps:
  - send: GET /scheme/a?b=c
    host: "shop.example:8080"
    expect: {status: 302, headers: {location: "https://shop.example/scheme/a?b=c"}, seen: []}
  - send: GET /host/a
    host: shop.example
    expect: {status: 301, headers: {location: "http://new.example/host/a"}, seen: []}
  - send: GET /port
    host: shop.example
    expect: {status: 308, headers: {location: "https://shop.example:8443/port"}, seen: []}
  - send: GET /full/a?b=c
    host: shop.example
    expect: {status: 303, headers: {location: "http://shop.example/there?b=c"}, seen: []}
  - send: POST /old/a/b?c
    host: "shop.example:8080"
    expect: {status: 307, headers: {location: "http://shop.example:8080/new/a/b?c"}, seen: []}
  - send: GET /respond
    expect: {status: 418, headers: {x-a: b, content-type: text/plain}, body: short and stout, seen: []}
  - send: HEAD /respond
    expect: {status: 418, headers: {content-length: "15"}, body: "", seen: []}
  - send: DELETE /changed
    expect: {status: 204, headers: {x-a: c, x-b: d}, body: "", seen: []}
  # The client follows with GET, which another route takes.
  - send: POST /form
    host: shop.example
    expect: {status: 303, headers: {location: "http://shop.example/form"}, seen: []}
  - {send: GET /form, expect: {status: 200, body: blue}}
  - {send: GET /, host: m.old.example, expect: {status: 302, headers: {location: "http://www.old.example/"}}}
  - {send: GET /, host: www.old.example, expect: {status: 508, problem: redirect_loop}}
  # HTTP is redirected to HTTPS before any policy runs, with the method and the query.
  - send: POST /?a=b
    host: "secure.example:8080"
    expect: {status: 308, headers: {location: "https://secure.example/?a=b"}, seen: []}
  - {send: GET /a/b, host: secure.example, expect: {status: 308, headers: {location: "https://secure.example/a/b"}}}
  # Of two routes for the same host and path, the redirect takes HTTP and leaves HTTPS to the other.
  - {send: GET /, host: other.example, expect: {status: 302, headers: {location: "https://other.example:8443/"}}}
