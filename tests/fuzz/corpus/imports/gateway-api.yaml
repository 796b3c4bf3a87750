apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public}
spec:
  gatewayClassName: any
  listeners:
    - {name: http, port: 80, protocol: HTTP}
    - {name: https, port: 443, protocol: HTTPS, hostname: "*.example"}
    - {name: postgres, port: 5432, protocol: TCP}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: orders, namespace: shop}
spec:
  parentRefs: [{name: public, sectionName: https}]
  hostnames: [api.example, other.test]
  rules:
    - matches:
        - path: {type: PathPrefix, value: /orders}
          headers: [{name: x-beta, value: "1"}]
      backendRefs: [{name: orders-next, port: 8080}]
    - matches: [{path: {type: PathPrefix, value: /orders}}]
      filters:
        - type: URLRewrite
          urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}
      timeouts: {request: 10s}
      backendRefs: [{name: orders, port: 8080, weight: 9}, {name: orders-next, port: 8080, weight: 1}]
    - name: carts
      matches: [{path: {type: Exact, value: /carts}, method: GET}, {path: {type: Exact, value: /cart}}]
      backendRefs: [{name: orders, port: 8080}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: to-https}
spec:
  parentRefs: [{name: public, sectionName: http}]
  rules:
    - filters: [{type: RequestRedirect, requestRedirect: {scheme: https, statusCode: 301}}]
---
apiVersion: gateway.networking.k8s.io/v1alpha2
kind: TCPRoute
metadata: {name: db}
spec:
  parentRefs: [{name: public, sectionName: postgres}]
  rules: [{backendRefs: [{name: db, port: 5432}]}]
