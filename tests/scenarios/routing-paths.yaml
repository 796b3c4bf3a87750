about: Among matching paths, an exact one wins, then a template, then the longest prefix.
config:
  version: 1
  routes:
    exact: {match: [{path: {exact: /shop/items/new}}], respond: {status: 200, body: exact}}
    template: {match: [{path: {template: "/shop/items/{id}"}}], respond: {status: 200, body: template}}
    deep-template:
      match: [{path: {template: "/shop/items/{id}/parts/{part}"}}]
      respond: {status: 200, body: parts}
    rest: {match: [{path: {template: "/files/{name...}"}}], respond: {status: 200, body: rest}}
    long: {match: [{path: {prefix: /shop/items}}], respond: {status: 200, body: long prefix}}
    short: {match: [{path: {prefix: /shop}}], respond: {status: 200, body: short prefix}}
    slash: {match: [{path: {prefix: /slash/}}], respond: {status: 200, body: slash}}
    regex: {match: [{path: {regex: "/[a-z]+/[0-9]+"}}], respond: {status: 200, body: regex}}
    case: {match: [{path: {exact: /Case}}], respond: {status: 200, body: case}}
steps:
  - send: GET /shop/items/new
    expect: {status: 200, body: exact}
  - send: GET /shop/items/7
    expect: {body: template}
  # With a trailing slash, an exact path no longer matches.
  - send: GET /shop/items/new/
    expect: {body: long prefix}
  - send: GET /shop/items/7/parts/2
    expect: {body: parts}
  - send: GET /shop/items/7/parts
    expect: {body: long prefix}
  - send: GET /shop/items
    expect: {body: long prefix}
  - send: GET /shop
    expect: {body: short prefix}
  - send: GET /shop/
    expect: {body: short prefix}
  # Prefixes match whole segments, so neither /shop nor a longer prefix matches here.
  - send: GET /shopping
    expect: {status: 404, problem: no_route}
  - send: GET /shop/itemsets
    expect: {body: short prefix}
  # The prefix wins over the regex, whose literal beginning is shorter.
  - send: GET /shop/7
    expect: {body: short prefix}
  - send: GET /other/7
    expect: {body: regex}
  # A regex must match the whole path.
  - send: GET /other/7/more
    expect: {status: 404, problem: no_route}
  - send: GET /files/a/b/c
    expect: {body: rest}
  # A placeholder matches one non-empty segment.
  - send: GET /shop/items/
    expect: {body: long prefix}
  # A slash at the end of a prefix makes no difference.
  - send: GET /slash
    expect: {body: slash}
  - send: GET /slash/x
    expect: {body: slash}
  - send: GET /case
    expect: {status: 404}
  # The query is not part of the path.
  - send: GET /shop/items/new?a=/b
    expect: {body: exact}
