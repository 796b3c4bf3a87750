about: A forbidden MCP tool reaches the target in no spelling, and allowed requests reach it unchanged.
origins:
  blue: {}
keys: {ops: ops, support: support, guest: guest}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  groups: {ops: {}, support: {policies: {small: {max: 1KiB}}}}
  consumers: {ops: {groups: [ops]}, support: {groups: [support]}, guest: {}}
  policies:
    keys: {type: api-key}
    small: {type: body-limit, max: 64}
    tools:
      type: authorize
      allow:
        - {groups: [ops]}
        - {methods: [GET, DELETE]}
        - {when: "type(body) == map && body.?method.orValue('') != 'tools/call'"}
        - {groups: [support], when: "body.params.name in ['search', 'read_ticket']"}
    trial: {type: authorize, shadow: true, deny: [{when: "body.a == 1"}]}
    either: {type: authorize, allow: [{when: "body.a == 1 || true"}, {methods: [POST]}]}
    raw: {type: authorize, allow: [{when: "raw_body.size() == 7"}]}
  routes:
    raw: {match: [{path: {exact: /raw}}], policies: [raw], upstream: blue}
    mcp: {match: [{path: {exact: /mcp}}], policies: [keys, tools], upstream: blue}
    small: {match: [{path: {exact: /small}}], policies: [keys, tools, small], upstream: blue}
    trial: {match: [{path: {exact: /trial}}], policies: [keys, trial], upstream: blue}
    either: {match: [{path: {exact: /either}}], policies: [keys, either], upstream: blue}
steps:
  # Allowed requests.
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{ "id": 1.0, "ID": 2, "method":"tools/call", "params":{"name":"search"} }'
    expect: {status: 200, seen: [{origin: blue, body: '{ "id": 1.0, "ID": 2, "method":"tools/call", "params":{"name":"search"} }'}]}
  - send: POST /mcp
    headers: {x-api-key: <key.guest>}
    body: '{"method":"tools/list"}'
    expect: {status: 200, seen: [{origin: blue}]}
  - send: GET /mcp
    headers: {x-api-key: <key.guest>}
    expect: {status: 200, seen: [{origin: blue}]}
  - send: POST /mcp
    headers: {x-api-key: <key.ops>}
    body: '{"method":"tools/call","params":{"name":"drop"}}'
    expect: {status: 200, seen: [{origin: blue}]}
  - send: POST /mcp
    headers: {x-api-key: <key.support>, content-type: "application/json; charset=UTF-8"}
    body: '{"method":"tools/call","params":{"name":"search"}}'
    expect: {status: 200, seen: [{origin: blue}]}
  # An earlier rule allows this caller, so the body is not read.
  - send: POST /mcp
    headers: {x-api-key: <key.ops>}
    body: 'no JSON'
    expect: {status: 200, seen: [{origin: blue}]}
  # The rules understand these spellings.
  - send: POST /mcp
    headers: {x-api-key: <key.guest>}
    body: '{"method":"tools/call","params":{"name":"search"}}'
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"name":"drop"}}'
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"params":{"name":"drop"},"method":"tools/call"}'
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: " {\n\"method\":\"tools/call\" ,\t\"params\":{\"name\":\"drop\"}}\r\n"
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"name":"\u0064rop"}}'
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"n\u0061me":"drop"}}'
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools\/call","params":{"name":"drop"}}'
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"\u006dethod":"tools/call","params":{"name":"drop"}}'
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"name":["search","drop"]}}'
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"name":"search\u0000drop"}}'
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"arguments":{"name":"search"},"name":"drop"}}'
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '[{"method":"tools/call","params":{"name":"drop"}}]'
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '[{"method":"tools/call","params":{"name":"search"}},{"method":"tools/call","params":{"name":"drop"}}]'
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '"{\"method\":\"tools/call\",\"params\":{\"name\":\"drop\"}}"'
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":["drop"]}'
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>, mcp-name: search}
    body: '{"method":"tools/call","params":{"name":"drop"}}'
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>, content-type: text/plain}
    body: '{"method":"tools/call","params":{"name":"drop"}}'
    expect: {status: 403, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>, x-http-method-override: GET}
    body: '{"method":"tools/call","params":{"name":"drop"}}'
    expect: {status: 403, seen: []}
  - send: GET /mcp
    headers: {x-api-key: <key.support>, x-http-method-override: POST}
    body: '{"method":"tools/call","params":{"name":"drop"}}'
    expect: {status: 403, seen: []}
  - send: PUT /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"name":"drop"}}'
    expect: {status: 403, seen: []}
  # Members that are there twice, or in another case.
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"name":"drop","name":"search"}}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"name":"search","name":"drop"}}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"name":"search","Name":"drop"}}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"NAME":"drop"}}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"n\u0061me":"drop","name":"search"}}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"name\u0000":"drop","name":"search"}}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"name":"search","name\ud800":"drop"}}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","method":"ping","params":{"name":"drop"}}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"Method":"tools/call","params":{"name":"drop"}}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"ping","METHOD":"tools/call","params":{"name":"drop"}}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"name":"drop"},"params":{"name":"search"}}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"name":"search"},"param\u017f":{"name":"drop"}}'
    expect: {status: 400, seen: []}
  # Not one JSON value in UTF-8.
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"name":"search"}}{"method":"tools/call","params":{"name":"drop"}}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: "{\"method\":\"tools/call\",\"params\":{\"name\":\"search\"}}\n{\"method\":\"tools/call\",\"params\":{\"name\":\"drop\"}}"
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: "\ufeff{\"method\":\"tools/call\",\"params\":{\"name\":\"drop\"}}"
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: "{\u0000\"\u0000m\u0000e\u0000t\u0000h\u0000o\u0000d\u0000\"\u0000:\u0000\"\u0000t\u0000o\u0000o\u0000l\u0000s\u0000/\u0000c\u0000a\u0000l\u0000l\u0000\"\u0000}\u0000"
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '/**/{"method":"tools/call","params":{"name":"drop"}}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{"method":"tools/call","params":{"name":"drop"},}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: '{''method'':''tools/call'',''params'':{''name'':''drop''}}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>}
    body: 'method=tools/call&params[name]=drop'
    expect: {status: 415, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>, content-type: "application/json; charset=utf-7"}
    body: '{"method":"+AHQ-ools/call","params":{"name":"drop"}}'
    expect: {status: 400, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.support>, content-encoding: gzip}
    body: '{"method":"tools/call","params":{"name":"search"}}'
    expect: {status: 415, seen: []}
  # A target could parse these bytes in another format.
  - send: POST /mcp
    headers: {x-api-key: <key.guest>, content-type: application/x-www-form-urlencoded}
    body: '{"id":"&method=tools/call&"}'
    expect: {status: 415, problem: invalid, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.guest>, content-type: [application/json, application/x-www-form-urlencoded]}
    body: '{"id":"&method=tools/call&"}'
    expect: {status: 415, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.guest>}
    body: '{"id":"&method=tools/call&"}'
    expect: {status: 415, seen: []}
  - send: POST /mcp
    headers: {x-api-key: <key.guest>, content-type: application/json, connection: content-type}
    body: '{"id":"&method=tools/call&"}'
    expect: {status: 200, seen: [{origin: blue, headers: {content-type: application/json}}]}
  - send: POST /mcp
    headers: {x-api-key: <key.guest>, content-type: application/json}
    body: '{"id":"&method=tools/call&"}'
    expect: {status: 200, seen: [{origin: blue}]}
  # `raw_body` has the bytes of any type.
  - send: POST /raw
    headers: {content-type: application/x-www-form-urlencoded}
    body: 'a=1&b=2'
    expect: {status: 200, seen: [{origin: blue, body: 'a=1&b=2'}]}
  # A later rule does not allow an ambiguous body.
  - send: POST /either
    headers: {x-api-key: <key.support>}
    body: '{"A":1}'
    expect: {status: 400, seen: []}
  - send: POST /either
    headers: {x-api-key: <key.support>}
    body: '{"b":1}'
    expect: {status: 200, seen: [{origin: blue}]}
  # The limit is the route's, with the overrides of groups.
  - send: POST /small
    headers: {x-api-key: <key.guest>}
    body: '{"method":"ping","id":"xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx"}'
    expect: {status: 413, seen: []}
  - send: POST /small
    headers: {x-api-key: <key.support>}
    body: '{"method":"ping","id":"xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx"}'
    expect: {status: 200, seen: [{origin: blue}]}
  # Shadow mode refuses nothing.
  - send: POST /trial
    headers: {x-api-key: <key.support>}
    body: '{"a":1,"a":2}'
    expect: {status: 200, seen: [{origin: blue}]}
  - send: POST /trial
    headers: {x-api-key: <key.support>}
    body: 'no JSON'
    expect: {status: 200, seen: [{origin: blue, body: no JSON}]}
