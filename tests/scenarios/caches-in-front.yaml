about: Caches in front of the gateway share no response that depends on something they can't compare.
origins:
  plain: {headers: {cache-control: max-age=60}}
  shared: {headers: {cache-control: "public, max-age=60", x-accel-expires: "60"}}
  open: {headers: {cache-control: "public, max-age=60"}}
  varying: {headers: {cache-control: "public, max-age=60", vary: x-user}}
  auth: {headers: {x-user: ann}}
keys: {acme: acme}
config:
  version: 1
  consumers: {acme: {}}
  upstreams:
    plain: {targets: [{address: <origin.plain>}]}
    shared: {targets: [{address: <origin.shared>}]}
    open: {targets: [{address: <origin.open>}]}
    varying: {targets: [{address: <origin.varying>}]}
    auth: {targets: [{address: <origin.auth>}]}
  policies:
    tenant: {type: transform, request: {query: {set: {tenant: "{request.headers['x-tenant']}"}}}}
    license: {type: forward-auth, upstream: auth, send: [x-seat], take: [x-user]}
    by-user: {type: cache, by: {header: x-user}}
    keys: {type: api-key, in: {cookie: key}}
    by-plan: {type: cache, by: {header: x-plan}}
  routes:
    cookie:
      match: [{path: {exact: /cookie}}]
      upstreams: [{upstream: shared}, {upstream: plain, when: "request.cookies['beta'] == '1'"}]
    address:
      match: [{path: {exact: /address}}]
      upstreams: [{upstream: plain}, {upstream: open, when: "request.address == '127.0.0.1'"}]
    query:
      match: [{path: {exact: /query}}]
      upstreams: [{upstream: plain}, {upstream: open, when: "request.query.v == '2'"}]
    rewrite:
      match: [{path: {exact: /rewrite}}]
      request: {query: {set: {user: "{request.cookies['user']}"}}}
      upstream: open
    header:
      match: [{path: {exact: /header}}]
      request: {headers: {set: {x-user: "{request.cookies['user']}"}}}
      upstream: plain
    logged:
      match: [{path: {exact: /logged}}]
      request: {headers: {set: {x-real-ip: "{request.address}"}}}
      upstream: open
    tenant: {match: [{path: {exact: /tenant}}], policies: [tenant], upstream: open}
    license: {match: [{path: {exact: /license}}], policies: [license], upstream: plain}
    by-user: {match: [{path: {exact: /by-user}}], policies: [license, by-user], upstream: open}
    by-plan: {match: [{path: {exact: /by-plan}}], policies: [by-plan], upstream: open}
    taken: {match: [{path: {exact: /taken}}], policies: [license], upstream: varying}
    computed:
      match: [{path: {exact: /computed}}]
      request: {headers: {set: {x-user: "{request.cookies['user']}"}}}
      upstream: varying
    named:
      match: [{path: {exact: /named}}]
      policies: [keys]
      request: {headers: {set: {x-for: "{caller.consumer}"}}}
      upstream: open
steps:
  - {send: GET /cookie, headers: {cookie: beta=1}, expect: &private {headers: {cache-control: "max-age=60, private", x-accel-expires: null}}}
  - {send: GET /cookie, expect: *private}
  - {send: GET /address, expect: *private}
  - {send: GET /rewrite, headers: {cookie: user=ann}, expect: *private}
  - {send: GET /header, headers: {cookie: user=ann}, expect: *private}
  - {send: GET /tenant, headers: {x-tenant: a}, expect: *private}
  - {send: GET /by-user, headers: {x-seat: "1"}, expect: *private}
  - {send: GET /license, headers: {x-seat: "1"}, expect: {headers: {cache-control: max-age=60, vary: x-seat}}}

  - {send: GET /taken, headers: {x-seat: "1"}, expect: *private}
  - {send: GET /computed, headers: {cookie: user=ann}, expect: *private}
  - {send: GET /named, headers: {cookie: "key=<key.acme>"}, expect: {status: 200, headers: {vary: cookie}}}
  - {send: GET /by-plan, expect: {headers: {cache-control: "public, max-age=60", vary: x-plan}}}
  # Every cache compares the query, and the target says that the header does not matter.
  - {send: "GET /query?v=2", expect: &public {headers: {cache-control: "public, max-age=60"}}}
  - {send: GET /logged, expect: *public}
