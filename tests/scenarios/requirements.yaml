about: Required policies run for all requests that fit, whichever route takes them and however the path is spelled.
origins:
  blue: {}
  page: {headers: {cache-control: "public, max-age=60"}, body: page}
keys: {acme: acme}
config:
  version: 1
  upstreams:
    blue: {targets: [{address: <origin.blue>}]}
    page: {targets: [{address: <origin.page>}]}
  consumers: {acme: {}}
  policies:
    keys: {type: api-key, in: {header: x-api-key}}
    shield: {type: waf, shadow: false}
    stored: {type: cache}
  requirements:
    internal:
      for: ["*.corp.example", api.example/admin]
      except: [status.corp.example, api.example/admin/health]
      policies: [keys]
    everywhere: {for: [/billing, "*/reports"], except: [/billing/prices], policies: [keys]}
  routes:
    all: {raw_path: true, upstream: blue}
    secret: {match: [{path: {prefix: /secret}}], policies: [keys], upstream: blue}
    moved: {hosts: [old.corp.example], redirect: {host: new.corp.example}}
    fixed: {hosts: [fixed.corp.example], respond: {status: 200}}
    joined: {hosts: [joined.corp.example], compose: {steps: {one: {upstream: blue}}}}
    pages: {hosts: [www.example], policies: [stored], upstream: page}
steps:
  - {send: GET /shop, host: api.example, expect: {status: 200}}
  - {send: GET /administrator, host: api.example, expect: {status: 200}}
  - {send: GET /admin/health/db, host: api.example, expect: {status: 200}}
  - {send: GET /admin, host: status.corp.example, expect: {status: 200}}
  - {send: GET /admin, host: api.example, headers: {x-api-key: <key.acme>}, expect: {status: 200}}
  # The route names the policy too. A second run would not find the key, which the first one removes.
  - {send: GET /secret, host: wiki.corp.example, headers: {x-api-key: <key.acme>}, expect: {status: 200}}

  - {send: GET /billing/prices, host: x, expect: {status: 200}}
  - {send: GET /billing, host: x, expect: {status: 401, seen: []}}
  - {send: GET /reports/1, host: www.example, expect: {status: 401, seen: []}}
  - {send: GET /admin, host: "API.Example.:8080", expect: {status: 401, seen: []}}
  - {send: GET /ADMIN/, host: api.example, expect: {status: 401, seen: []}}
  - {send: GET //admin, host: api.example, expect: {status: 401, seen: []}}
  - {send: GET /%2561dmin, host: api.example, expect: {status: 401, seen: []}}
  - {send: GET /admin%2Fusers, host: api.example, expect: {status: 401, seen: []}}
  - {send: GET /admin;x/users, host: api.example, expect: {status: 401, seen: []}}
  - {send: GET /admin/health;x, host: api.example, expect: {status: 401, seen: []}}
  - {send: GET /.auth/other, host: wiki.corp.example, expect: {status: 401, seen: []}}
  - {send: GET /, host: old.corp.example, expect: {status: 401}}
  - {send: GET /, host: fixed.corp.example, expect: {status: 401}}
  - {send: GET /, host: joined.corp.example, expect: {status: 401, seen: []}}
  # The route `all` has the policy only for other requests, so it still must not take this one.
  - {send: GET /secret%2Fa, host: api.example, expect: {status: 400, seen: []}}

  # The firewall runs after the cache, which must not answer with a page from before the requirement.
  - {send: "GET /?q=%3Cscript%3Ealert(1)%3C/script%3E", host: www.example, expect: {status: 200}}
  - {send: "GET /?q=%3Cscript%3Ealert(1)%3C/script%3E", host: www.example, expect: {status: 200, seen: []}}
  - apply: {version: 1, requirements: {baseline: {policies: [shield]}}}
  - {send: "GET /?q=%3Cscript%3Ealert(1)%3C/script%3E", host: www.example, expect: {status: 403, seen: []}}

  # The list of a route does not move a required policy, which is the last to change the response.
  - apply:
      version: 1
      policies:
        frames: {type: transform, response: {headers: {set: {x-frame-options: DENY}}}}
        embed: {type: transform, response: {headers: {remove: [x-frame-options]}}}
      requirements: {frames: {for: [embed.example], policies: [frames]}}
      routes: {embed: {hosts: [embed.example], policies: [embed, frames], upstream: blue}}
  - {send: GET /, host: embed.example, expect: {status: 200, headers: {x-frame-options: DENY}}}
