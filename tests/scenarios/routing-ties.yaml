about: Of two equally specific routes, the older one wins, and then the first by name.
config:
  version: 1
  routes:
    middle:
      match: [{path: {prefix: /tie}, headers: {x-a: {exact: "1"}}}]
      respond: {status: 200, body: middle}
    zeta:
      match: [{path: {prefix: /tie}, headers: {x-z: {exact: "1"}}}]
      respond: {status: 200, body: zeta}
steps:
  # Routes of the same age are ordered by name.
  - {send: GET /tie, headers: {x-a: "1", x-z: "1"}, expect: {body: middle}}
  # A younger route loses, although its name sorts first.
  - apply:
      version: 1
      routes:
        alpha:
          match: [{path: {prefix: /tie}, headers: {x-n: {exact: "1"}}}]
          respond: {status: 200, body: alpha}
  - {send: GET /tie, headers: {x-a: "1", x-n: "1"}, expect: {body: middle}}
  - {send: GET /tie, headers: {x-z: "1", x-n: "1"}, expect: {body: zeta}}
  - {send: GET /tie, headers: {x-n: "1"}, expect: {body: alpha}}
  # A route keeps its age when it is changed.
  - apply:
      version: 1
      routes:
        zeta:
          match: [{path: {prefix: /tie}, headers: {x-z: {exact: "1"}}}]
          respond: {status: 200, body: changed}
  - {send: GET /tie, headers: {x-z: "1", x-n: "1"}, expect: {body: changed}}
