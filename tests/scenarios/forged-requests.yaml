about: Pages of other origins can't change anything with credentials that the browser adds by itself (CSRF).
origins: {blue: {}}
keys: {acme: acme}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  consumers: {acme: {}}
  policies:
    cookie: {type: api-key, allow: all, in: {cookie: key}}
    header: {type: api-key, allow: all}
    either: {type: any-of, policies: [header, cookie]}
    basic: {type: basic, allow: all}
    tokens: {type: token-issuer, allow: all, host: app.example, audience: [shop]}
    token: {type: jwt, issuer: {policy: tokens}, audience: [shop], in: [bearer, {cookie: token}]}
    friends: {type: cors, origins: ["https://friend.example"], credentials: true}
    public: {type: cors, origins: ["*"]}
  routes:
    keys: {match: [{path: {exact: /keys}}], policies: [either, friends], upstream: blue}
    public: {match: [{path: {exact: /public}}], policies: [cookie, public], upstream: blue}
    basic: {match: [{path: {exact: /basic}}], policies: [basic, public], upstream: blue}
    token: {match: [{path: {exact: /token}}], policies: [token], upstream: blue}
steps:
  - send: POST /keys
    headers: {cookie: key=<key.acme>, sec-fetch-site: same-site, origin: "https://blog.example"}
    expect: {status: 403, problem: denied, seen: []}
  - send: GET /keys?_method=DELETE
    headers: {cookie: key=<key.acme>, sec-fetch-site: cross-site}
    expect: {status: 403}
  - send: GET /keys
    headers: {cookie: key=<key.acme>, sec-fetch-site: same-site, x-http-method-override: DELETE}
    expect: {status: 403}
  # Without Sec-Fetch-Site, the origin must have the same host and port.
  - send: POST /keys
    host: app.example
    headers: {cookie: key=<key.acme>, origin: "https://app.example:8443"}
    expect: {status: 403}
  - send: POST /keys
    host: app.example:443
    headers: {cookie: key=<key.acme>, origin: "https://app.example"}
    expect: {status: 200}
  # Links, the own pages, programs, and origins that the route allows with credentials.
  - {send: GET /keys, headers: {cookie: key=<key.acme>, sec-fetch-site: cross-site}, expect: {status: 200}}
  - {send: POST /keys, headers: {cookie: key=<key.acme>, sec-fetch-site: same-origin}, expect: {status: 200}}
  - {send: POST /keys, headers: {cookie: key=<key.acme>}, expect: {status: 200}}
  - send: POST /keys
    headers: {cookie: key=<key.acme>, sec-fetch-site: same-site, origin: "https://friend.example"}
    expect: {status: 200}
  - send: DELETE /public
    headers: {cookie: key=<key.acme>, sec-fetch-site: same-site, origin: "https://friend.example"}
    expect: {status: 403}
  # A page that sets a header itself knows the credential.
  - send: POST /keys
    headers: {x-api-key: <key.acme>, cookie: key=other, sec-fetch-site: cross-site}
    expect: {status: 200}
  # Forged requests get 403 before their credential is verified. The others get 401 for these wrong ones.
  - {send: POST /token, headers: {cookie: token=a, sec-fetch-site: same-site}, expect: {status: 403}}
  - {send: POST /token, headers: {authorization: Bearer a, sec-fetch-site: same-site}, expect: {status: 401}}
  - send: POST /basic
    headers: {authorization: Basic YTpi, sec-fetch-site: cross-site, origin: "https://a.example", content-type: text/plain}
    expect: {status: 403}
  - send: POST /basic
    headers: {authorization: Basic YTpi, sec-fetch-site: cross-site, origin: "https://a.example", content-type: application/json}
    expect: {status: 401}
