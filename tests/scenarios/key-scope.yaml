about: A token issuer gives tokens only to the consumers that `allow` names.
keys: {preview: preview}
config:
  version: 1
  consumers: {acme: {}, preview: {}}
  policies:
    tokens: {type: token-issuer, host: localhost, audience: [api], allow: {consumers: [acme]}}
steps:
  - send: POST /.auth/tokens/token
    headers: {content-type: application/x-www-form-urlencoded}
    body: grant_type=client_credentials&client_id=preview&client_secret=<key.preview>
    expect: {status: 401}
