# Imported from nginx.conf. To see the changes: gwctl plan -f FILE
# - nginx.conf:1: unusual paths and forwarding headers are treated differently: see docs/recipes/migrate.md#encoded-paths-and-headers
# - nginx.conf:10: the redirect of this `server` became `https_redirect`, which has status 308, and normalises the path unless the route has `raw_path` (routes www.example-api-slash, www.example-login-if, www.example-login, www.example-assets-slash, www.example-health, www.example-assets, www.example-png-css, www.example-git, www.example-php, www.example-admin, www.example-api, www.example, example)
# - nginx.conf:10: nginx gives requests for unknown hosts to this `server`. Here they get 404, or go to a route without `hosts` (routes www.example, www.example-api-slash, www.example-login-if, www.example-login, www.example-assets-slash, www.example-health, www.example-assets, www.example-png-css, www.example-git, www.example-php, www.example-admin, www.example-api)
# - nginx.conf:13: the folder for ACME challenges is left out: the nodes answer their own challenges
# - nginx.conf:23: nginx decodes a path that it rewrites. Here escapes such as `%40` stay, and paths with `%2F`, `%5C` or `%252F` get 400. To forward them unchanged, set `raw_path: true` (route www.example-api)
# - nginx.conf:31: `/login/` goes to the route for `/login` while that is closed, responds with an error or has a further protection, because targets may treat both alike. To keep them apart, add the match `exact: /login/` to the other route (routes www.example-login, www.example)
# - nginx.conf:33: `limit_req` without `nodelay` delays a burst. Here the target gets it at once (route www.example-login)
# - nginx.conf:36: `add_header` without `always` now applies to error responses too (route www.example-png-css)
# - sites/status.conf:1: this `server` has no TLS, but its routes also take requests over HTTPS. To prevent that, add `scheme: http` to their `match` (route status.example)
# - nginx.conf:1: keys and certificates (1) are not part of the document: write them to a script with `--credentials FILE`, and run it after `gwctl apply`
# - nginx.conf:19: nothing renews this certificate in the cluster. Run `gwctl certificate set NAME` with `--acme --host HOST`, or with `--chain` and `--key` after each renewal
# - nginx.conf:27: the users in `htpasswd` need new passwords, because it has only digests: gwctl key create --consumer NAME (route www.example-admin)
version: 1

upstreams:
  # nginx.conf:23
  "10.0.1.21-9000":
    targets:
      - address: 10.0.1.21:9000
    timeout:
      connect: 1m
      response: 5m
  # nginx.conf:36
  "10.0.1.31-80":
    targets:
      - address: 10.0.1.31:80
    timeout:
      connect: 1m
      response: 1m
  # nginx.conf:4
  shop:
    balance: least_requests
    health:
      passive:
        eject: 30s
        failures: 3
    targets:
      - address: 10.0.1.11:8080
        weight: 2
      - address: 10.0.1.12:8080
      - address: 10.0.1.13:8080
        priority: 1
    timeout:
      connect: 1m
      response: 1m
  # sites/status.conf:3
  status.internal:
    targets:
      - address: status.internal:3000
    timeout:
      connect: 1m
      response: 1m

policies:
  # nginx.conf:27
  basic:
    allow: all
    hide: false
    type: basic
  # nginx.conf:2
  body-10m:
    max: "10MiB"
    type: body-limit
  # nginx.conf:25
  ip:
    allow:
      - "10.0.0.0/8"
    type: ip
  # nginx.conf:33
  logins:
    by: address
    limit:
      burst: 11
      per: 1s
      requests: 5
    refusal:
      status: 503
    type: rate-limit
  # nginx.conf:27
  only-htpasswd:
    allow:
      - groups:
          - htpasswd
    type: authorize

groups:
  htpasswd: {}

consumers:
  ann:
    aliases:
      - Ann
    groups:
      - htpasswd

routes:
  # nginx.conf:42
  example:
    hosts:
      - example
    raw_path: true
    redirect:
      host: www.example
      scheme: https
      status: 301
  # sites/status.conf:3
  status.example:
    hosts:
      - status.example
    policies:
      - body-10m
    raw_path: true
    request:
      headers:
        set:
          x-real-ip: "{request.address}"
      host: status.internal:3000
    upstream: status.internal
  # nginx.conf:22
  www.example:
    hosts:
      - www.example
    https_redirect: true
    policies:
      - body-10m
    raw_path: true
    upstream: shop
  # nginx.conf:24
  # `^?` only lowers the priority: the expression ranks like the prefix `/`.
  www.example-admin:
    hosts:
      - www.example
    https_redirect: true
    match:
      - path:
          regex: "^?/admin.*"
    policies:
      - ip
      - basic
      - only-htpasswd
      - body-10m
    raw_path: true
    upstream: shop
  # nginx.conf:23
  # `^?` only lowers the priority: the expression ranks like the prefix `/`.
  www.example-api:
    hosts:
      - www.example
    https_redirect: true
    match:
      - path:
          regex: "^?/api/(.*)"
    policies:
      - body-10m
    request:
      path:
        full: "/v1/{request.params['1']}"
    upstream: "10.0.1.21-9000"
  # nginx.conf:23
  www.example-api-slash:
    hosts:
      - www.example
    https_redirect: true
    match:
      - path:
          exact: /api
    redirect:
      path:
        full: /api/
      status: 301
  # nginx.conf:39
  www.example-assets:
    hosts:
      - www.example
    https_redirect: true
    match:
      - path:
          prefix: /assets
    policies:
      - body-10m
    raw_path: true
    upstream: "10.0.1.31-80"
  # nginx.conf:39
  www.example-assets-slash:
    hosts:
      - www.example
    https_redirect: true
    match:
      - path:
          exact: /assets
    redirect:
      path:
        full: /assets/
      status: 301
  # nginx.conf:37
  # `^` at the beginning changes nothing: the longest expression wins.
  www.example-git:
    hosts:
      - www.example
    https_redirect: true
    match:
      - path:
          regex: "^^^^.*/\\.git.*"
    respond:
      status: 403
  # nginx.conf:40
  www.example-health:
    hosts:
      - www.example
    https_redirect: true
    match:
      - path:
          exact: /health
    respond:
      body: ok
      headers:
        content-type: text/plain
      status: 200
  # nginx.conf:31
  www.example-login:
    hosts:
      - www.example
    https_redirect: true
    match:
      - path:
          exact: /login
    policies:
      - body-10m
      - logins
    upstream: shop
  # nginx.conf:32
  www.example-login-if:
    hosts:
      - www.example
    https_redirect: true
    match:
      - methods:
          - GET
        path:
          exact: /login
    respond:
      headers:
        location: /account
      status: 302
  # nginx.conf:38
  # `^` at the beginning changes nothing: the longest expression wins.
  # Closed: `fastcgi_pass` does not speak HTTP. Keep nginx for it on another port, and import again with `--old-gateway http://HOST:PORT`
  www.example-php:
    hosts:
      - www.example
    https_redirect: true
    match:
      - path:
          regex: "^^^^^.*\\.php$"
    policies:
      - body-10m
    respond:
      body: |
        Not available yet.
      status: 501
  # nginx.conf:36
  www.example-png-css:
    hosts:
      - www.example
    https_redirect: true
    match:
      - path:
          regex: "(?i).*\\.(png|css)"
    policies:
      - body-10m
    raw_path: true
    response:
      headers:
        add:
          cache-control: public
    upstream: "10.0.1.31-80"
