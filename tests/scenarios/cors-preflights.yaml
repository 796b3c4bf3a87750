about: A preflight takes the route of the method that it asks for, and opens that route to nothing.
origins:
  blue: {}
config:
  version: 1
  upstreams:
    blue: {targets: [{address: <origin.blue>}]}
  # `max_age` shows which policy has answered.
  policies:
    keys: {type: api-key}
    readers: {type: cors, origins: ["https://shop.example"], max_age: 1s}
    writers: {type: cors, origins: ["https://shop.example"], max_age: 2s}
    required: {type: cors, origins: ["https://shop.example"], max_age: 3s}
    trial: {type: cors, origins: ["https://shop.example"], methods: [], foreign: refuse, shadow: true}
  requirements:
    pages: {policies: [required], for: [localhost/part/web]}
  routes:
    read: {match: [{path: {prefix: /cart}, methods: [GET]}], policies: [keys, readers], upstream: blue}
    write: {match: [{path: {prefix: /cart}, methods: [PUT]}], policies: [keys, writers], upstream: blue}
    erase: {match: [{path: {prefix: /cart}, methods: [DELETE]}], upstream: blue}
    list-read: {match: [{path: {prefix: /list}, methods: [GET, OPTIONS]}], policies: [readers], upstream: blue}
    list-write: {match: [{path: {prefix: /list}, methods: [PUT, OPTIONS]}], policies: [writers], upstream: blue}
    own: {match: [{path: {prefix: /own}, methods: [PUT]}], policies: [writers], upstream: blue}
    own-options: {match: [{path: {prefix: /own}, methods: [OPTIONS]}], upstream: blue}
    part: {match: [{path: {prefix: /part}, methods: [PUT]}], upstream: blue}
    trial: {match: [{path: {prefix: /trial}, methods: [PUT]}], policies: [trial], upstream: blue}
    site: {match: [{path: {prefix: /site}}], upstream: blue}
    site-admin: {match: [{path: {prefix: /site/admin}, methods: [PUT]}], policies: [keys, writers], upstream: blue}
    app: {match: [{path: {prefix: /app}}], policies: [readers], upstream: blue}
    app-admin: {match: [{path: {prefix: /app/admin}, methods: [POST, DELETE]}], upstream: blue}
    beta:
      match:
        - {path: {prefix: /site/beta}, headers: {x-beta: {exact: "1"}}}
        - {path: {prefix: /site/beta}, methods: [OPTIONS]}
        - {path: {prefix: /beta}, headers: {x-beta: {exact: "1"}}}
        - {path: {prefix: /beta}, methods: [OPTIONS]}
      policies: [writers]
      upstream: blue
steps:
  # Each preflight is answered by the policy of its method.
  - send: OPTIONS /cart
    headers: {origin: "https://shop.example", access-control-request-method: GET}
    expect: {status: 204, seen: [], headers: {access-control-max-age: "1"}}
  - send: OPTIONS /cart
    headers: {origin: "https://shop.example", access-control-request-method: PUT}
    expect: {status: 204, seen: [], headers: {access-control-max-age: "2"}}
  - send: OPTIONS /cart
    headers: {origin: "https://evil.example", access-control-request-method: PUT}
    expect: {status: 204, seen: [], headers: {access-control-allow-origin: null}}
  # A route without the policy gets no preflights.
  - send: OPTIONS /cart
    headers: {origin: "https://shop.example", access-control-request-method: DELETE}
    expect: {status: 404, seen: []}
  # The routes stay closed to other OPTIONS requests.
  - send: OPTIONS /cart
    headers: {origin: "https://shop.example", access-control-request-method: OPTIONS}
    expect: {status: 404, seen: []}
  - send: OPTIONS /cart
    expect: {status: 404, seen: []}
  - send: OPTIONS /cart
    headers: {origin: "https://shop.example"}
    expect: {status: 404, seen: []}
  - send: OPTIONS /cart
    headers: {access-control-request-method: PUT}
    expect: {status: 404, seen: []}
  - send: OPTIONS /cart
    headers: {origin: "https://shop.example", access-control-request-method: PUT, connection: origin}
    expect: {status: 404, seen: []}
  # Routes that also name OPTIONS answer for their own methods, and still forward OPTIONS.
  - send: OPTIONS /list
    headers: {origin: "https://shop.example", access-control-request-method: GET}
    expect: {status: 204, seen: [], headers: {access-control-max-age: "1"}}
  - send: OPTIONS /list
    headers: {origin: "https://shop.example", access-control-request-method: PUT}
    expect: {status: 204, seen: [], headers: {access-control-max-age: "2"}}
  - send: OPTIONS /list
    expect: {status: 200, seen: [{origin: blue, method: OPTIONS}]}
  # A match for only OPTIONS keeps its preflights.
  - send: OPTIONS /own
    headers: {origin: "https://shop.example", access-control-request-method: PUT}
    expect: {status: 200, seen: [{origin: blue, method: OPTIONS}]}
  # A required policy counts only where it is required.
  - send: OPTIONS /part/web
    headers: {origin: "https://shop.example", access-control-request-method: PUT}
    expect: {status: 204, seen: [], headers: {access-control-max-age: "3"}}
  - send: OPTIONS /part/other
    headers: {origin: "https://shop.example", access-control-request-method: PUT}
    expect: {status: 404, seen: []}
  # Shadow mode lets no refused preflight pass.
  - send: OPTIONS /trial
    headers: {origin: "https://evil.example", access-control-request-method: PUT}
    expect: {status: 204, seen: [], headers: {access-control-allow-origin: null}}
  - send: OPTIONS /trial
    headers: {origin: "https://shop.example", access-control-request-method: PUT}
    expect: {status: 204, seen: [], headers: {access-control-allow-methods: null}}
  # Other spellings of a path lead to the route that the request itself would take.
  - send: OPTIONS /site/ADMIN
    headers: {origin: "https://shop.example", access-control-request-method: PUT}
    expect: {status: 204, seen: [], headers: {access-control-max-age: "2"}}
  - send: OPTIONS /site//admin
    headers: {origin: "https://shop.example", access-control-request-method: PUT}
    expect: {status: 204, seen: [], headers: {access-control-max-age: "2"}}
  - send: OPTIONS /site/other
    headers: {origin: "https://shop.example", access-control-request-method: PUT}
    expect: {status: 200, seen: [{origin: blue, method: OPTIONS}]}
  # Browsers cache an answer for the URL, so it allows only the methods that have its policy.
  - send: OPTIONS /cart
    headers: {origin: "https://shop.example", access-control-request-method: GET}
    expect: {status: 204, headers: {access-control-allow-methods: null}}
  - send: OPTIONS /cart
    headers: {origin: "https://shop.example", access-control-request-method: PUT}
    expect: {status: 204, headers: {access-control-allow-methods: PUT}}
  - send: OPTIONS /app/other
    headers: {origin: "https://shop.example", access-control-request-method: DELETE, access-control-request-headers: x-a}
    expect: {status: 204, headers: {access-control-allow-methods: "PUT, PATCH, DELETE", access-control-max-age: "1"}}
  # A cached permission for a header would also hold for POST.
  - send: OPTIONS /app/admin
    headers: {origin: "https://shop.example", access-control-request-method: PUT, access-control-request-headers: x-a}
    expect: {status: 204, headers: {access-control-allow-methods: "PUT, PATCH", access-control-max-age: "0"}}
  # No policy allows the request of a route without one.
  - send: OPTIONS /app/admin
    headers: {origin: "https://shop.example", access-control-request-method: DELETE}
    expect: {status: 204, seen: [], headers: {access-control-allow-methods: null}}
  - send: OPTIONS /app/admin
    headers: {origin: "https://shop.example", access-control-request-method: POST, access-control-request-headers: content-type}
    expect: {status: 204, seen: [], headers: {access-control-allow-headers: null}}
  # A route that matches by headers answers by its match for OPTIONS.
  - send: OPTIONS /beta
    headers: {origin: "https://shop.example", access-control-request-method: PUT, access-control-request-headers: x-beta}
    expect: {status: 204, seen: [], headers: {access-control-allow-methods: PUT}}
  # With another value of the header, this request would take a route without the policy.
  - send: OPTIONS /site/beta
    headers: {origin: "https://shop.example", access-control-request-method: PUT, access-control-request-headers: x-beta}
    expect: {status: 204, seen: [], headers: {access-control-allow-methods: null}}
