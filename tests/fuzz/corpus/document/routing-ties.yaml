version: 1
routes:
  middle:
    match: [{path: {prefix: /tie}, headers: {x-a: {exact: "1"}}}]
    respond: {status: 200, body: middle}
  zeta:
    match: [{path: {prefix: /tie}, headers: {x-z: {exact: "1"}}}]
    respond: {status: 200, body: zeta}
