services:
  blog:
    image: blog
    expose: ["3000"]
    labels:
      - traefik.enable=true
      - traefik.http.routers.blog.rule=Host(`blog.example`)
      - traefik.http.routers.blog.middlewares=login
      - traefik.http.middlewares.login.basicauth.users=ann:$$apr1$$x$$y
  api:
    image: api
    labels:
      traefik.http.routers.api.rule: Host(`blog.example`) && PathPrefix(`/api`)
      traefik.http.services.api.loadbalancer.server.port: "8080"
