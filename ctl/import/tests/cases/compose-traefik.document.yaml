# Imported from compose-traefik.yml. To see the changes: gwctl plan -f FILE
# - compose-traefik.yml:1: routes with `raw_path` forward `%2F` as before, but `//` is no longer merged, and dot segments get 400. If no target needs `%2F`, remove `raw_path`
# - compose-traefik.yml:1: a path gets 400 if it differs only in case, a trailing slash, `;` or escapes from a path whose route is closed, responds with an error or has a further policy
# - compose-traefik.yml:1: targets also get `Via` and `X-Request-Id`. They get `Forwarded` only from `trusted_proxies`, and headers with `_` or `.` only with `underscores_in_headers: on`. A target's own address in `Location` is replaced
# - compose-traefik.yml:7: targets no longer get `X-Forwarded-Server`, the host name of Traefik (routes blog, api)
# - compose-traefik.yml:9: with `basicAuth`, targets also get the name of the user in `X-Consumer` (route blog)
# - compose-traefik.yml:9: the users in `login` need new passwords, because it has only digests: gwctl key create --consumer NAME (route blog)
version: 1

upstreams:
  # compose-traefik.yml:14
  api:
    targets:
      - address: api:8080
    timeout:
      response: 1h
  # compose-traefik.yml:3
  blog:
    targets:
      - address: blog:3000
    timeout:
      response: 1h

policies:
  # compose-traefik.yml:9
  basic:
    hide: false
    type: basic
  # compose-traefik.yml:9
  only-login:
    allow:
      - groups:
          - login
    type: authorize

groups:
  login: {}

consumers:
  ann:
    groups:
      - login

routes:
  # compose-traefik.yml:13
  api:
    hosts:
      - blog.example
    match:
      - path:
          prefix: /api
      - path:
          regex: "/api[^/].*"
    raw_path: true
    request:
      headers:
        set:
          x-forwarded-port: "{request.port}"
          x-real-ip: "{request.address}"
    upstream: api
  # compose-traefik.yml:7
  blog:
    hosts:
      - blog.example
    match:
      - path:
          regex: "/.*"
    policies:
      - basic
      - only-login
    raw_path: true
    request:
      headers:
        set:
          x-forwarded-port: "{request.port}"
          x-real-ip: "{request.address}"
    upstream: blog
