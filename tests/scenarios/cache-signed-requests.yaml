about: Signed requests bypass the cache, so the target gets everything that the client has signed.
origins:
  store: {headers: {cache-control: "public, max-age=60", etag: '"v1"'}, body: object}
config:
  version: 1
  upstreams: {store: {targets: [{address: <origin.store>}]}}
  policies:
    objects: {type: cache, query: {ignore: [version]}}
  routes:
    store: {policies: [objects], upstream: store}
steps:
  - {send: GET /object, expect: {body: object, seen: [{origin: store}]}}
  - send: GET /object?version=1
    headers:
      authorization: "AWS4-HMAC-SHA256 Credential=a, SignedHeaders=accept-encoding;host;range, Signature=b"
      accept-encoding: identity
      range: "bytes=1-2"
    expect:
      headers: {cache-status: "phalanx; fwd=bypass; detail=signed"}
      seen:
        - origin: store
          target: "/object?version=1"
          headers: {accept-encoding: identity, range: "bytes=1-2", if-none-match: null}
  - send: GET /object
    headers: {authorization: "SharedKey account:c2ln", if-none-match: '"v0"'}
    expect: {seen: [{origin: store, headers: {if-none-match: '"v0"'}}]}
  - send: GET /object
    headers: {authorization: 'OAuth oauth_nonce="a", oauth_signature="b"'}
    expect: {seen: [{origin: store}]}
  - send: GET /object
    headers: {signature-input: 'a=("accept-encoding")', accept-encoding: "deflate, gzip"}
    expect: {seen: [{origin: store, headers: {accept-encoding: "deflate, gzip"}}]}
  - send: GET /object
    headers: {signature: 'keyId="a",headers="host",signature="b"'}
    expect: {seen: [{origin: store}]}
  # The stored response is still used for other requests.
  - {send: GET /object, headers: {authorization: Bearer a}, expect: {body: object, seen: []}}

  # A presigned URL is cached, unless the cache could change a signed part.
  - {send: "GET /object?X-Amz-SignedHeaders=host", expect: {seen: [{origin: store}]}}
  - {send: "GET /object?X-Amz-SignedHeaders=host", expect: {body: object, seen: []}}
  - send: "GET /object?X-Amz-SignedHeaders=host&version=1"
    expect: {seen: [{origin: store, target: "/object?X-Amz-SignedHeaders=host&version=1"}]}
  - send: "GET /object?X-Amz-SignedHeaders=host%3Brange"
    expect: {headers: {cache-status: "phalanx; fwd=bypass; detail=signed"}}
