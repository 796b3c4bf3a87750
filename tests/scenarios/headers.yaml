about: Hop-by-hop headers and untrusted forwarding headers are removed, and the gateway adds its own.
origins:
  blue:
    headers:
      connection: keep-alive, x-inside
      keep-alive: timeout=5
      x-inside: hop
      set-cookie: [a=1, b=2]
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  routes: {all: {upstream: blue}}
steps:
  - send: GET /
    host: shop.example
    expect:
      status: 200
      headers: {keep-alive: null, x-inside: null, set-cookie: [a=1, b=2]}
      seen:
        - origin: blue
          headers:
            host: shop.example
            x-forwarded-for: 127.0.0.1
            x-forwarded-proto: http
            x-forwarded-host: shop.example
            via: 1.1 phalanx
            x-request-id: "*"
            connection: null
            content-length: null
            transfer-encoding: null
  # Hop-by-hop headers, including the headers that Connection names.
  - send: GET /
    headers:
      connection: [keep-alive, "x-mine, X-Other"]
      keep-alive: timeout=5
      x-mine: a
      x-other: b
      x-third: c
      proxy-connection: keep-alive
      proxy-authorization: Basic x
      te: gzip
      upgrade: h2c
      trailer: x-t
    expect:
      seen:
        - origin: blue
          headers:
            connection: null
            keep-alive: null
            x-mine: null
            x-other: null
            x-third: c
            proxy-connection: null
            proxy-authorization: null
            te: null
            upgrade: null
  # Connection can't remove the headers that the gateway sets.
  - send: GET /
    host: shop.example
    headers: {connection: "host, x-forwarded-for, x-request-id, x-forwarded-host"}
    expect:
      seen:
        - origin: blue
          headers:
            host: shop.example
            x-forwarded-for: 127.0.0.1
            x-forwarded-host: shop.example
            x-request-id: "*"
  # Forwarding headers from an untrusted client.
  - send: GET /
    headers:
      x-forwarded-for: 10.1.2.3
      x-forwarded-proto: https
      x-forwarded-port: "443"
      x_forwarded_for: 10.1.2.3
      forwarded: for=10.1.2.3
      x-real-ip: 10.1.2.3
      x-request-id: mine
      x-original-url: /admin
      x-rewrite-url: /admin
      x-auth-user: root
      x.auth.user: root
      content_length: "5"
      via: 1.1 other
    expect:
      seen:
        - origin: blue
          headers:
            x-forwarded-for: 127.0.0.1
            x-forwarded-proto: http
            x-forwarded-port: null
            x_forwarded_for: null
            forwarded: null
            x-real-ip: null
            x-original-url: null
            x-rewrite-url: null
            x-auth-user: null
            x.auth.user: null
            content_length: null
            via: [1.1 other, 1.1 phalanx]
  # Without a sink for traces, the headers of W3C Trace Context pass unchanged.
  - send: GET /
    headers:
      traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01
      tracestate: [vendor=a, other=b]
      baggage: user=7
    expect:
      seen:
        - origin: blue
          headers:
            traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01
            tracestate: [vendor=a, other=b]
            baggage: user=7
  # Other headers are forwarded line by line.
  - send: POST /
    headers: {cookie: [a=1, b=2], accept: "*/*", x-many: [one, two, "three, four"], content-type: text/plain}
    body: hello
    expect:
      seen:
        - origin: blue
          body: hello
          headers:
            cookie: [a=1, b=2]
            accept: "*/*"
            x-many: [one, two, "three, four"]
            content-type: text/plain
            content-length: "5"
