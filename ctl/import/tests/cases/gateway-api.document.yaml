# Imported from gateway-api.yaml. To see the changes: gwctl plan -f FILE
# - gateway-api.yaml:1: unusual paths and forwarding headers are treated differently: see docs/recipes/migrate.md#encoded-paths-and-headers
# - gateway-api.yaml:21: targets have the names of services in the Kubernetes cluster. Nodes outside of it need other addresses (and in 3 other locations)
# - gateway-api.yaml:40: each node needs this listener: gwnode run --tcp postgres=0.0.0.0:5432
version: 1

upstreams:
  # gateway-api.yaml:45
  db:
    targets:
      - address: db.default.svc.cluster.local:5432
  # gateway-api.yaml:27
  orders:
    targets:
      - address: orders.shop.svc.cluster.local:8080
  # gateway-api.yaml:21
  orders-next:
    targets:
      - address: orders-next.shop.svc.cluster.local:8080

routes:
  # gateway-api.yaml:18
  orders-1:
    hosts:
      - api.example
    match:
      - headers:
          x-beta:
            exact: "1"
        path:
          prefix: /orders
        scheme: https
    upstream: orders-next
  # gateway-api.yaml:22
  orders-2:
    hosts:
      - api.example
    match:
      - path:
          prefix: /orders
        scheme: https
    request:
      path:
        prefix: /
    timeout:
      request: 10s
    upstreams:
      - upstream: orders
        weight: 9
      - upstream: orders-next
        weight: 1
  # gateway-api.yaml:28
  orders-carts:
    hosts:
      - api.example
    match:
      - methods:
          - GET
        path:
          exact: /carts
        scheme: https
      - path:
          exact: /cart
        scheme: https
    upstream: orders
  # gateway-api.yaml:38
  to-https:
    match:
      - scheme: http
    redirect:
      scheme: https
      status: 301

tcp_routes:
  # gateway-api.yaml:40
  db:
    listeners:
      - postgres
    upstream: db
