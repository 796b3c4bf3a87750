version: 1
routes:
  exact: {hosts: [api.shop.example], respond: {status: 200, body: exact}}
  wide: {hosts: ["*.example"], match: [{path: {exact: /deep}}], respond: {status: 200, body: wide}}
  narrow: {hosts: ["*.shop.example"], respond: {status: 200, body: narrow}}
  several: {hosts: [one.test, two.test], respond: {status: 200, body: several}}
  any: {match: [{path: {exact: /deep}}], respond: {status: 200, body: any}}
