version: 1
upstreams: {blue: {targets: [{address: "10.0.0.1:80"}]}}
policies:
  here: {type: ip, allow: [127.0.0.0/8]}
  elsewhere: {type: ip, allow: [10.0.0.0/8]}
  not-here: {type: ip, allow: [127.0.0.0/8], deny: [127.0.0.1]}
  not-elsewhere: {type: ip, deny: [10.0.0.0/8]}
  keys: {type: api-key}
routes:
  here: {match: [{path: {exact: /here}}], policies: [here], upstream: blue}
  elsewhere: {match: [{path: {exact: /elsewhere}}], policies: [elsewhere], upstream: blue}
  not-here: {match: [{path: {exact: /not-here}}], policies: [not-here], upstream: blue}
  not-elsewhere: {match: [{path: {exact: /not-elsewhere}}], policies: [not-elsewhere], upstream: blue}
  both: {match: [{path: {exact: /both}}], policies: [keys, elsewhere], upstream: blue}
