about: A final slash gives no request to a route that has lost it by its priority.
origins: {site: {}, api: {}}
config:
  version: 1
  upstreams:
    site: {targets: [{address: <origin.site>}]}
    api: {targets: [{address: <origin.api>}]}
  policies:
    keys: {type: api-key}
  routes:
    site: {hosts: [b.example], upstream: site}
    lower: {hosts: [b.example], match: [{path: {prefix: /a}}], upstream: site}
    upper: {match: [{path: {prefix: /A}}], policies: [keys], upstream: api}
steps:
  - {send: GET /A/x, host: b.example, expect: {body: site}}
  - {send: GET /A/x/, host: b.example, expect: {body: site}}
  - {send: GET /A/x/, host: c.example, expect: {status: 401}}
