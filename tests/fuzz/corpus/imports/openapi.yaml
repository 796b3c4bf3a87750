openapi: 3.1.0
info: {title: Orders, version: "1"}
servers: [{url: "https://api.example/v1"}]
paths:
  /orders:
    get: {operationId: listOrders}
    post: {operationId: createOrder}
  /orders/{orderId}:
    get: {operationId: getOrder}
  /orders/search:
    get: {operationId: searchOrders}
  /orders/{orderId}.pdf:
    get: {operationId: printOrder}
components:
  securitySchemes:
    key: {type: apiKey, in: header, name: x-api-key}
