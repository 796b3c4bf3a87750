# Everything below /private needs a credential, and no input has a valid one. The words in capital
# letters are replaced with the addresses of the servers in backend.rs.
version: 1
upstreams:
  plain: {targets: [{address: "BACKEND"}]}
  sticky: {sticky: {cookie: node}, balance: {maglev: {by: {query: user}}}, targets: [{address: "BACKEND"}]}
  grpc: {protocol: http2, targets: [{address: "BACKEND"}]}
  syslog: {targets: [{address: "SYSLOG"}]}
sinks:
  otlp: {type: otlp, upstream: plain, traces: {percent: 100}, logs: {headers: [x-user]}}
  syslog: {type: syslog, upstream: syslog, logs: {headers: [x-user]}}
consumers: {acme: {}}
policies:
  key: {type: api-key, allow: all}
  key-in-query: {type: api-key, allow: all, in: {query: key}}
  key-in-cookie: {type: api-key, allow: all, in: {cookie: key}}
  basic: {type: basic, allow: all}
  certificate: {type: client-certificate, allow: {subjects: ["CN=alice"]}}
  jwt:
    type: jwt
    issuer: "http://BACKEND/idp"
    audience: [shop]
    in: [bearer, {query: token}, {cookie: token}, {subprotocol: {base64url: jwt.}}, {subprotocol: {after: jwt}}]
    resource: "https://a.test/private/jwt"
  issuer: {type: token-issuer, allow: all, host: a.test, audience: [shop], scopes: [read]}
  issued: {type: jwt, issuer: {policy: issuer}, audience: [shop]}
  introspect: {type: introspect, issuer: "http://BACKEND/idp", audience: [shop], client: {id: gateway, secret: idp}}
  login: {type: login, issuer: "http://BACKEND/idp", client: {id: gateway, secret: idp}}
  forward-auth: {type: forward-auth, upstream: plain, path: /forward-auth, take: [x-auth-user]}
  github: {type: signature, format: github, secrets: [hook]}
  stripe: {type: signature, format: stripe, secrets: [hook]}
  webhook: {type: signature, format: standard-webhooks, secrets: [hook]}
  any: {type: any-of, policies: [certificate, key, basic, jwt, issued, introspect, login]}

  addresses: {type: ip, allow: [127.0.0.0/8, 10.0.0.0/8, "fd00::/8"], deny: [10.6.6.0/24]}
  rules:
    type: authorize
    deny:
      - methods: [DELETE]
      - when: "request.query.?debug.orValue('') == '1'"
      - when: "request.cookies.?debug.orValue('') == '1'"
  limit: {type: rate-limit, by: [address, {header: x-user}], limit: {requests: 1000000, per: 1s}}
  cors:
    type: cors
    origins: ["https://*.a.test", {regex: "https://pr-[0-9]+\\.test"}]
    methods: [PUT]
    headers: [content-type, x-user]
    credentials: true
  id: {type: request-id, header: x-correlation-id, accept: true}
  errors: {type: error-pages, pages: {4xx: {html: "<p>{{code}} {{request_id}}</p>", text: "{{title}}"}}}
  compress: {type: compress}
  cache: {type: cache, client_directives: honor, query: {ignore: ["utm_*"], sort: true}}
  firewall: {type: waf, shadow: false}
  rule-set: {type: waf, rules: rules, shadow: true}
  size: {type: body-limit, max: 1KiB}
  body-rule: {type: authorize, deny: [{when: "raw_body.size() == 7"}]}
  validate: {type: validate, schema: openapi}
  transcode: {type: transcode, schema: protos}
  grpc-web: {type: grpc-web}
  transform:
    type: transform
    request: {max: 64KiB, to: json, edit: {remove: [debug]}, query: {set: {from: "{request.headers['x-user']}"}}}
    response: {to: [json, xml, form]}
routes:
  private: {match: [{path: {prefix: /private}}], policies: [any], upstream: plain}
  key: {match: [{path: {prefix: /private/key}}], policies: [errors, cors, key], upstream: plain}
  query: {match: [{path: {prefix: /private/query}}], policies: [key-in-query], upstream: plain}
  cookie: {match: [{path: {prefix: /private/cookie}}], policies: [key-in-cookie], upstream: plain}
  basic: {match: [{path: {prefix: /private/basic}}], policies: [basic], upstream: plain}
  jwt: {match: [{path: {prefix: /private/jwt}}], policies: [jwt], upstream: plain}
  login: {match: [{path: {prefix: /private/login}}], policies: [login], upstream: plain}
  forward-auth: {match: [{path: {prefix: /private/service}}], policies: [forward-auth], upstream: plain}
  github: {match: [{path: {prefix: /private/github}}], policies: [github], upstream: plain}
  stripe: {match: [{path: {prefix: /private/stripe}}], policies: [stripe], upstream: plain}
  webhook: {match: [{path: {prefix: /private/webhook}}], policies: [webhook], upstream: plain}

  all: {match: [{path: {prefix: /}}], upstream: plain}
  limits: {match: [{path: {prefix: /limits}}], policies: [addresses, rules, limit, id], upstream: sticky}
  pages: {match: [{path: {prefix: /pages}}], policies: [cors, compress, cache], upstream: plain}
  shop: {match: [{path: {prefix: /shop}}], policies: [firewall], upstream: plain}
  blog: {match: [{path: {prefix: /blog}}], policies: [rule-set], upstream: plain}
  raw: {match: [{path: {prefix: /raw}}], raw_path: true, upstream: plain}
  uploads: {match: [{path: {prefix: /uploads}}], policies: [size, body-rule], upstream: plain}
  orders: {match: [{path: {prefix: /orders}}], policies: [validate], upstream: plain}
  items: {match: [{path: {prefix: /items}}], policies: [transcode], upstream: grpc}
  grpc: {match: [{path: {prefix: /shop.Shop}}], policies: [grpc-web], upstream: grpc}
  convert: {match: [{path: {prefix: /convert}}], policies: [transform], upstream: plain}
  secure: {match: [{path: {prefix: /secure}}], https_redirect: true, upstream: plain}
  moved: {match: [{path: {prefix: /old}}], redirect: {status: 308, path: {prefix: /new}}}
  files:
    match: [{path: {prefix: /files}}]
    request: {path: {prefix: /public}}
    response: {public_urls: true}
    upstream: plain
  users:
    hosts: ["*.b.test"]
    match: [{path: {regex: "/users/(.+)/(?<tab>.+)"}, query: {page: {regex: "[0-9]+"}}}]
    request:
      path: {full: "/public/{request.params.tab}?user={request.params['1']}"}
      headers: {set: {x-name: "{request.query.name}"}}
    response: {headers: {set: {x-name: "{request.query.name}"}}}
    upstream: plain
  profile:
    match: [{path: {template: "/profile/{id}"}}]
    compose:
      steps:
        user: {upstream: plain, path: "/users/{id}"}
        orders: {upstream: plain, path: /orders, query: {user: "{id}"}, optional: true}
