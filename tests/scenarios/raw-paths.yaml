about: A route with `raw_path` forwards the path exactly as the client sent it, and no path gets around other routes.
origins: {store: {}, blue: {}}
config:
  version: 1
  upstreams:
    store: {targets: [{address: <origin.store>}]}
    blue: {targets: [{address: <origin.blue>}]}
  policies: {nobody: {type: ip, deny: ["0.0.0.0/0"]}}
  routes:
    store:
      raw_path: true
      request: {headers: {set: {x-path: "{request.path}"}}}
      upstream: store
    project:
      match: [{path: {template: "/api/v4/projects/{id}"}}]
      raw_path: true
      request: {headers: {set: {x-project: "{request.params.id}"}}}
      upstream: store
    package: {match: [{path: {exact: /@scope%2Fname}}], raw_path: true, upstream: store}
    files: {match: [{path: {prefix: /files}}], raw_path: true, request: {path: {prefix: /data}}, upstream: store}
    moved: {match: [{path: {prefix: /moved}}], raw_path: true, redirect: {path: {prefix: /files}}}
    admin: {match: [{path: {prefix: /admin}}], policies: [nobody], upstream: store}
    secret: {match: [{path: {template: "/users/{id}/secret"}}], policies: [nobody], upstream: store}
    private: {match: [{path: {template: "/@private/{name}"}}], policies: [nobody], upstream: store}
    first: {match: [{path: {exact: "/plain/a[0]"}}], policies: [nobody], upstream: store}
    second: {match: [{path: {exact: /a%5B1%5D}}], policies: [nobody], upstream: store}
    home:
      hosts: [home.example]
      match: [{path: {regex: "/home/([a-z]+)(.*)"}}]
      raw_path: true
      request:
        headers: {set: {x-user: "{request.params['1']}"}}
        path: {full: "/data/{request.params['1']}/files{request.params['2']}"}
      upstream: store
    plain: {match: [{path: {prefix: /plain}}], upstream: blue}
steps:
  # GitLab, npm registries, S3 stores and image proxies.
  - send: GET /api/v4/projects/group%2Fproject
    expect:
      seen: [{origin: store, target: /api/v4/projects/group%2Fproject, headers: {x-project: group/project}}]
  - {send: GET /@scope%2fname, expect: {seen: [{origin: store, target: /@scope%2fname, headers: {x-path: null}}]}}
  - {send: PUT /bucket/a%2520b.txt, expect: {seen: [{origin: store, target: /bucket/a%2520b.txt}]}}
  # Policies and the target see the same bytes.
  - send: PUT /bucket/dir//two%7e.txt
    expect: {seen: [{origin: store, target: /bucket/dir//two%7e.txt, headers: {x-path: /bucket/dir//two%7e.txt}}]}
  - send: GET /unsafe/300x200/https://example.com/a.png
    expect: {seen: [{origin: store, target: "/unsafe/300x200/https://example.com/a.png"}]}
  - {send: GET /bucket/Icon%0D?a=//b, expect: {seen: [{origin: store, target: /bucket/Icon%0D?a=//b}]}}
  - {send: GET /lib%2Fclass%2Erb, expect: {seen: [{origin: store, target: /lib%2Fclass%2Erb}]}}
  # Only the matched prefix changes.
  - {send: GET /%66iles/a%2fb//c, expect: {seen: [{origin: store, target: /data/a%2fb//c}]}}
  - {send: GET /moved/a%2fb//c, host: a, expect: {status: 302, headers: {location: "http://a/files/a%2fb//c"}}}
  # The capture groups of the match keep their original encoding.
  - send: GET /%68ome/bob%62y/a%2f%62
    host: home.example
    expect: {seen: [{origin: store, target: /data/bob%62y/files/a%2f%62, headers: {x-user: bobby}}]}
  # Other routes still get a normalized path.
  - {send: GET /plain//a/../%7e, expect: {seen: [{origin: blue, target: /plain/~}]}}
  - {send: GET /plain/a%2Fb, expect: {status: 400, problem: invalid, seen: []}}
  # However the target reads a path, it never leads past the policies of another route.
  - {send: GET //admin, expect: {status: 403, seen: []}}
  - {send: GET /%61dmin, expect: {status: 403, seen: []}}
  - {send: GET /admin%2Fusers, expect: {status: 400, seen: []}}
  - {send: GET /%2Fadmin, expect: {status: 400, seen: []}}
  - {send: GET /x%2F..%2Fadmin, expect: {status: 400, seen: []}}
  - {send: GET /%2561dmin, expect: {status: 400, seen: []}}
  - {send: GET /%2561dmin/%FF, expect: {status: 400, seen: []}}
  - {send: GET /%2F;a%2Fb/admin, expect: {status: 400, seen: []}}
  - {send: GET /users/a%5Cb%2Fsecret, expect: {status: 400, seen: []}}
  - {send: GET /users/;a%2Fsecret, expect: {status: 400, seen: []}}
  - {send: GET /%40private/a, expect: {status: 400, seen: []}}
  - {send: GET /%40private/a%2Fb, expect: {status: 400, seen: []}}
  - {send: GET /plain/a%5B0%5D, expect: {status: 400, seen: []}}
  - {send: "GET /a[1]", expect: {status: 400, seen: []}}
  - {send: "GET /plain/a[2]%5B", expect: {seen: [{origin: blue, target: "/plain/a[2]%5B"}]}}
  - {send: GET /bucket/%2e%2e/other, expect: {status: 400, seen: []}}
  - {send: GET /bucket/a%00, expect: {status: 400, seen: []}}
