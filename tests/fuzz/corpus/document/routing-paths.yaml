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
