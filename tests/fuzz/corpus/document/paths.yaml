version: 1
upstreams: {blue: {targets: [{address: "10.0.0.1:80"}]}}
policies: {nobody: {type: ip, deny: ["0.0.0.0/0"]}}
routes:
  admin: {match: [{path: {prefix: /admin}}], policies: [nobody], upstream: blue}
  public: {match: [{path: {prefix: /public}}], upstream: blue}
  root: {match: [{path: {exact: /}}], upstream: blue}
