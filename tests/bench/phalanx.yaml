version: 1
@if cache
policies: {pages: {type: cache}}
@endif
@if jwt
policies:
  limit: {type: rate-limit, by: address, headers: false, limit: {requests: 1000000000, per: 1m}}
  tokens:
    type: jwt
    issuer: "@{issuer}"
    audience: ["@{audience}"]
@if jwt-hs256
    keys: {secret: shared}
@else
    keys: {set: @{jwks}}
@endif
@endif
upstreams:
@for backend in backends
  b@{backend.n}: {targets: [{address: "127.0.0.1:@{backend.port}"}]}
@endfor
routes:
@if routes
@for route in routes
  r@{route.n}: {hosts: ["@{route.host}"], match: [{path: {prefix: "@{route.path}"}}], upstream: b@{route.backend}}
@endfor
@else
@if cache
  all: {policies: [pages], upstream: b0}
@else
@if jwt
  all: {policies: [tokens, limit], upstream: b0}
@else
  all: {upstream: b0}
@endif
@endif
@endif
