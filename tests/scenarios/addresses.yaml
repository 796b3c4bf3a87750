about: Requests are allowed or denied by the client's address, which headers can't forge.
origins: {blue: {}}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  policies:
    here: {type: ip, allow: [127.0.0.0/8]}
    elsewhere: {type: ip, allow: [10.0.0.0/8]}
    not-here: {type: ip, allow: [127.0.0.0/8], deny: [127.0.0.1]}
    not-elsewhere: {type: ip, deny: [10.0.0.0/8]}
    keys: {type: api-key}
  routes:
    here: {match: [{path: {exact: /here}}], policies: [here], upstream: blue}
    elsewhere: {match: [{path: {exact: /elsewhere}}], policies: [elsewhere], upstream: blue}
    not-here: {match: [{path: {exact: /not-here}}], policies: [not-here], upstream: blue}
    not-elsewhere: {match: [{path: {exact: /not-elsewhere}}], policies: [not-elsewhere], upstream: blue}
    both: {match: [{path: {exact: /both}}], policies: [keys, elsewhere], upstream: blue}
steps:
  - {send: GET /here, expect: {status: 200}}
  - {send: GET /elsewhere, expect: {status: 403, problem: denied, seen: []}}
  - {send: GET /not-here, expect: {status: 403, problem: denied, seen: []}}
  - {send: GET /not-elsewhere, expect: {status: 200}}
  - send: GET /elsewhere
    headers: {x-forwarded-for: 10.0.0.1, x-real-ip: 10.0.0.1, forwarded: for=10.0.0.1}
    expect: {status: 403, problem: denied, seen: []}
  # This peer is no trusted proxy. Its report can refuse a request, but can't admit one.
  - send: GET /here
    headers: {x-forwarded-for: 203.0.113.9}
    expect: {status: 403, problem: denied, seen: []}
  - send: GET /here
    headers: {x-forwarded-for: 10.0.0.1, x-real-ip: 203.0.113.9}
    expect: {status: 403, problem: denied, seen: []}
  - {send: GET /here, headers: {x-forwarded-for: 10.0.0.1}, expect: {status: 200}}
  - send: GET /not-elsewhere
    headers: {x-forwarded-for: 10.0.0.1}
    expect: {status: 403, problem: denied, seen: []}
  - {send: GET /not-elsewhere, headers: {x-forwarded-for: 203.0.113.9}, expect: {status: 200}}
  # Policies run in the order of the catalog: the address is checked before the key, whatever their
  # order in the route.
  - {send: GET /both, expect: {status: 403, problem: denied, seen: []}}
