about: A member that a transform removes reaches no client, whatever the type and the status.
origins:
  json: {status: 200, headers: {content-type: application/json}, body: '{"id":1,"ssn":2}'}
  mislabeled: {status: 200, headers: {content-type: text/html}, body: '{"id":1,"ssn":2}'}
  binary: {status: 200, headers: {content-type: application/octet-stream}, body: '{"id":1,"ssn":2}'}
  file: {status: 200, headers: {content-type: application/octet-stream}, body: "{ssn"}
  page: {status: 200, headers: {content-type: text/html}, body: <p>ssn</p>}
  events: {status: 200, headers: {content-type: text/event-stream}, body: "data: ssn\n\n"}
  conflict: {status: 409, headers: {content-type: application/json}, body: '{"id":1,"ssn":2}'}
  message: {status: 404, headers: {content-type: application/json}, body: '{"error":"none"}'}
  error-page: {status: 409, headers: {content-type: text/html}, body: <p>ssn</p>}
  attachment: {headers: {content-type: text/plain, content-disposition: attachment}, body: ssn}
config:
  version: 1
  upstreams:
    json: {targets: [{address: <origin.json>}]}
    mislabeled: {targets: [{address: <origin.mislabeled>}]}
    binary: {targets: [{address: <origin.binary>}]}
    file: {targets: [{address: <origin.file>}]}
    page: {targets: [{address: <origin.page>}]}
    events: {targets: [{address: <origin.events>}]}
    conflict: {targets: [{address: <origin.conflict>}]}
    message: {targets: [{address: <origin.message>}]}
    error-page: {targets: [{address: <origin.error-page>}]}
    attachment: {targets: [{address: <origin.attachment>}]}
  policies:
    hide: {type: transform, response: {edit: {remove: [ssn]}}}
    lax: {type: transform, response: {edit: {remove: [ssn]}, other: pass}}
    mask: {type: transform, response: {edit: {set: {ssn: "'***'", a: "1"}, rename: {id: key}}}}
    omit: {type: transform, response: {body: "body.omit('ssn')"}}
    pick: {type: transform, response: {body: "body.pick('id')"}}
    build: {type: transform, response: {body: "{'key': body.?id.orValue(0)}"}}
    successes: {type: transform, response: {when: "response.status < 300", edit: {remove: [ssn]}}}
    rename: {type: transform, response: {edit: {rename: {id: key}}}}
    missing: {type: transform, response: {status: "404"}}
    image: {type: transform, response: {headers: {set: {content-type: image/png}}}}
  routes:
    mislabeled: {match: [{path: {exact: /mislabeled}}], policies: [hide], upstream: mislabeled}
    binary: {match: [{path: {exact: /binary}}], policies: [hide], upstream: binary}
    lax-json: {match: [{path: {exact: /lax-json}}], policies: [lax], upstream: mislabeled}
    page: {match: [{path: {exact: /page}}], policies: [hide], upstream: page}
    masked-page: {match: [{path: {exact: /masked-page}}], policies: [mask], upstream: page}
    events: {match: [{path: {exact: /events}}], policies: [hide], upstream: events}
    lax-page: {match: [{path: {exact: /lax-page}}], policies: [lax], upstream: page}
    lax-events: {match: [{path: {exact: /lax-events}}], policies: [lax], upstream: events}
    renamed-page: {match: [{path: {exact: /renamed-page}}], policies: [rename], upstream: page}
    file: {match: [{path: {exact: /file}}], policies: [hide], upstream: file}
    attachment: {match: [{path: {exact: /attachment}}], policies: [hide], upstream: attachment}
    conflict: {match: [{path: {exact: /conflict}}], policies: [hide], upstream: conflict}
    masked-conflict: {match: [{path: {exact: /masked-conflict}}], policies: [mask], upstream: conflict}
    omitted-conflict: {match: [{path: {exact: /omitted-conflict}}], policies: [omit], upstream: conflict}
    picked-conflict: {match: [{path: {exact: /picked-conflict}}], policies: [pick], upstream: conflict}
    picked-message: {match: [{path: {exact: /picked-message}}], policies: [pick], upstream: message}
    built-message: {match: [{path: {exact: /built-message}}], policies: [build], upstream: message}
    error-page: {match: [{path: {exact: /error-page}}], policies: [hide], upstream: error-page}
    lax-error-page: {match: [{path: {exact: /lax-error-page}}], policies: [lax], upstream: error-page}
    successes: {match: [{path: {exact: /successes}}], policies: [successes], upstream: conflict}
    renamed-conflict: {match: [{path: {exact: /renamed-conflict}}], policies: [rename], upstream: conflict}
    as-text: {match: [{path: {exact: /as-text}}], policies: [hide], upstream: json, response: {headers: {set: {content-type: text/plain}}}}
    as-image: {match: [{path: {exact: /as-image}}], policies: [hide], upstream: json, response: {headers: {set: {content-type: image/png}}}}
    page-as-image: {match: [{path: {exact: /page-as-image}}], policies: [hide, image], upstream: page}
    second-type: {match: [{path: {exact: /second-type}}], policies: [hide, image], upstream: json}
    second-status: {match: [{path: {exact: /second-status}}], policies: [hide, missing], upstream: json}
    fixed: {match: [{path: {exact: /fixed}}], policies: [hide], respond: {status: 503, body: closed}}
steps:
  # JSON is changed, whatever its type.
  - send: GET /mislabeled
    expect: {status: 200, body: '{"id":1}'}
  - send: GET /binary
    expect: {status: 200, body: '{"id":1}'}
  - send: GET /lax-json
    expect: {status: 200, body: '{"id":1}'}
  # Pages and events pass only if the policy says so, or removes nothing.
  - send: GET /page
    expect: {status: 502, problem: transform_failed}
  - send: GET /masked-page
    expect: {status: 502, problem: transform_failed}
  - send: GET /events
    expect: {status: 502, problem: transform_failed}
  - send: GET /lax-page
    expect: {status: 200, body: <p>ssn</p>}
  - send: GET /lax-events
    expect: {status: 200}
  - send: GET /renamed-page
    expect: {status: 200, body: <p>ssn</p>}
  # Downloads pass.
  - send: GET /file
    expect: {status: 200, body: "{ssn"}
  - send: GET /attachment
    expect: {status: 200, body: ssn}
  # An error keeps its status, and only loses members.
  - send: GET /conflict
    expect: {status: 409, body: '{"id":1}'}
  - send: GET /masked-conflict
    expect: {status: 409, body: '{"id":1}'}
  - send: GET /omitted-conflict
    expect: {status: 409, body: '{"id":1}'}
  - send: GET /picked-conflict
    expect: {status: 409, body: '{"id":1}'}
  - send: GET /picked-message
    expect: {status: 404, body: '{"error":"none"}'}
  - send: GET /built-message
    expect: {status: 404, body: '{"error":"none"}'}
  - send: GET /error-page
    expect: {status: 409, body: ""}
  - send: GET /lax-error-page
    expect: {status: 409, body: <p>ssn</p>}
  - send: GET /successes
    expect: {status: 409, body: '{"id":1,"ssn":2}'}
  - send: GET /renamed-conflict
    expect: {status: 409, body: '{"id":1,"ssn":2}'}
  # Another type or status from the config does not end the removal.
  - send: GET /as-text
    expect: {status: 200, body: '{"id":1}'}
  - send: GET /as-image
    expect: {status: 200, body: '{"id":1}'}
  - send: GET /page-as-image
    expect: {status: 502, problem: transform_failed}
  - send: GET /second-type
    expect: {status: 200, body: '{"id":1}'}
  - send: GET /second-status
    expect: {status: 404, body: '{"id":1}'}
  # A fixed response has no data of a target.
  - send: GET /fixed
    expect: {status: 503, body: closed}
