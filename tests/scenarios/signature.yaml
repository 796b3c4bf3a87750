about: Only webhooks with a valid signature reach the target, with their headers and bodies unchanged.
origins:
  app: {headers: {cache-control: "public, max-age=60"}}
secrets:
  signature-github: It's a Secret to Everybody
  signature-hook: whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw
config:
  version: 1
  upstreams: {app: {targets: [{address: <origin.app>}]}}
  policies:
    github: {type: signature, format: github, secrets: [signature-hook, signature-github]}
    trial: {type: signature, format: github, secrets: [signature-github], shadow: true}
    # The signatures below are from 2023.
    stripe: {type: signature, format: stripe, secrets: [signature-hook], tolerance: 36500d}
    standard: {type: signature, format: standard-webhooks, secrets: [signature-hook], tolerance: 36500d}
    recent: {type: signature, format: stripe, secrets: [signature-hook]}
    small: {type: body-limit, max: 12B}
    cached: {type: cache}
  routes:
    github: {match: [{path: {prefix: /github}}], policies: [github], upstream: app}
    trial: {match: [{path: {prefix: /trial}}], policies: [trial], upstream: app}
    stripe: {match: [{path: {prefix: /stripe}}], policies: [stripe], upstream: app}
    standard: {match: [{path: {prefix: /standard}}], policies: [standard], upstream: app}
    recent: {match: [{path: {prefix: /recent}}], policies: [recent], upstream: app}
    small: {match: [{path: {prefix: /small}}], policies: [github, small], upstream: app}
    cached: {match: [{path: {prefix: /cached}}], policies: [github, cached], upstream: app}
steps:
  - send: POST /github
    headers: &github {x-hub-signature-256: sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17}
    body: Hello, World!
    expect: {status: 200, seen: [{origin: app, headers: *github, body: "Hello, World!"}]}
  - {send: POST /github, headers: *github, body: forged, expect: {status: 401, problem: unauthenticated, seen: []}}
  - {send: GET /github, expect: {status: 401, problem: unauthenticated, seen: []}}
  - {send: POST /trial, headers: *github, body: forged, expect: {status: 200, seen: [{origin: app, body: forged}]}}
  - {send: POST /small, headers: *github, body: "Hello, World!", expect: {status: 413, seen: []}}

  - send: POST /stripe
    headers: &stripe {stripe-signature: "t=1700000000,v1=24679976f7e58b4d99e7d9284e906b4482e290260cd636d991a352d917d9e84a"}
    body: '{"id":1}'
    expect: {status: 200, seen: [{origin: app, headers: *stripe, body: '{"id":1}'}]}
  - {send: POST /recent, headers: *stripe, body: '{"id":1}', expect: {status: 401, seen: []}}

  - send: POST /standard
    headers: &standard
      webhook-id: msg_1
      webhook-timestamp: "1700000000"
      webhook-signature: "v1,bcpS2rEVnyEsxZRoFMsRYE3pSYQoT4oqwXmzNew0A60="
    body: '{"id":1}'
    expect: {status: 200, seen: [{origin: app, headers: *standard, body: '{"id":1}'}]}
  - {send: POST /standard, headers: *standard, body: '{"id":2}', expect: {status: 401, seen: []}}

  # The cache answers no request without the check. This is the signature of an empty body.
  - {send: GET /cached, headers: {x-hub-signature-256: sha256=66a0c074deaa0f489ead6537e0d32f9a344b90bbeda705b6ed45ecd3b413fb40}, expect: {status: 200}}
  - {send: GET /cached, expect: {status: 401, seen: []}}
