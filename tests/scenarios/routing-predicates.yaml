about: For the same path, a method wins, then more headers, then more query parameters. All must match.
config:
  version: 1
  routes:
    plain: {match: [{path: {exact: /p}}], respond: {status: 200, body: plain}}
    method: {match: [{path: {exact: /p}, methods: [GET, PUT]}], respond: {status: 200, body: method}}
    one-header:
      match: [{path: {exact: /p}, headers: {x-a: {exact: "1"}}}]
      respond: {status: 200, body: one header}
    two-headers:
      match: [{path: {exact: /p}, headers: {x-a: {exact: "1"}, X-B: {regex: "[0-9]+"}}}]
      respond: {status: 200, body: two headers}
    one-parameter:
      match: [{path: {exact: /p}, query: {q: {exact: "1"}}}]
      respond: {status: 200, body: one parameter}
    two-parameters:
      match: [{path: {exact: /p}, query: {q: {exact: "1"}, r: {present: true}}}]
      respond: {status: 200, body: two parameters}
    absent:
      match: [{path: {exact: /absent}, headers: {x-a: {present: false}}}]
      respond: {status: 200, body: absent}
    either:
      match:
        - {path: {exact: /either}, headers: {x-a: {exact: "1"}}}
        - {path: {exact: /either}, query: {a: {exact: "1"}}}
      respond: {status: 200, body: either}
steps:
  - {send: POST /p, expect: {body: plain}}
  - {send: GET /p, expect: {body: method}}
  # Methods are in upper case.
  - {send: get /p, expect: {status: 400}}
  - {send: "GET /p?q=1&r", headers: {x-a: "1", x-b: "2"}, expect: {body: method}}
  - {send: "POST /p?q=1&r=", headers: {x-a: "1"}, expect: {body: one header}}
  - {send: POST /p, headers: {x-a: "1", x-b: "22"}, expect: {body: two headers}}
  # A regex must match the whole value, and an exact value must be equal.
  - {send: POST /p, headers: {x-a: "1", x-b: 22b}, expect: {body: one header}}
  - {send: POST /p, headers: {x-a: "11"}, expect: {body: plain}}
  - {send: "POST /p?q=1", expect: {body: one parameter}}
  - {send: "POST /p?r=&q=1", expect: {body: two parameters}}
  # The first value counts. Parameter names are case-sensitive.
  - {send: "POST /p?q=2&q=1", expect: {body: plain}}
  - {send: "POST /p?Q=1", expect: {body: plain}}
  - {send: "POST /p?q=%31", expect: {body: one parameter}}
  - {send: GET /absent, expect: {body: absent}}
  - {send: GET /absent, headers: {x-a: ""}, expect: {status: 404}}
  - {send: GET /either, headers: {x-a: "1"}, expect: {body: either}}
  - {send: "GET /either?a=1", expect: {body: either}}
  - {send: GET /either, expect: {status: 404}}
