about: A limit of tokens asks for the usage of a stream, charges it, and hides it from clients that have not asked.
origins:
  llm:
    headers: {content-type: text/event-stream}
    body: "data: {\"choices\":[{\"delta\":{\"content\":\"a\"}}]}\n\ndata: {\"choices\":[],\"usage\":{\"total_tokens\":400}}\n\ndata: [DONE]\n\n"
  plain: {headers: {content-type: application/json}, body: '{"input_tokens":12}'}
keys: {small: llm-small, large: llm-large}
config:
  version: 1
  upstreams:
    llm: {targets: [{address: <origin.llm>}]}
    plain: {targets: [{address: <origin.plain>}]}
  policies:
    keys: {type: api-key, in: bearer}
    llm-month: {type: quota, by: consumer, limit: {tokens: 1000, per: month}}
    llm-hour: {type: rate-limit, by: consumer, limit: {tokens: 100000, per: 1h}, headers: false}
    llm-shadow: {type: rate-limit, by: all, limit: {tokens: 1, per: 1h}, shadow: true}
  groups:
    llm-gold: {policies: {llm-month: {limit: {tokens: 5000, per: month}}}}
  consumers:
    llm-small: {}
    llm-large: {groups: [llm-gold]}
  routes:
    llm: {match: [{path: {prefix: /v1}}], policies: [keys, llm-hour, llm-month], upstream: llm}
    free:
      match: [{path: {exact: /v1/models}}, {path: {exact: /v1/messages/count_tokens}}]
      policies: [keys, llm-month]
      upstream: plain
    shadow: {match: [{path: {prefix: /shadow}}], policies: [llm-shadow], upstream: llm}
steps:
  - send: POST /v1/messages/count_tokens?beta=true
    headers: {authorization: Bearer <key.small>, content-type: application/json}
    body: '{"messages":[]}'
    times: 9
    expect: {status: 200}
  - send: POST /v1/chat/completions
    headers: {authorization: Bearer <key.small>, content-type: application/json}
    body: '{"max_output_tokens":1,"stream":"true"}'
    expect:
      status: 200
      body: "data: {\"choices\":[{\"delta\":{\"content\":\"a\"}}]}\n\ndata: [DONE]\n\n"
      seen: [{origin: llm, body: '{"max_output_tokens":1,"stream":"true","stream_options":{"include_usage":true}}'}]
  - send: POST /v1/chat/completions
    headers: {authorization: Bearer <key.small>, content-type: application/json}
    body: '{"stream":true,"stream_options":{"include_usage":true}}'
    expect:
      status: 200
      body: "data: {\"choices\":[{\"delta\":{\"content\":\"a\"}}]}\n\ndata: {\"choices\":[],\"usage\":{\"total_tokens\":400}}\n\ndata: [DONE]\n\n"
  # 800 are used, and a request without a maximum reserves a quarter of the limit.
  - {send: POST /v1/responses, headers: {authorization: Bearer <key.small>}, body: '{}', expect: {status: 429, seen: []}}
  - {send: POST /v1/responses, headers: {authorization: Bearer <key.small>}, body: '{"max_output_tokens":9}', expect: {status: 200}}
  - {send: GET /v1/models, headers: {authorization: Bearer <key.small>}, expect: {status: 200}}
  - {send: POST /v1/responses, headers: {authorization: Bearer <key.large>}, body: '{}', times: 5, expect: {status: 200}}
  - send: POST /v1/responses
    headers: {authorization: Bearer <key.large>, content-encoding: gzip}
    body: '{}'
    expect: {status: 415, seen: []}
  - send: POST /shadow/chat/completions
    body: '{"stream":true}'
    times: 2
    expect: {status: 200, body: "data: {\"choices\":[{\"delta\":{\"content\":\"a\"}}]}\n\ndata: [DONE]\n\n"}
  - {send: POST /shadow/chat/completions, body: no JSON, expect: {status: 200, seen: [{origin: llm, body: no JSON}]}}
