about: A protected route also takes its paths in another case, and with or without the last slash.
origins: {site: {}, api: {}}
keys: {alice: alice}
config:
  version: 1
  upstreams:
    site: {targets: [{address: <origin.site>}]}
    api: {targets: [{address: <origin.api>}]}
  consumers: {alice: {}}
  policies:
    keys: {type: api-key}
    nobody: {type: ip, allow: [192.0.2.0/24]}
    small: {type: body-limit, max: 1KiB}
    hide: {type: transform, response: {headers: {set: {x-hidden: "1"}, remove: [server]}}}
    frames: {type: transform, response: {headers: {set: {x-frame-options: DENY}}}}
    no-trace: {type: authorize, deny: [{methods: [TRACE]}]}
    zip: {type: compress}
    once: {type: rate-limit, by: {expression: request.path}, limit: {requests: 1, per: 1h}}
    rules: {type: authorize, deny: [{when: "request.path.matches('^/(v1|v2)/admin')"}]}
    closed: {type: ip, allow: [192.0.2.0/24]}
    hourly: {type: rate-limit, by: address, limit: {requests: 9, per: 1h}}
    names: {type: authorize, deny: [{when: "request.params.name == 'root'"}]}
  requirements:
    press: {for: [/press], except: [/press/public], policies: [closed]}
    feeds: {for: [/feeds], except: [/feeds/own], policies: [hourly]}
  routes:
    site: {match: [{methods: [GET, HEAD]}], policies: [small], upstream: site}
    capitals: {match: [{path: {prefix: /api/Users}, methods: [GET]}], policies: [keys], upstream: api}
    sign-up: {match: [{path: {exact: /api/Users/New}}], upstream: site}
    closed: {match: [{path: {prefix: /WEB-INF}}], respond: {status: 404}}
    users: {match: [{path: {template: "/users/{id}"}}], policies: [keys], upstream: api}
    pictures: {match: [{path: {template: "/users/{id}/{file...}"}}], upstream: site}
    orders:
      match: [{path: {regex: "/[a-z]{2}/Orders/(?<id>[0-9]+)"}}]
      policies: [keys]
      request: {path: {full: "/o/{request.params.id}"}}
      upstream: api
    login: {match: [{path: {exact: /login}}], policies: [once], upstream: api}
    docs: {match: [{path: {prefix: /docs}}], policies: [zip], upstream: api}
    staff: {match: [{path: {prefix: /staff}}], policies: [keys], upstream: api}
    office: {match: [{path: {prefix: /Staff}}], policies: [nobody], upstream: api}
    v1: {match: [{path: {prefix: /v1}}], policies: [rules], request: {path: {prefix: /}}, upstream: api}
    moved: {match: [{path: {prefix: /v1/old}}], redirect: {host: elsewhere.example}}
    homes: {match: [{path: {regex: "/homes/(?<name>[a-z]+)"}}], policies: [names], upstream: api}
    admin: {match: [{path: {regex: /admin/.*}}], policies: [keys], upstream: site}
    products: {match: [{path: {regex: /products/.*}}], policies: [keys], upstream: api}
    countries: {match: [{path: {regex: "/[A-Z]{2}/.*"}}], respond: {status: 404}}
    costly: {match: [{path: {regex: "/Files/[a-z]{0,200}/[a-z]{0,200}"}}], policies: [keys], upstream: api}
    slugs: {match: [{path: {template: "/blog/{slug}/"}}, {path: {template: "/blog/{slug}"}}], upstream: site}
    drafts: {match: [{path: {exact: /blog/drafts}}, {path: {exact: /blog/edit/}}], policies: [keys], upstream: site}
    listings:
      match:
        - path: {regex: "/static/(.*/)?"}
        - path: {template: "/downloads/{folder}/"}
        - path: {regex: "/wiki/.*[A-Z].*"}
      respond: {status: 403}
    invoices: {match: [{path: {regex: "/invoices/[A-F0-9]+"}}], policies: [keys], upstream: site}
    codes: {match: [{path: {regex: "/codes/[A-Z]+"}}], policies: [keys], upstream: api}
    hidden: {match: [{path: {prefix: /h}}], policies: [hide], upstream: site}
    uploads: {match: [{path: {template: "/h/up/{rest...}"}}], policies: [small], upstream: site}
    v1-uploads: {match: [{path: {prefix: /v1/up}}], policies: [rules, small], upstream: api}
    press: {match: [{path: {prefix: /press/Public}}], policies: [small, once], upstream: api}
    shop: {match: [{path: {prefix: /shop}}], policies: [frames, no-trace], upstream: site}
    cart: {match: [{path: {exact: /shop/cart}}], policies: [keys, no-trace], upstream: site}
    teams: {hosts: [a.example], match: [{path: {template: "/Teams/{id}"}}], upstream: site}
    root-team: {match: [{path: {exact: /teams/root}}], respond: {status: 403}}
    wiki: {hosts: [a.example], match: [{path: {prefix: /notes}}], upstream: site}
    notes: {match: [{path: {prefix: /Notes}}], policies: [keys], upstream: site}
    notes-help: {match: [{path: {exact: /Notes/help}}], upstream: site}
    photos:
      match: [{path: {prefix: /photos}}]
      upstreams: [{upstream: api, when: "request.path.matches('[.](jpg|png)$')"}, {upstream: site}]
    feeds: {match: [{path: {prefix: /feeds}}], policies: [hourly], upstream: site}
    own-feed: {match: [{path: {prefix: /feeds/own}}], policies: [keys], upstream: site}
steps:
  - {send: GET /files/a/b, expect: {status: 401}}
  - {send: GET /blog/drafts/, expect: {status: 401}}
  - {send: GET /blog/edit, expect: {status: 401}}
  - {send: GET /invoices/ab12, expect: {status: 401}}
  - {send: GET /api/users/1, expect: {status: 401}}
  - {send: HEAD /API/USERS, expect: {status: 401}}
  - {send: GET /web-inf/x, expect: {status: 404, seen: []}}
  - {send: GET /users/1/, expect: {status: 401}}
  - {send: GET /de/orders/7/, expect: {status: 401}}
  - {send: GET /admin, expect: {status: 401}}
  - {send: GET /press/public/a, expect: {status: 403, seen: []}}
  - {send: GET /Teams/root/, host: a.example, expect: {status: 403}}
  # An honest client is served, and a target that the open route lacks gets the route's case.
  - send: GET /api/users/Bob%40x
    headers: {x-api-key: <key.alice>}
    expect: {seen: [{origin: api, target: /api/Users/Bob%40x}]}
  - send: GET /users/1/
    headers: {x-api-key: <key.alice>}
    expect: {seen: [{origin: api, target: /users/1/}]}
  - send: GET /de/orders/7/
    headers: {x-api-key: <key.alice>}
    expect: {seen: [{origin: api, target: /o/7}]}
  - send: GET /shop/cart/
    headers: {x-api-key: <key.alice>}
    expect: {seen: [{origin: site, target: /shop/cart/}]}
  # These spellings have no protection.
  - {send: GET /Docs/a, expect: {body: site}}
  - {send: GET /api/users/new, expect: {body: site}}
  - {send: GET /Notes/help, host: a.example, expect: {body: site}}
  - {send: GET /photos/DSC_1.JPG, expect: {body: site}}
  - {send: GET /products, expect: {body: site}}
  - {send: GET /js/app.js, expect: {body: site}}
  - {send: GET /static/app.js, expect: {body: site}}
  - {send: GET /downloads/a.zip, expect: {body: site}}
  - {send: GET /wiki/abc, expect: {body: site}}
  - {send: GET /codes/new, expect: {body: site}}
  - {send: GET /h/up, expect: {headers: {x-hidden: "1"}}}
  # Policies see the route's spelling.
  - {send: GET /login/, expect: {body: api}}
  - {send: GET /LOGIN, expect: {status: 429}}
  - {send: GET /V1/admin, expect: {status: 403}}
  - {send: GET /V1/items, expect: {seen: [{origin: api, target: /items}]}}
  - {send: GET /Homes/root/, expect: {status: 403}}
  - {send: GET /homes/Root, expect: {status: 400}}
  # Two routes claim these spellings.
  - {send: GET /STAFF, expect: {status: 400}}
  - {send: GET /V1/old, expect: {status: 400}}
  - {send: "GET /V1/old;x", expect: {status: 400}}
  - {send: GET /h/UP/a, expect: {status: 400}}
  - {send: GET /v1/UP, expect: {status: 400}}
  - {send: GET /feeds/OWN, expect: {status: 400}}
