about: The expression of the recipe for webhooks verifies Slack's signatures.
origins:
  bot: {}
secrets:
  signature-slack: whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw
config:
  version: 1
  upstreams: {bot: {targets: [{address: <origin.bot>}]}}
  policies:
    recent:
      type: authorize
      allow:
        - when: "cel.bind(t, request.headers['x-slack-request-timestamp'], math.abs(now - int(t)) < 300 && secureEquals(request.headers['x-slack-signature'],
            'v0=' + hex.encode(hmac.sha256(secret('signature-slack'), bytes('v0:' + t + ':') + raw_body))))"
    # The same with a tolerance of 100 years, because the signature below is from 2023.
    slack:
      type: authorize
      allow:
        - when: "cel.bind(t, request.headers['x-slack-request-timestamp'], math.abs(now - int(t)) < 3153600000 && secureEquals(request.headers['x-slack-signature'],
            'v0=' + hex.encode(hmac.sha256(secret('signature-slack'), bytes('v0:' + t + ':') + raw_body))))"
  routes:
    recent: {match: [{path: {prefix: /recent}}], policies: [recent], upstream: bot}
    slack: {match: [{path: {prefix: /slack}}], policies: [slack], upstream: bot}
steps:
  - send: POST /slack
    headers: &signed
      x-slack-request-timestamp: "1700000000"
      x-slack-signature: v0=adfeb540397c81a5e8317f31ef7e8accc691ea377a53be7042551a522855c94e
    body: '{"id":1}'
    expect: {status: 200, seen: [{origin: bot, headers: *signed, body: '{"id":1}'}]}
  - {send: POST /slack, headers: *signed, body: '{"id":2}', expect: {status: 403, seen: []}}
  - {send: POST /slack, body: '{"id":1}', expect: {status: 403, seen: []}}
  - {send: POST /recent, headers: *signed, body: '{"id":1}', expect: {status: 403, seen: []}}
