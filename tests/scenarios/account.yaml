about: A customer sees its usage and rotates its key, also when its quota is used up.
origins:
  orders: {}
keys: {customer: customer}
config:
  version: 1
  upstreams: {orders: {targets: [{address: <origin.orders>}]}}
  consumers: {customer: {}}
  policies:
    keys: {type: api-key}
    account-plan: {type: quota, by: consumer, limit: {requests: 1, per: month}}
    me: {type: account, allow: [usage, rotate], overlap: 24h}
  routes:
    api: {match: [{path: {prefix: /api}}], policies: [keys, account-plan, me], upstream: orders}
steps:
  - send: GET /.auth/me/usage
    expect: {status: 401}
  - send: GET /.auth/me/usage
    headers: {x-api-key: <key.customer>}
    expect: {status: 200, headers: {cache-control: no-store}, seen: []}
  - send: GET /api
    headers: {x-api-key: <key.customer>}
    expect: {status: 200, body: orders}
  - send: GET /.auth/me/rotate
    headers: {x-api-key: <key.customer>}
    expect: {status: 405, headers: {allow: POST}}
  - send: POST /.auth/me/rotate
    headers: {x-api-key: <key.customer>}
    expect: {status: 200, headers: {cache-control: no-store}, seen: []}
  - send: GET /api
    headers: {x-api-key: <key.customer>}
    expect: {status: 429}
