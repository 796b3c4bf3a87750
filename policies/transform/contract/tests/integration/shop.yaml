openapi: 3.0.3
info: {title: Shop, version: "1"}
servers:
  - url: https://api.example/v1
paths:
  /orders:
    parameters:
      - $ref: "#/components/parameters/Team"
    get:
      parameters:
        - {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 100}}
        - {name: tag, in: query, schema: {type: array, items: {type: string, enum: [blue, new]}}}
        - {name: ids, in: query, explode: false, schema: {type: array, items: {type: integer}, maxItems: 3}}
        - name: filter
          in: query
          style: deepObject
          schema:
            type: object
            properties: {paid: {type: boolean}, min: {type: number}}
            additionalProperties: false
        - {name: where, in: query, content: {application/json: {schema: {type: object, required: [city]}}}}
        - {name: session, in: cookie, schema: {type: string, minLength: 4}}
      responses:
        "200":
          description: All orders.
          headers:
            X-Total: {schema: {type: integer}}
          content:
            application/json:
              schema: {type: array, items: {$ref: "#/components/schemas/Order"}}
        4XX: {description: An error.}
    post:
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/Order"}
          application/x-www-form-urlencoded:
            schema:
              type: object
              required: [name]
              properties:
                name: {type: string}
                count: {type: integer}
                tags: {type: array, items: {type: string}}
          text/*: {}
      responses: {"201": {description: Created.}}
  /orders/{id}:
    get:
      parameters:
        - {name: id, in: path, required: true, schema: {type: integer, format: int32}}
      responses: {default: {description: Anything.}}
components:
  parameters:
    Team: {name: X-Team, in: header, required: true, schema: {type: string, pattern: "^[a-z]+$"}}
  schemas:
    Order:
      type: object
      required: [id, name, secret]
      additionalProperties: false
      properties:
        id: {type: integer, readOnly: true}
        name: {type: string, maxLength: 10}
        secret: {type: string, writeOnly: true}
        note: {type: string, nullable: true}
        total: {type: number, minimum: 0, exclusiveMinimum: true}
        mail: {type: string, format: email}
        parts: {type: array, items: {$ref: "#/components/schemas/Part"}}
    Part:
      oneOf:
        - {type: string}
        - type: object
          required: [price]
          properties: {price: {type: number}}
