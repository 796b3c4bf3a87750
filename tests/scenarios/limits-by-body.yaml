about: Limits count requests by their bodies, after authentication.
origins:
  blue: {}
keys: {acme: acme}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  consumers: {acme: {}}
  policies:
    keys: {type: api-key}
    per-tool:
      type: rate-limit
      by: [consumer, {expression: "body.?params.?name.orValue('')"}]
      limit: {requests: 1, per: 1d}
    by-size:
      type: rate-limit
      by: address
      cost: {expression: {value: "raw_body.size()", max: 10}}
      limit: {requests: 10, per: 1d}
    by-count:
      type: rate-limit
      by: all
      cost: {expression: {value: "body.count", max: 10}}
      limit: {requests: 10, per: 1d}
  routes:
    mcp: {match: [{path: {exact: /mcp}}], policies: [keys, per-tool], upstream: blue}
    size: {match: [{path: {exact: /size}}], policies: [keys, by-size], upstream: blue}
    count: {match: [{path: {exact: /count}}], policies: [keys, by-count], upstream: blue}
steps:
  - send: POST /mcp
    headers: {x-api-key: <key.acme>}
    body: '{"method":"tools/call","params":{"name":"search"}}'
    expect: {status: 200, seen: [{origin: blue}]}
  - send: POST /mcp
    headers: {x-api-key: <key.acme>}
    body: '{"method":"tools/call","params":{"name":"search"}}'
    expect: {status: 429, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.acme>}
    body: '{"method":"tools/call","params":{"name":"\u0073earch"}}'
    expect: {status: 429, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.acme>}
    body: '{"method":"tools/call","params":{"name":"other","Name":"search"}}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.acme>}
    body: 'no JSON'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.acme>}
    body: '{"method":"tools/call","params":{"name":"drop"}}'
    expect: {status: 200, seen: [{origin: blue}]}
  - send: POST /mcp
    headers: {x-api-key: <key.acme>}
    expect: {status: 200, seen: [{origin: blue}]}
  # This request is not counted, although the limit is by address.
  - send: POST /size
    body: eight ch
    expect: {status: 401}
  - send: POST /size
    headers: {x-api-key: <key.acme>}
    body: 'eight ch'
    expect: {status: 200, seen: [{origin: blue}]}
  - send: POST /size
    headers: {x-api-key: <key.acme>}
    body: 'eight ch'
    expect: {status: 429, seen: []}
  - send: POST /size
    headers: {x-api-key: <key.acme>}
    body: 'ab'
    expect: {status: 200, seen: [{origin: blue}]}
  - send: POST /count
    headers: {x-api-key: <key.acme>}
    body: '{"count":8}'
    expect: {status: 200, seen: [{origin: blue}]}
  - send: POST /count
    headers: {x-api-key: <key.acme>}
    body: '{"Count":8}'
    expect: {status: 400, seen: []}
  - send: POST /count
    headers: {x-api-key: <key.acme>}
    body: '{"count":8}'
    expect: {status: 429, seen: []}
