version: 1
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
  all: {upstream: b0}
@endif
