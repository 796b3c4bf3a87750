about: Bodies are compressed if the client accepts it and compression is useful.
origins:
  page: {headers: {content-type: text/html, etag: '"v1"', accept-ranges: bytes}, body: &long "<p>the same words over and over, the same words over and over, the same words over and over, the same words over and over</p>"}
  image: {headers: {content-type: image/png}, body: *long}
  coded: {headers: {content-type: text/html, content-encoding: x-own}, body: *long}
  part: {status: 206, headers: {content-type: text/html, content-range: bytes 0-120/500}, body: *long}
  fixed: {headers: {content-type: text/html, cache-control: no-transform}, body: *long}
  short: {headers: {content-type: text/html}, body: short}
config:
  version: 1
  upstreams:
    page: {targets: [{address: <origin.page>}]}
    image: {targets: [{address: <origin.image>}]}
    coded: {targets: [{address: <origin.coded>}]}
    part: {targets: [{address: <origin.part>}]}
    fixed: {targets: [{address: <origin.fixed>}]}
    short: {targets: [{address: <origin.short>}]}
  policies:
    compress: {type: compress, min_size: 100B}
    gzip-all: {type: compress, encodings: [gzip], levels: {gzip: 9}, types: ["*/*"], min_size: 0}
  routes:
    page: {match: [{path: {prefix: /page}}], policies: [compress], upstream: page}
    image: {match: [{path: {prefix: /image}}], policies: [compress], upstream: image}
    coded: {match: [{path: {prefix: /coded}}], policies: [compress], upstream: coded}
    part: {match: [{path: {prefix: /part}}], policies: [compress], upstream: part}
    fixed: {match: [{path: {prefix: /fixed}}], policies: [compress], upstream: fixed}
    short: {match: [{path: {prefix: /short}}], policies: [compress], upstream: short}
    all: {match: [{path: {prefix: /all}}], policies: [gzip-all], upstream: image}
    respond: {match: [{path: {prefix: /respond}}], policies: [gzip-all], respond: {status: 404, headers: {content-type: text/plain}, body: nothing here}}
    bare: {match: [{path: {prefix: /bare}}], upstream: page}
steps:
  - send: GET /page
    headers: {accept-encoding: "gzip, deflate, br, zstd"}
    expect: {status: 200, body: *long, headers: {content-encoding: zstd, content-length: null, etag: 'W/"v1;compressed"', accept-ranges: null, vary: accept-encoding}}
  - {send: GET /page, headers: {accept-encoding: "gzip, br"}, expect: {body: *long, headers: {content-encoding: br, vary: accept-encoding}}}
  - {send: GET /page, headers: {accept-encoding: "gzip;q=1, br;q=0.5"}, expect: {body: *long, headers: {content-encoding: gzip}}}
  - send: GET /page
    expect: {status: 200, body: *long, headers: {content-encoding: null, content-length: "*", etag: '"v1"', accept-ranges: bytes, vary: accept-encoding}}
  - {send: GET /page, headers: {accept-encoding: "identity, gzip;q=0.5"}, expect: {body: *long, headers: {content-encoding: null, vary: accept-encoding}}}
  - {send: HEAD /page, headers: {accept-encoding: gzip}, expect: {status: 200, headers: {content-encoding: gzip, content-length: null, vary: accept-encoding}}}
  # These responses pass unchanged.
  - {send: GET /image, headers: {accept-encoding: gzip}, expect: {body: *long, headers: {content-encoding: null, vary: null}}}
  - {send: GET /coded, headers: {accept-encoding: gzip}, expect: {headers: {content-encoding: x-own, vary: null}}}
  - {send: GET /part, headers: {accept-encoding: gzip}, expect: {status: 206, body: *long, headers: {content-encoding: null, vary: null}}}
  - {send: GET /fixed, headers: {accept-encoding: gzip}, expect: {body: *long, headers: {content-encoding: null, vary: null}}}
  - {send: GET /short, headers: {accept-encoding: gzip}, expect: {body: short, headers: {content-encoding: null, vary: null}}}
  - {send: GET /bare, headers: {accept-encoding: gzip}, expect: {body: *long, headers: {content-encoding: null, vary: null}}}
  - {send: GET /all, headers: {accept-encoding: "zstd, gzip;q=0.1"}, expect: {body: *long, headers: {content-encoding: gzip, vary: accept-encoding}}}
  - {send: GET /respond, headers: {accept-encoding: gzip}, expect: {status: 404, body: nothing here, headers: {content-encoding: gzip}}}
