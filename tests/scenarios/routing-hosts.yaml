about: The more specific host wins, whatever the paths. A wildcard matches one or more labels.
config:
  version: 1
  routes:
    exact: {hosts: [api.shop.example], respond: {status: 200, body: exact}}
    wide: {hosts: ["*.example"], match: [{path: {exact: /deep}}], respond: {status: 200, body: wide}}
    narrow: {hosts: ["*.shop.example"], respond: {status: 200, body: narrow}}
    several: {hosts: [one.test, two.test], respond: {status: 200, body: several}}
    any: {match: [{path: {exact: /deep}}], respond: {status: 200, body: any}}
steps:
  - {send: GET /, host: api.shop.example, expect: {body: exact}}
  # An exact path of a less specific host does not take precedence.
  - {send: GET /deep, host: api.shop.example, expect: {body: exact}}
  # Case and port of the Host make no difference.
  - {send: GET /, host: "API.Shop.Example:8080", expect: {body: exact}}
  - {send: GET /, host: www.shop.example, expect: {body: narrow}}
  - {send: GET /, host: a.b.shop.example, expect: {body: narrow}}
  # The wildcard matches at least one label, so the wider wildcard gets this request.
  - {send: GET /deep, host: shop.example, expect: {body: wide}}
  - {send: GET /deep, host: other.example, expect: {body: wide}}
  - {send: GET /deep, host: example, expect: {body: any}}
  - {send: GET /, host: one.test, expect: {body: several}}
  - {send: GET /, host: two.test, expect: {body: several}}
  - {send: GET /deep, host: three.test, expect: {body: any}}
  # If no route of a host matches, less specific hosts are tried.
  - {send: GET /, host: other.example, expect: {status: 404, problem: no_route}}
  - {send: GET /deep, host: "127.0.0.1:80", expect: {body: any}}
