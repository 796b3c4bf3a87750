about: URLs and paths of the target become those that the client can request.
origins:
  app:
    status: 302
    headers:
      location: /login?next=/é
      link: '</page/2>; rel="next"'
      set-cookie: [a=1; Path=/; HttpOnly, b=é; path=/sub]
config:
  version: 1
  upstreams: {app: {targets: [{address: <origin.app>}]}}
  routes:
    public:
      match: [{path: {prefix: /ng}}]
      request: {path: {prefix: /}}
      response: {public_urls: true}
      upstream: app
    default: {match: [{path: {prefix: /default}}], request: {path: {prefix: /}}, upstream: app}
steps:
  - send: GET /ng/dir
    expect:
      headers:
        location: /ng/login?next=/é
        link: '</ng/page/2>; rel="next"'
        set-cookie: [a=1; Path=/ng; HttpOnly, b=é; path=/ng/sub]
      seen: [{origin: app, target: /dir}]
  # Another route may take the path `/login`.
  - {send: GET /default/dir, expect: {headers: {location: /login?next=/é, set-cookie: [a=1; Path=/; HttpOnly, b=é; path=/sub]}}}
