openapi: 3.1.0
paths:
  /orders/{id}/{tags}:
    post:
      parameters:
        - {name: id, in: path, required: true, schema: {type: integer, format: int32}}
        - {name: tags, in: path, style: matrix, explode: true, schema: {type: array}}
        - {name: ids, in: query, explode: false, schema: {type: array, items: {type: number}, uniqueItems: true}}
        - {name: deep, in: query, style: deepObject, schema: {$ref: "#/schemas/Order"}}
        - {name: flat, in: query, schema: {type: object, properties: {max: {type: integer}}}}
        - {name: pairs, in: query, explode: false, schema: {type: object}}
        - {name: where, in: query, content: {application/json: {schema: {$ref: "#/schemas/Node"}}}}
        - {name: session, in: cookie, schema: {type: string, format: uuid}}
      requestBody:
        required: true
        content:
          application/json: {schema: {$ref: "#/schemas/Order"}}
          application/x-www-form-urlencoded: {schema: {$ref: "#/schemas/Order"}}
      responses:
        "200": {content: {application/json: {schema: {$ref: "#/schemas/Node"}}}}
  /parts/{ids}/{pair}:
    post:
      parameters:
        - {name: ids, in: path, style: label, explode: true, schema: {type: array}}
        - {name: pair, in: path, explode: true, schema: {type: object}}
        - {name: spaced, in: query, style: spaceDelimited, schema: {type: array}}
        - {name: piped, in: query, style: pipeDelimited, schema: {type: array}}
        - {name: each, in: query, required: true, schema: {type: array}}
        - {name: x-list, in: header, schema: {type: array}}
      requestBody:
        required: true
        content:
          application/*: {schema: {$ref: "#/schemas/Order"}}
      responses:
        "200": {content: {application/json: {schema: {$ref: "#/schemas/Node"}}}}
schemas:
  Order:
    type: object
    propertyNames: {maxLength: 20}
    patternProperties: {"^x-": {const: [1, {a: null}]}}
    properties:
      amount: {type: number, multipleOf: 0.01, maximum: 1e20}
      name: {type: string, pattern: "^[a-z]{1,9}$"}
      set: {type: array, uniqueItems: true, contains: {type: array}}
      node: {$ref: "#/schemas/Node"}
      texts:
        type: array
        items:
          oneOf: [{format: date-time}, {format: duration}, {format: email}, {format: hostname},
            {format: ipv6}, {format: iri}, {format: uri-template}, {format: json-pointer}]
    if: {required: [name]}
    then: {required: [amount]}
  Node:
    anyOf:
      - {type: integer}
      - {type: array, prefixItems: [{$ref: "#/schemas/Node"}], unevaluatedItems: {$ref: "#/schemas/Node"}}
      - {type: object, required: [a], properties: {c: {$ref: "#/schemas/Node"}}}
      - {type: object, allOf: [{properties: {c: {$ref: "#/schemas/Node"}}}], unevaluatedProperties: false}
