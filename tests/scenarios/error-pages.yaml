about: Errors use the format that the client prefers, and never reflect the request.
origins: {dead: {is: dead}, bad: {status: 500, headers: {content-type: text/plain, etag: '"1"', set-cookie: a=b}, body: stack trace}}
config:
  version: 1
  upstreams:
    dead: {targets: [{address: <origin.dead>}], retry: {attempts: 0}, health: {passive: {failures: 0}}}
    bad: {targets: [{address: <origin.bad>}]}
  policies:
    keys: {type: api-key}
    pages:
      type: error-pages
      pages:
        "401": {html: "<p>Who are you? {{code}}</p>"}
        5xx: {html: "<h1>{{status}} {{title}}</h1>", json: '{"error":{"status":{{status}},"code":"{{code}}"}}'}
    all-pages: {type: error-pages, of: all, pages: {4xx: {text: "no: {{status}}"}, 5xx: {html: "<h1>{{code}}</h1>"}}}
  routes:
    keyed: {match: [{path: {prefix: /keyed}}], policies: [pages, keys], upstream: bad}
    dead: {match: [{path: {prefix: /dead}}], policies: [pages], upstream: dead}
    bad: {match: [{path: {prefix: /bad}}], policies: [pages], upstream: bad}
    all: {match: [{path: {prefix: /all}}], policies: [all-pages], upstream: bad}
    rest: {policies: [all-pages], respond: {status: 404}}
steps:
  - send: GET /dead?%3Cscript%3E
    headers: {accept: "text/html,application/xhtml+xml,*/*;q=0.8"}
    expect: {status: 502, body: "<h1>502 Bad Gateway</h1>", headers: {content-type: text/html; charset=utf-8, vary: accept, x-request-id: "*"}}
  - {send: GET /dead, expect: {status: 502, body: '{"error":{"status":502,"code":"bad_gateway"}}', headers: {content-type: application/json, vary: accept}}}
  - send: GET /keyed
    headers: {accept: text/html}
    expect: {status: 401, body: "<p>Who are you? unauthenticated</p>", headers: {www-authenticate: ApiKey}}
  # API clients still get problem documents.
  - {send: GET /keyed, headers: {accept: application/json}, expect: {status: 401, problem: unauthenticated, headers: {vary: accept}}}
  # A target's error responses pass unchanged, unless the policy is set to replace them.
  - {send: GET /bad, headers: {accept: text/html}, expect: {status: 500, body: stack trace, headers: {etag: '"1"'}}}
  - send: GET /all
    headers: {accept: text/html}
    expect: {status: 500, body: "<h1>upstream</h1>", headers: {content-type: text/html; charset=utf-8, etag: null, set-cookie: a=b, content-length: "17"}}
  - {send: GET /all, headers: {accept: application/json}, expect: {status: 500, body: stack trace, headers: {vary: accept}}}
  - {send: HEAD /all, expect: {status: 500, body: "", headers: {content-length: "17"}}}
  - {send: GET /nowhere, expect: {status: 404, body: "no: 404", headers: {content-type: text/plain; charset=utf-8}}}
