# Imported from compose-traefik.yml. To see the changes: gwctl plan -f FILE
# - compose-traefik.yml:1: unusual paths and forwarding headers are treated differently: see docs/recipes/migrate.md#encoded-paths-and-headers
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
    allow: all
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
