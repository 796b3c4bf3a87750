about: No spelling of a method, path, parameter or header gets around a route, a rule or a limit.
origins: {blue: {}}
keys: {acme: acme}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  consumers: {acme: {}}
  policies:
    keys: {type: api-key, allow: all}
    query-key: {type: api-key, allow: all, in: {query: key}, hide: false}
    tenant: {type: authorize, allow: [{when: "request.query.tenant == 'a'"}]}
    denied:
      type: authorize
      deny:
        - {when: "request.path.startsWith('/deny/admin/') || request.path.endsWith(':drop')"}
        - {methods: [DELETE]}
        - {when: "request.path.matches('^/deny/internal(/|$)')"}
        - {when: "request.path.matches('^/deny/users/[0-9a-f]+/(delete|lockOut)$')"}
        - {when: "request.path.lowerAscii().matches('^/deny/bills/[0-9]+$')"}
        - {when: "request.path.contains('/deny/dirs') && !request.path.matches('/[0-9]+/$')"}
        - {methods: [GET], when: "request.path == '/deny/secret'"}
        - {when: "request.headers[?'x-role'].orValue('') == 'admin'"}
        - {when: "request.query.?user_id.orValue('') == '1'"}
    site: {type: authorize, deny: [{when: "request.headers.host == 'admin.example'"}]}
    by-host: {type: rate-limit, by: {header: host}, limit: {requests: 1, per: 1d}}
    methods: {type: authorize, allow: [{methods: [HEAD]}, {methods: [POST]}, {methods: [PUT]}]}
    variable: {type: authorize, deny: [{when: "request.params.id == 'root'"}]}
    project:
      type: authorize
      allow: [{when: "request.path.startsWith('/raw/group%2Fproject/') && !request.path.contains('/secret')"}]
    by-team: {type: rate-limit, by: {header: x-team}, limit: {requests: 100, per: 1h}}
    by-user: {type: rate-limit, by: {expression: request.query.user}, limit: {requests: 100, per: 1h}}
    by-path: {type: rate-limit, by: {expression: request.path}, limit: {requests: 1, per: 1d}}
    mark:
      type: transform
      request: {when: "request.query.?mode.orValue('') == 'test'", headers: {set: {x-test: "1"}}}
  routes:
    open: {upstream: blue}
    delete: {match: [{path: {prefix: /items}, methods: [DELETE]}], policies: [keys], upstream: blue}
    drop: {match: [{path: {prefix: /items}, query: {action: {exact: drop}}}], policies: [keys], upstream: blue}
    admin: {match: [{path: {prefix: /items}, headers: {x-role: {exact: admin}}}], policies: [keys], upstream: blue}
    report: {match: [{path: {exact: /report}, methods: [GET]}], policies: [keys], upstream: blue}
    wipe: {match: [{path: {exact: "/db:wipe"}, methods: [DELETE]}], policies: [keys], upstream: blue}
    closed: {match: [{path: {prefix: /closed}}], respond: {status: 404}}
    docs: {match: [{path: {exact: /docs}}], redirect: {path: {full: /docs/}}}
    query-key: {match: [{path: {exact: /key}}], policies: [query-key], upstream: blue}
    tenant: {match: [{path: {exact: /tenant}}], policies: [tenant], upstream: blue}
    denied: {match: [{path: {prefix: /deny}}], policies: [denied], upstream: blue}
    site:
      match: [{path: {exact: /site}}]
      policies: [site, by-host]
      request: {headers: {set: {x-site: "{request.headers.host}"}}}
      upstream: blue
    intranet: {match: [{path: {exact: /news}, headers: {host: {regex: "intra[0-9]"}}}], policies: [keys], upstream: blue}
    methods: {match: [{path: {exact: /methods}}], policies: [methods], upstream: blue}
    variable: {match: [{path: {template: "/users/{id}"}}], policies: [variable], upstream: blue}
    project: {match: [{path: {prefix: /raw}}], raw_path: true, policies: [project], upstream: blue}
    limited: {match: [{path: {exact: /limited}}], policies: [by-team, by-user], upstream: blue}
    pages: {match: [{path: {prefix: /pages}}], policies: [by-path], upstream: blue}
    marked: {match: [{path: {exact: /marked}}], policies: [mark], upstream: blue}
    composed:
      match: [{path: {exact: /composed}}]
      compose: {steps: {check: {upstream: blue, when: "request.query.mode == 'a'"}}, respond: {body: "1"}}
steps:
  # Routes: ordinary requests.
  - {send: "GET /items/a%3Ab?tag=1&tag=2&action=list&q=a;b", headers: {accept: [a, b]}, expect: {status: 200}}
  - {send: "GET /items?action=a&action=b", expect: {status: 200}}
  - {send: POST /items, headers: {x-http-method-override: PATCH}, expect: {status: 200}}
  - {send: "GET /items?action=drop&action=x", headers: {x-api-key: <key.acme>}, expect: {status: 200}}
  # Routes: another reading belongs to a route with a policy.
  - {send: Delete /items, expect: {status: 400, problem: invalid, seen: []}}
  - {send: POST /items, headers: {x-http-method-override: DELETE}, expect: {status: 400}}
  - {send: POST /items, headers: {x-http-method: delete}, expect: {status: 400}}
  - {send: "POST /items?_method=DELETE", expect: {status: 400}}
  - {send: "GET /items?action=x&action=drop", expect: {status: 400, problem: invalid, seen: []}}
  - {send: "GET /items?action[]=drop", expect: {status: 400}}
  - {send: "GET /items?Action=drop", expect: {status: 400}}
  - {send: "GET /items?x=1;action=drop", expect: {status: 400}}
  - {send: GET /items, headers: {x-role: [user, admin]}, expect: {status: 400}}
  - {send: POST /db%3Awipe, headers: {x-method-override: DELETE}, expect: {status: 400}}
  # Express ignores the case of a path, and a slash at its end.
  - {send: GET /Report, expect: {status: 401, seen: []}}
  - {send: GET /report/, expect: {status: 401}}
  - {send: GET /REPORT;x, expect: {status: 400}}
  - {send: GET /Closed/a, expect: {status: 404}}
  - {send: DELETE /DB%3Awipe, expect: {status: 400}}
  - {send: POST /Items, headers: {x-http-method-override: DELETE}, expect: {status: 400}}
  - {send: GET /Items/A/, expect: {status: 200, seen: [{origin: blue, target: /Items/A/}]}}
  - {send: GET /docs/, expect: {status: 200}}
  - {send: GET /deny/ADMIN/users, expect: {status: 403}}
  - {send: GET /deny/Internal/a, expect: {status: 403}}
  - {send: GET /deny/secret/, expect: {status: 403}}
  - {send: GET /deny/Other/, expect: {status: 200}}
  - {send: GET /deny/users/7/delete/, expect: {status: 403}}
  - {send: GET /deny/users/7/DELETE, expect: {status: 403}}
  - {send: GET /deny/users/7/lockout/, expect: {status: 403}}
  - {send: GET /deny/users/7/delete/;x, expect: {status: 403}}
  - {send: GET /deny/Bills/7/, expect: {status: 403}}
  - {send: GET /deny/users/7/Show/, expect: {status: 200}}
  - {send: GET /deny/dirs/7/, expect: {status: 200}}
  # HEAD gets the route that guards GET.
  - {send: HEAD /report, expect: {status: 401}}
  - {send: HEAD /report, headers: {x-api-key: <key.acme>}, expect: {status: 200, seen: [{origin: blue, method: HEAD}]}}
  # A target must not find another credential.
  - {send: "GET /key?key=<key.acme>", expect: {status: 200}}
  - {send: "GET /key?key=<key.acme>&key[]=other", expect: {status: 401}}
  # `allow` must hold in all readings.
  - {send: "GET /tenant?tag=1&tag=2&tenant=%61", expect: {status: 200}}
  - {send: "GET /tenant?tenant=a&tenant=b", expect: {status: 403}}
  - {send: "GET /tenant?tenant=a&tenant%5B0%5D=b", expect: {status: 403}}
  - {send: "GET /tenant?tenant=a&TENANT=b", expect: {status: 403}}
  - {send: "GET /tenant?tenant=a&x=1;tenant=b", expect: {status: 403}}
  - {send: HEAD /methods, expect: {status: 200}}
  - {send: "POST /methods?_method=PUT", expect: {status: 200}}
  - {send: "POST /methods?_method=DELETE", expect: {status: 403}}
  - {send: GET /raw/group%2Fproject/a%2Fb, expect: {status: 200}}
  - {send: GET /raw/group%2Fproject/a%2Fsecret, expect: {status: 403}}
  - {send: GET /raw/group%2Fproject/%73ecret, expect: {status: 403}}
  # `deny` matches in any reading.
  - {send: "GET /deny/a%3Ab;v=1?user_id=2&user_id=3", headers: {x-role: [a, b]}, expect: {status: 200}}
  - {send: GET /deny/admin;x/users, expect: {status: 403}}
  - {send: GET /deny/db%3Adrop, expect: {status: 403}}
  - {send: GET /deny/db%3adrop;x, expect: {status: 403}}
  - {send: POST /deny, headers: {x-http-method-override: DELETE}, expect: {status: 403}}
  - {send: HEAD /deny/secret, expect: {status: 403}}
  - {send: GET /deny, headers: {x-role: [admin, admin]}, expect: {status: 403}}
  - {send: "GET /deny?user.id=1", expect: {status: 403}}
  - {send: "GET /deny?user_id=%FF", expect: {status: 403}}
  - {send: GET /users/ann;v=1, expect: {status: 200}}
  - {send: GET /users/root;x, expect: {status: 403}}
  # Decisions see the host without its case, port and final dot. Other expressions get it unchanged.
  - {send: GET /site, host: ADMIN.example, expect: {status: 403}}
  - {send: GET /site, host: "admin.example.:1", expect: {status: 403}}
  - {send: GET /news, host: "Intra1:80", expect: {status: 401}}
  - {send: GET /site, host: "shop.example:81", expect: {status: 200, seen: [{origin: blue, headers: {x-site: "shop.example:81"}}]}}
  - {send: GET /site, host: "Shop.example:82", expect: {status: 429}}
  # A client can't choose its counter.
  - {send: "GET /limited?user=a", headers: {x-team: a}, expect: {status: 200}}
  - {send: "GET /limited?user=a", headers: {x-team: [a, "1"]}, expect: {status: 400}}
  - {send: "GET /limited?user=1&user=a", expect: {status: 400}}
  - {send: GET /pages/a:b, expect: {status: 200}}
  - {send: GET /pages/a%3Ab;1, expect: {status: 429}}
  # Other conditions must have one result.
  - {send: "GET /marked?mode=a&mode=b", expect: {status: 200, seen: [{origin: blue, headers: {x-test: null}}]}}
  - {send: "GET /marked?mode=a&mode=test", expect: {status: 400, seen: []}}
  - {send: "GET /composed?mode=b", expect: {status: 200, seen: []}}
  - {send: "GET /composed?mode=b&mode=a", expect: {status: 400, seen: []}}
