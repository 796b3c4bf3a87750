# The policies for the test of all pairs. A type that is missing here takes part with its first
# valid policy in examples.yaml. Add a type here if that policy does not show what the type does.

schemas:
  api:
    api.yaml: |
      openapi: 3.1.0
      paths:
        /a:
          parameters:
            - {name: x-api-key, in: header, required: true, schema: {type: string}}
            - {name: x-request-id, in: header, required: true, schema: {type: string}}
          get: &operation {responses: {"200": {content: {application/json: {schema: {type: object}}}}}}
          put: *operation
  service:
    a.proto: |
      syntax = "proto3";
      import "google/api/annotations.proto";
      service A {
        rpc Get(Item) returns (Item) { option (google.api.http) = {get: "/a"}; }
        rpc Put(Item) returns (Item) { option (google.api.http) = {put: "/a" body: "*"}; }
      }
      message Item { string who = 1; }

policies:
  - {type: cache}
  - {type: cache, by: consumer}
  - {type: compress, min_size: 1B, encodings: [gzip]}
  - {type: error-pages, pages: {4xx: {json: "{}"}}}
  - {type: ip, allow: [127.0.0.0/8]}
  - {type: jwt, issuer: a1, audience: [a1], keys: {secret: a1}, consumer: claims.azp, headers: {x-user: "{claims.sub}"}}
  - {type: jwt, issuer: a1, audience: [a1], keys: {secret: a1}, consumer: claims.azp, hide: false}
  - {type: forward-auth, upstream: a1, path: /auth, take: [x-user], client_headers: [set-cookie]}
  - {type: signature, format: github, secrets: [a1]}
  - {type: ext-proc, upstream: processor, request: buffered, response: buffered, timeout: 1m}
  # With this `max`, even small bodies are streamed.
  - {type: ext-proc, upstream: processor, request: streamed, response: streamed, timeout: 1m, max: 1B}
  - {type: authorize, deny: [{methods: [DELETE]}]}
  - {type: rate-limit, by: {header: authorization}, limit: {requests: 100000, per: 1s}}
  - {type: quota, by: all, limit: {requests: 100000, per: day}}
  - {type: concurrency, by: all, limit: 100}
  - {type: waf, shadow: false}
  - {type: waf, shadow: false, rules: a1, responses: true}
  - {type: validate, schema: api, responses: true}
  - {type: transform, request: {edit: {remove: [b1]}}, response: {edit: {remove: [b1]}}}
  - {type: transform, response: {status: "size(body) > 0 ? 200 : 404", headers: {set: {x-by: "{caller.consumer}"}}}}
  - {type: soap, request: {body: "{'a': 1}"}}
  - {type: transcode, schema: service}
