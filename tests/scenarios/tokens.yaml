about: A token of an identity provider grants access, and rules authorize its requests.
origins: {blue: {}}
# The tokens are valid until 2100, except the token "expired".
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  groups: {ops: {}}
  policies:
    staff:
      type: jwt
      issuer: https://idp.example
      audience: [shop]
      keys:
        set:
          keys:
            - {kty: EC, crv: P-256, kid: k1, x: S4n2j8zK8r69QcC8Dwl6L5hqW96NmqYIJ0Bwgk38Qzs, y: Nj0Np2nQ7784r-x28dnTqqGxYEMcvZIHGxmw0AQxT_k}
      groups: claims.roles
      headers: {x-user: "{claims.sub}"}
    may:
      type: authorize
      allow:
        - {groups: [ops]}
        - {methods: [GET], scopes: [orders.read]}
  routes:
    orders: {match: [{path: {prefix: /orders}}], policies: [may, staff], upstream: blue}
steps:
  - send: POST /orders
    headers:
      authorization: Bearer eyJhbGciOiJFUzI1NiIsImtpZCI6ImsxIn0.eyJpc3MiOiJodHRwczovL2lkcC5leGFtcGxlIiwiYXVkIjoic2hvcCIsImV4cCI6NDEwMjQ0NDgwMCwic3ViIjoiYW5uIiwicm9sZXMiOlsib3BzIl19.TEcqp_Sexwc9Pn2rJCUTfOib6UDZHsjJafW2-5yHcI45BmQn5Ll7alF0ar_GQ4QdANfU0YMm4p0q0YbzdkRyTw
      x-user: forged
    expect: {status: 200, seen: [{origin: blue, headers: {x-user: ann, authorization: null}}]}
  - send: GET /orders/7
    headers: &bob
      authorization: Bearer eyJhbGciOiJFUzI1NiIsImtpZCI6ImsxIn0.eyJpc3MiOiJodHRwczovL2lkcC5leGFtcGxlIiwiYXVkIjoic2hvcCIsImV4cCI6NDEwMjQ0NDgwMCwic3ViIjoiYm9iIiwic2NvcGUiOiJvcmRlcnMucmVhZCJ9.rj0PRxa5ILWePox60p-LAVsq0TQhUceXJBnrla_Ui9vc26-WV4BBJdLSzR_JkQpEH8zHZYUfmiPKUk5QyJGh1Q
    expect: {status: 200, seen: [{origin: blue, headers: {x-user: bob}}]}
  - send: POST /orders
    headers: *bob
    expect: {status: 403, problem: denied, seen: []}
  - send: GET /orders
    expect: {status: 401, problem: unauthenticated, headers: {www-authenticate: Bearer}, seen: []}
  - send: GET /orders  # expired
    headers:
      authorization: Bearer eyJhbGciOiJFUzI1NiIsImtpZCI6ImsxIn0.eyJpc3MiOiJodHRwczovL2lkcC5leGFtcGxlIiwiYXVkIjoic2hvcCIsImV4cCI6MTcwMDAwMDAwMCwic3ViIjoiYW5uIiwicm9sZXMiOlsib3BzIl19.h6LiwegLbomdq9xtMFveg3LRPodxXwNs2Zlzju7DpMPqvC3EHaG5mjfqeQEr7rIY3MIeQ1iXqV9ByspvjIF56w
    expect: {status: 401, problem: unauthenticated, headers: {www-authenticate: 'Bearer error="invalid_token"'}, seen: []}
