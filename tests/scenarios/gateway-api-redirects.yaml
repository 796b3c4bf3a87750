about: >-
  Gateway API, redirects: unset parts are kept, and the scheme's default port is left out
  (HTTPRouteRedirectHostAndStatus, RedirectPath, RedirectPort, RedirectScheme, RedirectPortAndScheme, 303, 307, 308).
config:
  version: 1
  routes:
    host: {match: [{path: {prefix: /hostname-redirect}}], redirect: {host: example.org}}
    host-status: {match: [{path: {prefix: /host-and-status}}], redirect: {host: example.org, status: 301}}
    see-other: {match: [{path: {prefix: /see-other}}], redirect: {status: 303, path: {full: /there}}}
    temporary: {match: [{path: {prefix: /temporary}}], redirect: {status: 307, host: example.org}}
    permanent: {match: [{path: {prefix: /permanent}}], redirect: {status: 308, host: example.org}}
    prefix: {match: [{path: {prefix: /original-prefix}}], redirect: {path: {prefix: /replacement-prefix}}}
    strip: {match: [{path: {prefix: /strip}}], redirect: {path: {prefix: /}}}
    full: {match: [{path: {prefix: /full}}], redirect: {path: {full: /full-path-replacement}}}
    path-host: {match: [{path: {prefix: /path-and-host}}], redirect: {host: example.org, path: {prefix: /replacement-prefix}}}
    full-host: {match: [{path: {prefix: /full-path-and-host}}], redirect: {host: example.org, path: {full: /replacement-full}}}
    port: {match: [{path: {prefix: /port}}], redirect: {port: 8083}}
    port-all: {match: [{path: {prefix: /everything}}], redirect: {port: 8083, host: example.org, status: 301}}
    port-80: {match: [{path: {prefix: /port-80}}], redirect: {port: 80, host: example.org}}
    scheme: {match: [{path: {prefix: /scheme}}], redirect: {scheme: https}}
    scheme-443: {match: [{path: {prefix: /scheme-443}}], redirect: {scheme: https, port: 443, host: example.org}}
    scheme-8443: {match: [{path: {prefix: /scheme-8443}}], redirect: {scheme: https, port: 8443, host: example.org}}
    scheme-http: {match: [{path: {prefix: /scheme-http}}], redirect: {scheme: http, port: 8080, host: example.org}}
steps:
  - send: GET /hostname-redirect
    host: example.com
    expect: {status: 302, headers: {location: "http://example.org/hostname-redirect"}}
  - send: GET /host-and-status
    host: example.com
    expect: {status: 301, headers: {location: "http://example.org/host-and-status"}}
  - {send: POST /see-other, host: example.com, expect: {status: 303, headers: {location: "http://example.com/there"}}}
  - {send: POST /temporary, host: example.com, expect: {status: 307, headers: {location: "http://example.org/temporary"}}}
  - {send: POST /permanent, host: example.com, expect: {status: 308, headers: {location: "http://example.org/permanent"}}}
  - send: GET /original-prefix/lemon?a=b
    host: example.com
    expect: {status: 302, headers: {location: "http://example.com/replacement-prefix/lemon?a=b"}}
  - {send: GET /strip/lemon, host: example.com, expect: {headers: {location: "http://example.com/lemon"}}}
  - {send: GET /strip, host: example.com, expect: {headers: {location: "http://example.com/"}}}
  - {send: GET /full/path/original, host: example.com, expect: {headers: {location: "http://example.com/full-path-replacement"}}}
  - {send: GET /path-and-host, host: example.com, expect: {headers: {location: "http://example.org/replacement-prefix"}}}
  - {send: GET /full-path-and-host, host: example.com, expect: {headers: {location: "http://example.org/replacement-full"}}}
  - {send: GET /port, host: example.com, expect: {status: 302, headers: {location: "http://example.com:8083/port"}}}
  - {send: GET /everything, host: example.com, expect: {status: 301, headers: {location: "http://example.org:8083/everything"}}}
  - {send: GET /port-80, host: "example.com:8080", expect: {headers: {location: "http://example.org/port-80"}}}
  - {send: GET /scheme, host: example.com, expect: {headers: {location: "https://example.com/scheme"}}}
  - {send: GET /scheme, host: "example.com:8080", expect: {headers: {location: "https://example.com/scheme"}}}
  - {send: GET /scheme-443, host: example.com, expect: {headers: {location: "https://example.org/scheme-443"}}}
  - {send: GET /scheme-8443, host: example.com, expect: {headers: {location: "https://example.org:8443/scheme-8443"}}}
  - {send: GET /scheme-http, host: example.com, expect: {headers: {location: "http://example.org:8080/scheme-http"}}}
  # A redirect without a scheme or port keeps the port of the listener.
  - {send: GET /hostname-redirect, host: "example.com:8080", expect: {headers: {location: "http://example.org:8080/hostname-redirect"}}}
