about: Requests of the applications in docs/recipes/applications.md arrive as their clients send them.
origins: {app: {}, registry: {status: 202, headers: {location: "http://registry.example/v2/app/blobs/uploads/1?_state=a"}}}
config:
  version: 1
  upstreams:
    app: {targets: [{address: <origin.app>}]}
    registry: {targets: [{address: <origin.registry>}]}
  policies: {office: {type: ip, allow: [10.0.0.0/8]}}
  routes:
    gitlab: {hosts: [git.example], raw_path: true, upstream: app}
    npm: {hosts: [npm.example], raw_path: true, upstream: app}
    s3: {hosts: [s3.example, "*.s3.example"], raw_path: true, upstream: app}
    registry: {hosts: [registry.example], upstream: registry}
    grafana: {hosts: [www.example], match: [{path: {prefix: /grafana}}], raw_path: true, upstream: app}
    jupyter: {hosts: [jupyter.example], raw_path: true, upstream: app}
    nextcloud: {hosts: [cloud.example], raw_path: true, upstream: app}
    login: {hosts: [login.example], upstream: app}
    login-admin: {hosts: [login.example], match: [{path: {prefix: /admin}}], policies: [office], upstream: app}
steps:
  - send: GET /api/v4/projects/group%2Fproject/repository/files/lib%2Fclass%2Erb/raw?ref=main
    host: git.example
    expect:
      seen:
        - {origin: app, target: "/api/v4/projects/group%2Fproject/repository/files/lib%2Fclass%2Erb/raw?ref=main"}
  - {send: GET /@scope%2fname, host: npm.example, expect: {seen: [{origin: app, target: /@scope%2fname}]}}
  - send: PUT /-/package/@scope%2fname/dist-tags/latest
    host: npm.example
    body: '"1.0.0"'
    expect: {seen: [{origin: app, target: /-/package/@scope%2fname/dist-tags/latest, body: '"1.0.0"'}]}
  - send: PUT /bucket/dir//100%25%20%2B.txt
    host: s3.example
    headers: {authorization: "AWS4-HMAC-SHA256 Credential=a", x-amz-content-sha256: UNSIGNED-PAYLOAD}
    body: hello
    expect:
      seen:
        - origin: app
          target: /bucket/dir//100%25%20%2B.txt
          headers: {host: s3.example, authorization: "AWS4-HMAC-SHA256 Credential=a"}
          body: hello
  - {send: GET //two, host: bucket.s3.example, expect: {seen: [{origin: app, target: //two}]}}
  - send: POST /v2/app/blobs/uploads/
    host: registry.example
    expect:
      status: 202
      headers: {location: "http://registry.example/v2/app/blobs/uploads/1?_state=a"}
      seen: [{origin: registry, headers: {content-length: "0", x-forwarded-proto: http}}]
  - send: GET /grafana/api/live/ws
    host: www.example
    expect: {seen: [{origin: app, target: /grafana/api/live/ws, headers: {host: www.example}}]}
  - send: GET /grafana/api/datasources/name/prod%2Fmetrics
    host: www.example
    expect: {seen: [{origin: app, target: /grafana/api/datasources/name/prod%2Fmetrics}]}
  - {send: GET /api/contents/a%252520b.ipynb, host: jupyter.example, expect: {seen: [{origin: app, target: /api/contents/a%252520b.ipynb}]}}
  - send: PROPFIND /remote.php/dav/files/ann/100%25.txt
    host: cloud.example
    headers: {depth: "0"}
    expect: {seen: [{origin: app, method: PROPFIND, target: /remote.php/dav/files/ann/100%25.txt}]}
  - send: MOVE /remote.php/dav/files/ann/a
    host: cloud.example
    headers: {destination: "http://cloud.example/remote.php/dav/files/ann/b%252Fc"}
    expect:
      seen: [{origin: app, method: MOVE, headers: {destination: "http://cloud.example/remote.php/dav/files/ann/b%252Fc"}}]
  - {send: GET /realms/master/account, host: login.example, expect: {status: 200}}
  - {send: GET /admin/master/console, host: login.example, expect: {status: 403, seen: []}}
