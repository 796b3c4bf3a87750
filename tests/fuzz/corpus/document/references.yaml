version: 1
routes:
  a: {upstream: none, policies: [none]}
  b: {upstreams: [{upstream: none}]}
consumers: {c: {groups: [none]}}
