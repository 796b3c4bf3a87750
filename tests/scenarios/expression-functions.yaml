about: Expressions read cookies, verify signatures and encode values.
origins:
  app: {}
config:
  version: 1
  upstreams: {app: {targets: [{address: <origin.app>}]}}
  policies:
    no-guests: {type: authorize, deny: [{when: "request.cookies[?'role'].orValue('') == 'guest'"}]}
    signed:
      type: authorize
      allow: [{when: "secureEquals(request.headers['x-signature'], hex.encode(hmac.sha256('key', request.headers['x-id'])))"}]
  routes:
    cookies:
      match: [{path: {prefix: /cookies}}]
      policies: [no-guests]
      request: {headers: {set: {x-role: "{base64.encode(request.cookies.role)}"}}}
      upstream: app
    signed: {match: [{path: {prefix: /signed}}], policies: [signed], upstream: app}
steps:
  - {send: GET /cookies, headers: {cookie: "a=1; role=staff"}, expect: {status: 200, seen: [{origin: app, headers: {x-role: "c3RhZmY="}}]}}
  - {send: GET /cookies, headers: {cookie: "role=guest"}, expect: {status: 403, seen: []}}
  - {send: GET /cookies, headers: {cookie: "role=staff; role=guest"}, expect: {status: 403, seen: []}}
  - {send: GET /cookies, headers: {cookie: 'role="%67uest"'}, expect: {status: 403, seen: []}}
  - {send: GET /signed, headers: {x-id: abc, x-signature: "9c196e32dc0175f86f4b1cb89289d6619de6bee699e4c378e68309ed97a1a6ab"}, expect: {status: 200}}
  - {send: GET /signed, headers: {x-id: abd, x-signature: "9c196e32dc0175f86f4b1cb89289d6619de6bee699e4c378e68309ed97a1a6ab"}, expect: {status: 403, seen: []}}
  - {send: GET /signed, headers: {x-id: abc}, expect: {status: 403, seen: []}}
