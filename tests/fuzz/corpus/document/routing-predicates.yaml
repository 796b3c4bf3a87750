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
