http:
  routers:
    orders:
      rule: Host(`api.example`) && (PathPrefix(`/orders`) || PathPrefix(`/carts`))
      entryPoints: [websecure]
      middlewares: [staff, limit]
      service: orders
    strip:
      rule: Host(`api.example`) && PathPrefix(`/old`)
      entryPoints: [websecure]
      middlewares: [strip-old]
      service: split
    rest:
      rule: Host(`api.example`)
      entryPoints: [websecure]
      service: orders
    to-https:
      rule: HostRegexp(`{any:.+}.example`)
      entryPoints: [web]
      middlewares: [to-https]
      service: noop@internal
    lua:
      rule: Host(`api.example`) && PathPrefix(`/lua`)
      entryPoints: [websecure]
      middlewares: [custom]
      service: orders
  services:
    orders:
      loadBalancer:
        servers: [{url: "http://10.0.1.11:8080"}, {url: "http://10.0.1.12:8080"}]
        healthCheck: {path: /healthz, interval: 10s}
    next:
      loadBalancer: {servers: [{url: "https://next.internal"}]}
    split:
      weighted: {services: [{name: orders, weight: 9}, {name: next, weight: 1}]}
  middlewares:
    staff: {ipAllowList: {sourceRange: [10.0.0.0/8]}}
    limit: {rateLimit: {average: 100, burst: 50}}
    strip-old: {stripPrefix: {prefixes: [/old]}}
    to-https: {redirectScheme: {scheme: https, permanent: true}}
    custom: {plugin: {lua: {}}}
