about: Only the routes of its team and of the platform can take a request.
config:
  version: 1
  teams:
    pay: {owns: [api.example/pay]}
    web: {owns: [api.example]}
  policies:
    office: {type: ip, allow: [10.0.0.0/8]}
  requirements:
    admins: {for: [api.example/pay/admin], policies: [office]}
steps:
  - team: web
    apply:
      version: 1
      routes:
        web.all: {respond: {status: 200, body: web}}
        web.cards:
          hosts: [api.example]
          match: [{path: {template: "/{x}/cards"}}]
          respond: {status: 200, body: web}
  - {send: GET /payment, host: api.example, expect: {body: web}}
  - {send: GET /, host: other.example, expect: {problem: no_route}}
  # The share holds although its team has no route yet.
  - {send: GET /pay/cards, host: api.example, expect: {problem: no_route}}

  - team: pay
    apply:
      version: 1
      routes:
        pay.all: {respond: {status: 200, body: pay}}
  - {send: GET /pay/cards, host: api.example, expect: {body: pay}}
  - {send: GET /x/../%70ay/cards, host: "API.example.:80", expect: {body: pay}}
  - {send: GET /pay/admin, host: api.example, expect: {status: 403}}
  - {send: GET /bills, host: api.example, expect: {body: web}}

  # A change of only the team moves requests.
  - apply: {version: 1, teams: {pay: {owns: [api.example/pay, api.example/bills]}}}
  - {send: GET /bills, host: api.example, expect: {body: pay}}

  # Of equal routes, the platform's wins, although it is younger.
  - apply: {version: 1, routes: {stop: {respond: {status: 200, body: platform}}}}
  - {send: GET /bills, host: api.example, expect: {body: platform}}
