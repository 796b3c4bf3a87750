about: A regex ranks like a prefix of its literal beginning, and wins a tie.
origins: {blue: {}}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  policies: {keys: {type: api-key}}
  routes:
    fallback: {upstream: blue}
    api: {match: [{path: {prefix: /api}}], upstream: blue}
    admin: {match: [{path: {regex: "^/admin/.*"}}], policies: [keys], upstream: blue}
    health: {match: [{path: {prefix: /admin/health}}], upstream: blue}
    versions: {match: [{path: {regex: "(?i)/api/v[0-9]+/admin"}}], policies: [keys], upstream: blue}
    staff: {match: [{path: {prefix: /staff}}], policies: [keys], upstream: blue}
    styles: {match: [{path: {regex: "[a-z/;]*[.]css"}}], respond: {status: 200, body: styles}}
steps:
  - {send: GET /admin/7, expect: {status: 401}}
  - {send: GET /admin/health, expect: {status: 200}}
  - {send: GET /api/v2/admin, expect: {status: 401}}
  - {send: GET /API/v2/Admin, expect: {status: 401}}
  - {send: GET /api/v2/items, expect: {status: 200}}
  - {send: GET /x.css, expect: {body: styles}}
  - {send: GET /staff/x.css, expect: {status: 401}}
  - {send: GET /admin/x.css, expect: {status: 401}}
  # No other spelling gets around a regex, or gets around a prefix by way of a regex.
  - {send: GET /Admin/7, expect: {status: 401}}
  - {send: "GET /admin;a/7", expect: {status: 400}}
  - {send: "GET /staff;a/x.css", expect: {status: 400}}
