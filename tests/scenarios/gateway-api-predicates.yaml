about: >-
  Gateway API, headers, methods and query parameters: within a match all must hold, of several matches any one
  (HTTPRouteHeaderMatching, HTTPRouteMethodMatching, HTTPRouteQueryParamMatching).
config:
  version: 1
  routes:
    header-1: {hosts: [headers.test], match: [{headers: {version: {exact: one}}}], respond: {status: 200, body: "1"}}
    header-2: {hosts: [headers.test], match: [{headers: {version: {exact: two}}}], respond: {status: 200, body: "2"}}
    header-3:
      hosts: [headers.test]
      match: [{headers: {version: {exact: two}, color: {exact: orange}}}]
      respond: {status: 200, body: "3"}
    header-4:
      hosts: [headers.test]
      match: [{headers: {color: {exact: blue}}}, {headers: {color: {exact: green}}}]
      respond: {status: 200, body: "4"}
    header-5: {hosts: [headers.test], match: [{headers: {size: {regex: "[0-9]+"}}}], respond: {status: 200, body: "5"}}
    method-1: {hosts: [methods.test], match: [{methods: [POST]}], respond: {status: 200, body: "1"}}
    method-2: {hosts: [methods.test], match: [{methods: [GET]}], respond: {status: 200, body: "2"}}
    method-3: {hosts: [methods.test], match: [{path: {prefix: /path1}, methods: [GET]}], respond: {status: 200, body: "3"}}
    method-4:
      hosts: [methods.test]
      match: [{methods: [PUT], headers: {version: {exact: one}}}]
      respond: {status: 200, body: "4"}
    method-5:
      hosts: [methods.test]
      match:
        - {path: {prefix: /path3}, methods: [PATCH]}
        - {path: {prefix: /path4}, methods: [DELETE], headers: {version: {exact: three}}}
      respond: {status: 200, body: "5"}
    query-1: {hosts: [queries.test], match: [{query: {animal: {exact: whale}}}], respond: {status: 200, body: "1"}}
    query-2: {hosts: [queries.test], match: [{query: {animal: {exact: dolphin}}}], respond: {status: 200, body: "2"}}
    query-3:
      hosts: [queries.test]
      match:
        - {query: {animal: {exact: dolphin}, color: {exact: blue}}}
        - {query: {ANIMAL: {exact: Whale}}}
      respond: {status: 200, body: "3"}
    query-4:
      hosts: [queries.test]
      match: [{path: {prefix: /path1}, query: {animal: {exact: whale}}}]
      respond: {status: 200, body: "4"}
    query-5:
      hosts: [queries.test]
      match: [{headers: {version: {exact: one}}, query: {animal: {exact: whale}}}]
      respond: {status: 200, body: "5"}
    query-6:
      hosts: [queries.test]
      match:
        - {path: {prefix: /path3}, query: {animal: {exact: shark}}}
        - {path: {prefix: /path4}, headers: {version: {exact: three}}, query: {animal: {exact: kraken}}}
      respond: {status: 200, body: "6"}
    query-7: {hosts: [queries.test], match: [{query: {age: {regex: "[0-9]+"}}}], respond: {status: 200, body: "7"}}
steps:
  - {send: GET /, host: headers.test, headers: {version: one}, expect: {body: "1"}}
  - {send: GET /, host: headers.test, headers: {version: two}, expect: {body: "2"}}
  - {send: GET /, host: headers.test, headers: {VERSION: two, Color: orange}, expect: {body: "3"}}
  - {send: GET /, host: headers.test, headers: {color: blue}, expect: {body: "4"}}
  - {send: GET /, host: headers.test, headers: {color: green}, expect: {body: "4"}}
  - {send: GET /, host: headers.test, headers: {color: purple}, expect: {status: 404, problem: no_route}}
  - {send: GET /, host: headers.test, headers: {version: One}, expect: {status: 404}}
  - {send: GET /, host: headers.test, headers: {version: [one, two]}, expect: {status: 404}}
  - {send: GET /, host: headers.test, headers: {size: "12"}, expect: {body: "5"}}
  - {send: GET /, host: headers.test, headers: {size: "12m"}, expect: {status: 404}}
  - {send: GET /, host: headers.test, expect: {status: 404}}
  - {send: POST /, host: methods.test, expect: {body: "1"}}
  - {send: GET /, host: methods.test, expect: {body: "2"}}
  - {send: GET /path1, host: methods.test, expect: {body: "3"}}
  - {send: PUT /, host: methods.test, headers: {version: one}, expect: {body: "4"}}
  - {send: PUT /, host: methods.test, expect: {status: 404}}
  - {send: PATCH /path3, host: methods.test, expect: {body: "5"}}
  - {send: DELETE /path4, host: methods.test, headers: {version: three}, expect: {body: "5"}}
  - {send: DELETE /path4, host: methods.test, expect: {status: 404}}
  - {send: HEAD /, host: methods.test, expect: {status: 404}}
  - {send: get /, host: methods.test, expect: {status: 400}}
  - {send: "GET /?animal=whale", host: queries.test, expect: {body: "1"}}
  - {send: "GET /?animal=dolphin", host: queries.test, expect: {body: "2"}}
  - {send: "GET /?animal=whale&otherparam=irrelevant", host: queries.test, expect: {body: "1"}}
  - {send: "GET /?animal=dolphin&color=blue", host: queries.test, expect: {body: "3"}}
  - {send: "GET /?color=blue&animal=dolphin", host: queries.test, expect: {body: "3"}}
  - {send: "GET /?ANIMAL=Whale", host: queries.test, expect: {body: "3"}}
  - {send: "GET /path1?animal=whale", host: queries.test, expect: {body: "4"}}
  - {send: "GET /?animal=whale", host: queries.test, headers: {version: one}, expect: {body: "5"}}
  - {send: "GET /path3?animal=shark", host: queries.test, expect: {body: "6"}}
  - {send: "GET /path4?animal=kraken", host: queries.test, headers: {version: three}, expect: {body: "6"}}
  - {send: "GET /?age=10", host: queries.test, expect: {body: "7"}}
  # Names and values must match exactly. If a parameter is repeated, the first value counts.
  - {send: "GET /?animal=Whale", host: queries.test, expect: {status: 404}}
  - {send: "GET /?animal=whales", host: queries.test, expect: {status: 404}}
  - {send: "GET /?animal=dolphin&animal=whale", host: queries.test, expect: {body: "2"}}
  - {send: "GET /?color=blue", host: queries.test, expect: {status: 404}}
  - {send: GET /, host: queries.test, expect: {status: 404}}
