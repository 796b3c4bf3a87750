about: Header values keep their UTF-8, wherever the gateway takes them from.
origins: {blue: {}, auth: {}}
config:
  version: 1
  upstreams:
    blue: {targets: [{address: <origin.blue>}]}
    auth: {targets: [{address: <origin.auth>}]}
  policies:
    check: {type: forward-auth, upstream: auth}
    staff:
      type: jwt
      issuer: https://idp.example
      audience: [shop]
      keys:
        set:
          keys:
            - {kty: EC, crv: P-256, kid: k1, x: qToUTOR6eVBO1Xg8PYIl28yZLXWWGyzYdelYXLIHghc, y: hqw2Ci5ZbqnfLR5HL9GJfiBzpSOaXGtB827YuHGUH8U}
      headers: {x-user: "{claims.sub}"}
  routes:
    set:
      match: [{path: {exact: /set}}]
      request: {headers: {set: {x-literal: 東京, x-template: "für {request.headers['x-name']}"}}}
      response: {headers: {set: {x-literal: 東京}}}
      upstream: blue
    claim: {match: [{path: {exact: /claim}}], policies: [staff], upstream: blue}
    check: {match: [{path: {prefix: /check}}], policies: [check], upstream: blue}
    raw: {match: [{path: {prefix: /raw}}], raw_path: true, policies: [check], upstream: blue}
steps:
  - send: GET /set
    headers: {x-name: Zoë}
    expect:
      headers: {x-literal: 東京}
      seen: [{origin: blue, headers: {x-name: Zoë, x-literal: 東京, x-template: für Zoë}}]
  - send: GET /claim  # valid until 2100
    headers:
      authorization: Bearer eyJhbGciOiJFUzI1NiIsImtpZCI6ImsxIn0.eyJpc3MiOiJodHRwczovL2lkcC5leGFtcGxlIiwiYXVkIjoic2hvcCIsImV4cCI6NDEwMjQ0NDgwMCwic3ViIjoiWm_DqyJ9.zw8zTEsctt-xCRZw_BP0wErKAW9e_4NmM4xzm57AvmewBwAH_D_4G2KFCZnZyHxWKgBfv01-eP43T0Q1Y8KuhQ
    expect: {seen: [{origin: blue, headers: {x-user: Zoë}}]}
  # The auth service is asked about the URL that the target gets.
  - send: GET /check/é?q=é
    expect:
      seen:
        - {origin: auth, headers: {x-forwarded-uri: "/check/%C3%A9?q=%C3%A9"}}
        - {origin: blue, target: "/check/%C3%A9?q=%C3%A9"}
  - send: GET /raw/é?q=é
    expect:
      seen:
        - {origin: auth, headers: {x-forwarded-uri: "/raw/%C3%A9?q=%C3%A9"}}
        - {origin: blue, target: "/raw/%C3%A9?q=%C3%A9"}
