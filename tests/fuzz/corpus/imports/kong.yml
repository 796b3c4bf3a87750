_format_version: "3.0"
services:
  - name: Billing API
    url: http://billing-backend/v2
    retries: 3
    read_timeout: 30000
    plugins:
      - {name: key-auth, config: {hide_credentials: true}}
      - {name: acl, config: {allow: [partners]}}
      - {name: rate-limiting, config: {minute: 100, policy: redis}}
    routes:
      - {name: billing, hosts: [api.example], paths: [/billing]}
      - {name: invoices, hosts: [api.example], paths: ['~/invoices/[0-9]+$'], strip_path: false, methods: [GET]}
      - name: signed
        hosts: [api.example]
        paths: [/billing/signed]
        plugins: [{name: hmac-auth}]
  - name: shop
    url: https://shop.internal
    routes:
      - {name: shop, hosts: [shop.example], paths: [/], protocols: [https], preserve_host: true}
      - {name: carts, paths: [/carts], strip_path: false, headers: {x-version: ["2"]}}
      - {name: mutations, paths: [/], methods: [POST], strip_path: false}
    plugins:
      - name: cors
        config: {origins: ["https://shop.example"], credentials: true, max_age: 3600}
      - name: request-transformer
        config: {add: {headers: ["x-from:kong"]}, remove: {headers: [x-debug]}}
  - name: reports
    url: http://reports.internal:8080
    routes: [{name: reports, hosts: [api.example], paths: [/reports/]}]
    plugins: [{name: jwt}]
upstreams:
  - name: billing-backend
    algorithm: least-connections
    targets: [{target: "10.0.1.11:8080", weight: 200}, {target: "10.0.1.12:8080"}]
    healthchecks: {active: {http_path: /healthz, healthy: {interval: 5, successes: 2}}}
plugins:
  - {name: prometheus}
  - {name: ip-restriction, service: shop, config: {deny: [192.0.2.0/24]}}
consumers:
  - username: Acme
    acls: [{group: partners}]
    keyauth_credentials: [{key: acme-key-12345}]
    plugins: [{name: rate-limiting, config: {minute: 1000}}]
  - username: robot
    jwt_secrets: [{key: "https://idp.example", algorithm: HS256, secret: "0123456789abcdef0123456789abcdef"}]
