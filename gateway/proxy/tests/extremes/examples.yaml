# Valid objects in which the tests set one field after the other to its extremes. The tests fill in
# most optional fields themselves. $ORIGIN is the address of a server, and $CA is a certificate.

# The objects to which the examples refer. There are also a secret, a key and a certificate `a1`.
shared:
  version: 1
  registries:
    a1: {type: kubernetes}
    consul: {type: consul, address: "http://127.0.0.1:1"}
  upstreams:
    a1: {targets: [{address: "$ORIGIN"}]}
    next: {targets: [{address: "$ORIGIN"}]}
    processor: {protocol: http2, targets: [{address: "127.0.0.1:1"}]}
  policies:
    a1: {type: api-key, allow: all}
    cached: {type: cache}
    tokens: {type: token-issuer, allow: all, host: b1, audience: [a1]}
    limited: {type: body-limit, max: 1MiB}
  groups:
    a1: {}
  consumers:
    a1: {groups: [a1]}
schemas:
  a1:
    api.json: >
      {"openapi": "3.1.0", "info": {"title": "a", "version": "1"}, "paths": {"/a": {"post": {
      "requestBody": {"content": {"application/json": {"schema": {"type": "object"}}}},
      "responses": {"200": {"description": "a"}}}}}}
  protos:
    a.proto: |
      syntax = "proto3";
      import "google/api/annotations.proto";
      service A { rpc Put(Item) returns (Item) { option (google.api.http) = {post: "/a" body: "*"}; } }
      message Item { string a1 = 1; }
rule_sets:
  a1:
    a.conf: SecRule ARGS "@contains attack" "id:1,phase:2,deny,tag:'a1'"

examples:
  registries:
    - {type: kubernetes, kubeconfig: kubeconfig, namespaces: [a1]}
    - {type: kubernetes, gateway_api: {controller: a1/a1, addresses: [a1]}}
    - {type: kubernetes, gateway_api: {service: a1/a1}}
    - {type: consul, address: "https://a1", token: a1, ca: $CA}
  upstreams:
    - targets: [{address: "$ORIGIN"}]
    - targets: [{registered: [10.0.0.0/8], hold: 1m}]
    - targets: [{registry: a1, service: a1/a1, port: a1}]
    - targets: [{registry: consul, service: a1, tags: [a1]}]
    - {targets: [{address: "$ORIGIN"}], hedge: {after: 1ms}}
    - {targets: [{address: "$ORIGIN"}], limits: {connections: 9}, health: {passive: {rate: {percent: 50}}}}
    - {targets: [{address: "$ORIGIN"}], retry: {on: [connect]}, health: {passive: {on: [connect]}}}
    - {targets: [{address: "$ORIGIN"}], sticky: {cookie: a1}}
    - {targets: [{address: "$ORIGIN"}], protocol: http2, http2: {}}
    - {targets: [{address: "$ORIGIN"}], health: {active: {http: {statuses: [2xx]}, timeout: 100ms}}}
    - {targets: [{address: "$ORIGIN"}], protocol: http2, health: {active: {grpc: {}}}}
    # It has no address, so that no check goes to a port of another program.
    - {targets: [{registered: [10.0.0.0/8]}], health: {active: {tcp: {}, port: 8081}}}
    - {targets: [{address: "$ORIGIN"}], tls: {ca: $CA}}
    - targets: [{address: "$ORIGIN"}]
      token: {issuer: "http://$ORIGIN", client: {id: a1, secret: a1}, tls: {ca: $CA}}
    - targets: [{address: "$ORIGIN"}]
      token: {issuer: "https://a1", internal_url: "http://$ORIGIN", client: {id: a1, secret: a1}}
    - {targets: [{address: "$ORIGIN"}], headers: {a1: {secret: a1}}}
    - targets: [{address: "$ORIGIN"}]
      token: {issuer: "http://$ORIGIN", client: {id: a1, secret: a1}, parameters: {a1: {secret: a1}}}
  groups:
    - policies: {limited: {max: 1KiB}}
  routes:
    - {upstream: a1, match: [{path: {prefix: /}}]}
    - {upstream: a1, match: [{headers: {a1: {exact: "1"}}, query: {a1: {exact: "1"}}}]}
    - {upstream: a1, mirror: [{upstream: a1}]}
    - {upstream: a1, canary: {upstream: next, steps: [99, 100], every: 10s, by: {header: a1}}}
    - {upstreams: [{upstream: a1}], match: [{path: {prefix: /}}]}
    - {upstreams: [{upstream: a1, when: "true"}]}
    - {upstreams: [{respond: {status: 500}}, {upstream: a1}]}
    - upstreams:
        - upstream: a1
          request:
            headers: {set: {a1: {secret: a1}}, add: {a1: {secret: a1}}}
            query: {set: {a1: {secret: a1}}, add: {a1: {secret: a1}}}
      request:
        headers: {set: {a1: {secret: a1}}, add: {a1: {secret: a1}}}
        query: {set: {a1: {secret: a1}}, add: {a1: {secret: a1}}}
      mirror: [{upstream: a1, request: {headers: {set: {a1: {secret: a1}}, add: {a1: {secret: a1}}}}}]
    - compose: {steps: {a1: {upstream: a1, headers: {a1: {secret: a1}}, query: {a1: {secret: a1}}}}}
    - {redirect: {host: b1}, match: [{path: {prefix: /}}]}
    - respond: {status: 200}
    - compose: {steps: {a1: {upstream: a1, policies: [cached]}}, respond: {body: "1"}}
    - compose: {steps: {a1: {upstream: a1, method: POST, safe: true, body: "1"}}}
    - compose: {steps: {a1: {upstream: a1, optional: true, default: 1}}}
    - compose: {steps: {a1: {upstream: a1, after: [b1]}, b1: {upstream: a1}}}
    - compose: {steps: {a1: {upstream: a1, each: {in: b1.items, add: a1}}, b1: {upstream: a1}}}
  tcp_routes:
    - {listeners: [a1], upstream: a1}
    - {listeners: [a1], upstreams: [{upstream: a1}]}
  requirements:
    - {policies: [limited], for: [a1/a], except: [a1/a/b]}
  floating_ips:
    - {ip: 192.0.2.100}
  teams:
    - {namespaces: [a1/a1]}
  sinks:
    - {type: otlp, upstream: a1, logs: {omit: [path]}, traces: {percent: 100}}
    - {type: otlp, upstream: a1, logs: {}, headers: {a1: {secret: a1}}}
    - {type: webhook, upstream: a1, path: {secret: a1, prefix: /}, ignore: [FewFiles]}
  policies:
    - {type: cors, origins: ["https://a1"]}
    - {type: cors, origins: [{regex: 'https://a1\.example'}]}
    - {type: compress, min_size: 1B, types: [application/a1, application/json]}
    - {type: error-pages, pages: {"404": {text: a1, html: a1, json: "{}"}}}
    - {type: client-certificate, allow: {names: ["dns:a1"], subjects: [CN=a1]}}
    - type: client-certificate
      allow: {fingerprints: [aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa]}
    - {type: basic, users: {secret: users}}
    - {type: token-issuer, allow: all, host: a1, audience: [a1]}
    - {type: account, allow: [usage, rotate]}
    - {type: jwt, issuer: a1, audience: [a1], keys: {secret: a1}, resource: "https://a1/a"}
    - {type: jwt, issuer: {policy: tokens}, audience: [a1]}
    - {type: jwt, issuer: a1, audience: [a1], keys: {url: "http://$ORIGIN"}, tls: {ca: $CA}}
    - type: jwt
      issuer: a1
      audience: [a1]
      keys: {set: {keys: [{kty: OKP, crv: Ed25519, x: 11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo}]}}
    - type: introspect
      audience: [a1]
      issuer: http://$ORIGIN
      url: http://$ORIGIN
      client: {id: a1, secret: a1}
      tls: {ca: $CA}
    - type: login
      issuer: http://$ORIGIN
      client: {id: a1, secret: a1}
      scopes: [a1, openid]
      tls: {ca: $CA}
    - {type: jwt, issuer: "https://a1", internal_url: "http://$ORIGIN", audience: [a1]}
    - {type: introspect, audience: [a1], issuer: "https://a1", internal_url: "http://$ORIGIN", client: {id: a1, secret: a1}}
    - {type: login, issuer: "https://a1", internal_url: "http://$ORIGIN", client: {id: a1, secret: a1}}
    - {type: login, issuer: "http://$ORIGIN", client: {id: a1, secret: a1}, session: {domain: a1.example}}
    - type: login
      issuer: http://$ORIGIN
      client: {id: a1, secret: a1}
      session: {idle: 1h, lifetime: 365d}
    - {type: api-key, allow: all}
    - {type: api-key, allow: all, on_partition: deny, partition_after: 1m}
    - {type: any-of, policies: [a1]}
    - {type: forward-auth, upstream: a1}
    - {type: forward-auth, upstream: a1, send: [a1], cache: {by: [a1], ttl: 1m}}
    - {type: signature, format: stripe, secrets: [a1]}
    - {type: signature, format: github, secrets: [a1]}
    - {type: authorize, allow: [{methods: [GET]}], deny: [{methods: [PUT]}]}
    - {type: authorize, deny: [{methods: [PUT]}], shadow: true}
    - {type: ip, allow: [127.0.0.0/8, {list: a1}], deny: [{list: a1}]}
    - {type: body-limit, max: 1MiB}
    - {type: rate-limit, by: all, limit: {requests: 2, per: 1s}, refusal: {body: a1, content_type: text/plain}}
    - {type: rate-limit, by: all, limit: {requests: 2, per: 1s}}
    - {type: rate-limit, by: all, limits: {a1: {requests: 2, per: 1s}}}
    - {type: rate-limit, by: all, limit: {tokens: 1000, per: 1s}}
    - {type: rate-limit, by: all, limits: {a1: {tokens: 1000, per: 1s}}}
    - {type: rate-limit, by: all, limit: {requests: 1000, per: 1s}, cost: {expression: {value: "1", max: 9}}}
    - {type: rate-limit, by: all, limit: {requests: 1000, per: 1s}, cost: {request_header: {name: a1, max: 9}}}
    - {type: rate-limit, by: all, limit: {requests: 1000, per: 1s}, cost: {response_header: {name: a1, max: 9}}}
    - {type: rate-limit, by: all, limit: {requests: 1000, per: 1s}, cost: {response_body: {reserve: "1", from: [a1], value: "1"}}}
    - {type: rate-limit, by: address, limit: {requests: 2, per: 1s}, failures: [key_unknown, 404]}
    - {type: quota, by: all, limit: {requests: 2, per: day}, refusal: {body: a1, content_type: text/plain}}
    - {type: quota, by: all, limit: {requests: 2, per: day}}
    - {type: quota, by: all, limits: {a1: {requests: 2, per: day}}}
    - {type: quota, by: all, limit: {tokens: 1000, per: day}}
    - {type: quota, by: all, limits: {a1: {tokens: 1000, per: day}}}
    - {type: quota, by: all, limit: {requests: 1000, per: day}, cost: {expression: {value: "1", max: 9}}}
    - {type: quota, by: all, limit: {requests: 1000, per: day}, cost: {request_header: {name: a1, max: 9}}}
    - {type: quota, by: all, limit: {requests: 1000, per: day}, cost: {response_header: {name: a1, max: 9}}}
    - {type: quota, by: all, limit: {requests: 1000, per: day}, cost: {response_body: {reserve: "1", from: [a1], value: "1"}}}
    - {type: concurrency, by: all, limit: 2, refusal: {body: a1, content_type: text/plain}}
    - {type: concurrency, by: all, limit: 2}
    - {type: concurrency, adaptive: {}}
    - {type: ext-proc, upstream: processor, timeout: 10ms, on_failure: open}
    - {type: cache, public: true, ttl: {"200": 1m}}
    - {type: cache, public: true, heuristic: 0.1}
    - {type: cache, public: true, ttl: 1m, on_partition: revalidate, partition_after: 1m}
    - {type: waf, shadow: false, rules: a1, except: [{rules: [1], target: "ARGS:a1"}]}
    - {type: waf, shadow: false, rules: a1, except: [{tag: a1}]}
    - {type: validate, schema: a1}
    - {type: transcode, schema: protos}
    - {type: transform, request: {edit: {remove: [b1]}}, response: {edit: {remove: [b1]}}}
    - {type: transform, request: {body: body}, response: {body: body}}
    - {type: transform, request: {to: xml, xml: {root: a1}}, response: {to: xml, xml: {root: a1}}}
    - {type: transform, request: {to: json, form: {}}, response: {to: json, form: {}}}
    - type: transform
      request:
        headers: {set: {a1: {secret: a1}}, add: {a1: {secret: a1}}}
        query: {set: {a1: {secret: a1}}, add: {a1: {secret: a1}}}
    - type: soap
      request:
        body: "{'a1': body}"
        headers: {set: {a1: {secret: a1}}, add: {a1: {secret: a1}}}
        query: {set: {a1: {secret: a1}}, add: {a1: {secret: a1}}}
    - {type: soap, request: {body: "{'a1': body}"}}
    - {type: soap, version: 1.1, request: {xml: {root: a1}}}
    - {type: fault, delay: {duration: 1ms}}
    - {type: fault, abort: {status: 503}, match: {headers: {a1: {exact: "1"}}, query: {a1: {exact: "1"}}}}
