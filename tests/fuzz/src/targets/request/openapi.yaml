openapi: 3.1.0
info: {title: Orders, version: "1"}
paths:
  /orders/{label}/{matrix}:
    get:
      parameters:
        - {name: label, in: path, required: true, style: label, schema: {$ref: "#/components/schemas/Numbers"}}
        - {name: matrix, in: path, required: true, style: matrix, schema: {$ref: "#/components/schemas/Order"}}
        - {name: spaces, in: query, style: spaceDelimited, schema: {$ref: "#/components/schemas/Numbers"}}
        - {name: pipes, in: query, style: pipeDelimited, schema: {$ref: "#/components/schemas/Numbers"}}
      responses: {"200": {description: The orders.}}
  /orders/{id}:
    parameters:
      - {name: id, in: path, required: true, schema: {type: integer, minimum: 1}}
    get:
      parameters:
        - {name: tags, in: query, explode: false, schema: {type: array, items: {type: string, maxLength: 9}}}
        - {name: where, in: query, style: deepObject, schema: {$ref: "#/components/schemas/Order"}}
        - {name: x-since, in: header, schema: {type: string, format: date-time}}
        - {name: dark, in: cookie, schema: {type: boolean}}
      responses: {"200": {description: The order.}}
    put:
      requestBody:
        content:
          application/json: {schema: {$ref: "#/components/schemas/Order"}}
          application/x-www-form-urlencoded: {schema: {$ref: "#/components/schemas/Order"}}
      responses: {"200": {description: The order.}}
components:
  schemas:
    Numbers: {type: array, items: {type: number}}
    Order:
      type: object
      properties:
        price: {type: number, multipleOf: 0.01, exclusiveMaximum: 1000}
        mail: {type: string, format: email}
        code: {oneOf: [{type: string, pattern: "^[A-Z]+$"}, {enum: [1, null]}]}
        parts: {type: array, uniqueItems: true, items: {$ref: "#/components/schemas/Order"}}
