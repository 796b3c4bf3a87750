about: >-
  Gateway API, host names: exact before the longest wildcard before any; a wildcard takes one or more labels
  (HTTPRouteHostnameIntersection and HTTPRouteListenerHostnameMatching, for routes, since there is one listener here).
config:
  version: 1
  routes:
    bare: {match: [{path: {prefix: /}}], respond: {status: 200, body: any}}
    specific: {hosts: [very.specific.test, other.test], match: [{path: {prefix: /s1}}], respond: {status: 200, body: specific}}
    listed:
      hosts: [wildcard.test, foo.wildcard.test, bar.wildcard.test, foo.bar.wildcard.test]
      match: [{path: {prefix: /s2}}]
      respond: {status: 200, body: listed}
    wild: {hosts: ["*.wildcard.test"], respond: {status: 200, body: wild}}
    wilder: {hosts: ["*.foo.wildcard.test"], respond: {status: 200, body: wilder}}
steps:
  - {send: GET /s1, host: very.specific.test, expect: {body: specific}}
  - {send: GET /s1, host: "very.specific.test:80", expect: {body: specific}}
  - {send: GET /s1, host: VERY.Specific.test, expect: {body: specific}}
  - {send: GET /s1, host: non.matching.test, expect: {body: any}}
  - {send: GET /s1, host: specific.test, expect: {body: any}}
  - {send: GET /s2, host: foo.wildcard.test, expect: {body: listed}}
  - {send: GET /s2, host: foo.bar.wildcard.test, expect: {body: listed}}
  - {send: GET /s3, host: foo.bar.wildcard.test, expect: {body: wild}}
  - {send: GET /s2, host: baz.wildcard.test, expect: {body: wild}}
  - {send: GET /s2, host: a.b.c.wildcard.test, expect: {body: wild}}
  - {send: GET /s2, host: a.foo.wildcard.test, expect: {body: wilder}}
  # The wildcard matches at least one label.
  - {send: GET /s3, host: wildcard.test, expect: {body: any}}
  - {send: GET /s2, host: wildcard.test, expect: {body: listed}}
  - {send: GET /s2, host: notwildcard.test, expect: {body: any}}
