about: One response is composed from the responses of several services.
origins:
  users:
    headers: {content-type: application/json, cache-control: max-age=60}
    body: '{"id": 7, "name": "Ann", "tier": "gold", "balance": 19.90, "secret": true}'
  orders:
    headers: {content-type: application/json; charset=utf-8, cache-control: "private, max-age=9"}
    body: '[{"id": 1, "product_id": "a"}, {"id": 2, "product_id": "b"}, {"id": 3, "product_id": "a"}]'
  catalog: {headers: {content-type: application/json}, body: '{"name": "pen"}'}
  text: {headers: {content-type: text/plain}, body: 'say "hi"'}
  image: {headers: {content-type: image/png}, body: png}
  liar: {headers: {content-type: application/json}, body: <html>}
  missing: {status: 404, body: '{}'}
  marked: {headers: {content-type: application/json}, body: "\uFEFF[1]"}
  session: {headers: {content-type: text/plain, set-cookie: [a=1; Path=/, "b=2; Expires=Tue, 01 Jan 2036 00:00:00 GMT"]}}
  locked: {status: 401, headers: {www-authenticate: [Basic, 'Bearer realm="x"'], proxy-authenticate: Basic}, body: who?}
  proxy: {status: 407, headers: {proxy-authenticate: Basic}}
  full: {status: 429, headers: {retry-after: "7"}}
  wrong: {status: 500}
  moved: {status: 302, headers: {location: "/"}}
  silent: {is: silent}
  dead: {is: dead}
config:
  version: 1
  upstreams:
    users: {targets: [{address: <origin.users>}]}
    orders: {targets: [{address: <origin.orders>}]}
    catalog: {targets: [{address: <origin.catalog>}]}
    text: {targets: [{address: <origin.text>}]}
    image: {targets: [{address: <origin.image>}]}
    liar: {targets: [{address: <origin.liar>}]}
    missing: {targets: [{address: <origin.missing>}]}
    marked: {targets: [{address: <origin.marked>}]}
    session: {targets: [{address: <origin.session>}]}
    locked: {targets: [{address: <origin.locked>}]}
    proxy: {targets: [{address: <origin.proxy>}]}
    full: {targets: [{address: <origin.full>}]}
    wrong: {targets: [{address: <origin.wrong>}], health: {passive: {failures: 0}}}
    moved: {targets: [{address: <origin.moved>}]}
    silent: {targets: [{address: <origin.silent>}], health: {passive: {failures: 0}}}
    dead: {targets: [{address: <origin.dead>}], health: {passive: {failures: 0}}}
  routes:
    both:
      match: [{path: {template: "/both/{id}"}}]
      compose:
        steps:
          user: {upstream: users, path: "/users/{id}", pick: [name, id, balance]}
          orders: {upstream: orders, path: /orders, query: {user: "{id}", fixed: a b}, pick: [id]}
    kinds:
      match: [{path: {exact: /kinds}}]
      compose: {steps: {a: {upstream: text}, b: {upstream: catalog, method: HEAD}}}
    optional:
      match: [{path: {exact: /optional}}]
      compose:
        steps:
          broken: {upstream: wrong, optional: true}
          html: {upstream: liar, optional: true}
          late: {upstream: silent, optional: true, timeout: 100ms, default: []}
          none: {upstream: missing, optional: true, default: {a: 1.0}}
          off: {upstream: dead, optional: true}
          picture: {upstream: image, optional: true}
          product: {upstream: catalog}
    absent:
      match: [{path: {exact: /absent}}]
      compose: {steps: {none: {upstream: missing, optional: true}, user: {upstream: users, pick: [id]}}}
    needs-missing:
      match: [{path: {exact: /needs/missing}}]
      compose: {steps: {one: {upstream: missing}}}
    needs-full:
      match: [{path: {exact: /needs/full}}]
      compose: {steps: {one: {upstream: full}}}
    needs-wrong:
      match: [{path: {exact: /needs/wrong}}]
      compose: {steps: {one: {upstream: wrong}}}
    needs-moved:
      match: [{path: {exact: /needs/moved}}]
      compose: {steps: {one: {upstream: moved}}}
    needs-silent:
      match: [{path: {exact: /needs/silent}}]
      timeout: {request: 100ms}
      compose: {steps: {one: {upstream: silent}}}
    needs-liar:
      match: [{path: {exact: /needs/liar}}]
      compose: {steps: {one: {upstream: liar}}}
    needs-locked:
      match: [{path: {exact: /needs/locked}}]
      compose: {steps: {one: {upstream: locked}}}
    passes-locked:
      match: [{path: {exact: /passes/locked}}]
      compose: {steps: {one: {upstream: locked, pass_errors: true}}}
    passes-proxy:
      match: [{path: {exact: /passes/proxy}}]
      compose: {steps: {one: {upstream: proxy, pass_errors: true}}}
    marked:
      match: [{path: {exact: /marked}}]
      compose: {steps: {one: {upstream: marked}}}
    login:
      match: [{path: {exact: /login}}]
      compose:
        steps: {one: {upstream: session}, two: {upstream: session}}
        respond:
          headers: {set-cookie: "{steps.one.headers['set-cookie'] + steps.two.headers['set-cookie']}"}
          body: steps.one.status
    lengths:
      match: [{path: {exact: /lengths}}]
      compose:
        steps:
          del: {upstream: catalog, method: DELETE, safe: true}
          get: {upstream: catalog, after: [del]}
          post: {upstream: catalog, method: POST, safe: true, after: [get]}
    passes:
      match: [{path: {exact: /passes}}]
      compose: {steps: {one: {upstream: missing, pass_errors: true}}}
    chain:
      match: [{path: {exact: /chain}}]
      compose:
        steps:
          user: {upstream: users, path: /me, send: [x-lang, authorization]}
          # The value of the step before decides about the request.
          offers: {when: "user.tier == 'gold'", upstream: catalog, path: "/offers/{user.id}"}
          other: {when: "user.tier == 'silver'", upstream: orders, default: none}
          # The member is missing, so nothing is sent.
          broken: {upstream: orders, path: "/{user.nothing}", optional: true}
        respond:
          status: 201
          headers: {location: "/users/{user.id}", x-none: "{null}", x-list: "{['a', 'b']}"}
          body: "{'user': user.name, 'offers': offers, 'other': other, 'balance': user.balance, 'status': steps.user.status}"
    each:
      match: [{path: {exact: /each}}]
      compose:
        steps:
          orders: {upstream: orders}
          detailed:
            each: {in: orders, as: order, add: product}
            upstream: catalog
            path: "/products/{order.product_id}"
        respond: {body: detailed}
    ids:
      match: [{path: {exact: /ids}}]
      compose:
        steps:
          orders: {upstream: orders}
          products: {upstream: catalog, query: {id: "{orders.map(o, o.product_id)}", none: "{null}"}}
        respond: {body: products}
    many:
      match: [{path: {exact: /many}}]
      compose:
        steps:
          orders: {upstream: orders}
          each: {each: {in: orders, max_calls: 2}, upstream: catalog, optional: true}
        respond: {body: each}
    checkout:
      match: [{path: {exact: /checkout}, methods: [POST]}]
      compose:
        steps:
          stock: {upstream: catalog, method: POST, path: /reservations, body: "{'items': body.items}"}
          order: {upstream: users, method: POST, path: /orders, body: "body.merge({'reservation': stock.name})"}
        respond: {status: 201, body: order.id}
    unchanged:
      match: [{path: {exact: /unchanged}, methods: [POST]}]
      compose: {steps: {one: {upstream: catalog, method: POST, body: body}}}
    search:
      match: [{path: {exact: /search}}]
      compose:
        steps: {found: {upstream: catalog, path: "/by/{request.query.id}"}}
    batch:
      match: [{path: {exact: /batch}, methods: [POST]}]
      compose:
        steps: {found: {each: {in: body.ids, max_calls: 2}, upstream: catalog, path: "/by/{item.id}"}}
    mixed:
      match: [{path: {exact: /mixed}}]
      compose:
        steps:
          user: {upstream: users}
          found: {upstream: catalog, path: "/{user.id}/{request.query.id}"}
        respond: {body: "{'id': user.id, 'lang': request.headers.lang}"}
    needs-member:
      match: [{path: {exact: /needs/member}}]
      compose: {steps: {user: {upstream: users}}, respond: {body: "{'path': request.path, 'none': user.none}"}}
steps:
  - send: GET /both/a%20b
    expect:
      status: 200
      headers: {content-type: application/json, cache-control: "private, max-age=9", incomplete-parts: null}
      body: '{"orders":[{"id":1},{"id":2},{"id":3}],"user":{"id":7,"name":"Ann","balance":19.90}}'
      shares: {users: 1, orders: 1}
  - {send: HEAD /both/7, expect: {status: 200, body: "", shares: {users: 1, orders: 1}}}
  - {send: GET /kinds, expect: {status: 200, body: '{"a":"say \"hi\"","b":null}'}}
  # A header names the missing parts, and the response is not stored.
  - send: GET /optional
    expect:
      status: 200
      headers:
        cache-control: no-store
        incomplete-parts: "broken;reason=status, html;reason=invalid_response, late;reason=timeout, off;reason=bad_gateway, picture;reason=invalid_response"
      body: '{"broken":null,"html":null,"late":[],"none":{"a":1.0},"off":null,"picture":null,"product":{"name": "pen"}}'
  # An optional step may get a 404. The response still counts as complete.
  - send: GET /absent
    expect: {status: 200, headers: {incomplete-parts: null}, body: '{"none":null,"user":{"id":7}}'}
  - {send: GET /needs/missing, expect: {status: 404, problem: step_failed}}
  - {send: GET /needs/full, expect: {status: 429, problem: step_failed, headers: {retry-after: "7"}}}
  - {send: GET /needs/wrong, expect: {status: 502, problem: step_failed}}
  - {send: GET /needs/moved, expect: {status: 502, problem: step_failed}}
  - {send: GET /needs/silent, expect: {status: 504, problem: step_failed}}
  - {send: GET /needs/liar, expect: {status: 502, problem: step_failed}}
  - {send: GET /passes, expect: {status: 404, body: "{}"}}
  # The client learns how to authenticate, as RFC 9110, section 15.5.2, requires.
  - send: GET /needs/locked
    expect:
      status: 401
      problem: step_failed
      headers: {www-authenticate: [Basic, 'Bearer realm="x"'], proxy-authenticate: null}
  - send: GET /passes/locked
    expect:
      status: 401
      body: who?
      headers: {www-authenticate: [Basic, 'Bearer realm="x"'], proxy-authenticate: null}
  - {send: GET /passes/proxy, expect: {status: 502, problem: step_failed, headers: {proxy-authenticate: null}}}
  - {send: GET /marked, expect: {status: 200, body: '{"one":[1]}'}}
  - send: GET /login
    expect:
      status: 200
      headers:
        set-cookie:
          - a=1; Path=/
          - b=2; Expires=Tue, 01 Jan 2036 00:00:00 GMT
          - a=1; Path=/
          - b=2; Expires=Tue, 01 Jan 2036 00:00:00 GMT
  # The target gets only the headers that the config names.
  - send: GET /chain
    headers: {authorization: Bearer x, x-lang: de, x-other: "1", cookie: a=b}
    expect:
      status: 201
      headers: {location: /users/7, x-none: null, x-list: [a, b], vary: x-lang, cache-control: no-store}
      body: '{"user":"Ann","offers":{"name": "pen"},"other":"none","balance":19.90,"status":200}'
      seen:
        - origin: users
          target: /me
          headers: {authorization: Bearer x, x-lang: de, x-other: null, cookie: null, x-forwarded-for: "*", x-request-id: "*"}
        - {origin: catalog, target: /offers/7, headers: {authorization: null}}
  # Equal requests are sent once.
  - send: GET /each
    expect:
      status: 200
      body: '[{"id":1,"product_id":"a","product":{"name": "pen"}},{"id":2,"product_id":"b","product":{"name": "pen"}},{"id":3,"product_id":"a","product":{"name": "pen"}}]'
      shares: {orders: 1, catalog: 2}
  - send: GET /ids
    expect: {status: 200, seen: [{origin: orders}, {origin: catalog, target: "/?id=a&id=b&id=a"}]}
  - send: GET /many
    expect: {status: 200, headers: {incomplete-parts: each;reason=expression}, body: "null", shares: {orders: 1}}
  # Some servers refuse a POST without a length, even if it changes nothing.
  - send: GET /lengths
    expect:
      status: 200
      seen:
        - {origin: catalog, method: DELETE, headers: {content-length: null}}
        - {origin: catalog, method: GET, headers: {content-length: null}}
        - {origin: catalog, method: POST, headers: {content-length: "0"}}
  # One write after the other.
  - send: POST /checkout
    headers: {content-type: application/json}
    body: '{"items": [1.0], "note": "x"}'
    expect:
      status: 201
      body: "7"
      seen:
        - {origin: catalog, target: /reservations, body: '{"items":[1.0]}'}
        - {origin: users, target: /orders, body: '{"items":[1.0],"note":"x","reservation":"pen"}'}
  - {send: POST /checkout, headers: {content-type: application/json}, body: "{", expect: {status: 400, problem: invalid, seen: []}}
  - {send: POST /checkout, headers: {content-type: text/plain}, body: "{}", expect: {status: 415, problem: invalid, seen: []}}
  - {send: POST /checkout, headers: {content-type: [application/x-www-form-urlencoded, application/json]}, body: "{}", expect: {status: 415, seen: []}}
  - send: POST /checkout
    headers: {content-type: application/json}
    body: "{}"
    expect: {status: 400, problem: step_failed, seen: []}
  # The client has left out something, or has sent it in a wrong form.
  - {send: POST /checkout, expect: {status: 400, problem: step_failed, seen: []}}
  - {send: POST /batch, headers: {content-type: application/json}, body: '{"ids": 7}', expect: {status: 400, problem: step_failed, seen: []}}
  - {send: POST /batch, headers: {content-type: application/json}, body: '{"ids": [{}]}', expect: {status: 400, problem: step_failed, seen: []}}
  - {send: POST /batch, headers: {content-type: application/json}, body: '{"ids": [{"id": "a/b"}]}', expect: {status: 400, problem: step_failed, seen: []}}
  - {send: POST /batch, headers: {content-type: application/json}, body: '{"ids": [1, 2, 3]}', expect: {status: 400, problem: step_failed, seen: []}}
  - {send: POST /batch, headers: {content-type: application/json}, body: '{"ids": [{"id": 1}]}', expect: {status: 200, seen: [{origin: catalog, target: /by/1}]}}
  - {send: "GET /mixed", expect: {status: 400, problem: step_failed, seen: [{origin: users}]}}
  - {send: "GET /mixed?id=a%2Fb", expect: {status: 400, problem: step_failed, seen: [{origin: users}]}}
  - {send: "GET /mixed?id=1", expect: {status: 400, problem: step_failed}}
  - {send: "GET /mixed?id=1", headers: {lang: de}, expect: {status: 200, body: '{"id":7,"lang":"de"}'}}
  # The target has caused the error.
  - {send: "GET /needs/member", expect: {status: 502, problem: step_failed, seen: [{origin: users}]}}
  - send: POST /unchanged
    headers: {content-type: text/csv}
    body: a;b
    expect: {status: 200, seen: [{origin: catalog, body: a;b, headers: {content-type: text/csv}}]}
  # A client can't choose another path of the target.
  - {send: "GET /search?id=a%20%26", expect: {status: 200, seen: [{origin: catalog, target: "/by/a%20%26"}]}}
  - {send: "GET /search?id=..", expect: {status: 400, problem: step_failed, seen: []}}
  - {send: "GET /search?id=../x", expect: {status: 400, problem: step_failed, seen: []}}
  - {send: "GET /search?id=", expect: {status: 400, problem: step_failed, seen: []}}
  - {send: "GET /search?id=a%2Fb", expect: {status: 400, problem: step_failed, seen: []}}
  - {send: "GET /search", expect: {status: 400, problem: step_failed, seen: []}}
