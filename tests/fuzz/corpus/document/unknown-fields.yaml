version: 1
colour: red
upstreams:
  a: {targets: [{address: x, wight: 1}], timeot: {}}
  BAD: {targets: []}
routes:
  r: {match: [{path: {perfix: /a}}]}
keys: {}
