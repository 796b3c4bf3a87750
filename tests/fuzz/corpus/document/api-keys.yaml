version: 1
upstreams: {blue: {targets: [{address: "10.0.0.1:80"}]}}
groups: {gold: {}}
consumers: {acme: {groups: [gold]}, basic: {}, sleeping: {}}
policies:
  header: {type: api-key, allow: all}
  query: {type: api-key, allow: all, in: {query: key}}
  bearer: {type: api-key, allow: all, in: bearer, hide: false}
  gold: {type: api-key, allow: {groups: [gold]}}
routes:
  header: {match: [{path: {exact: /header}}], policies: [header], upstream: blue}
  query: {match: [{path: {exact: /query}}], policies: [query], upstream: blue}
  bearer: {match: [{path: {exact: /bearer}}], policies: [bearer], upstream: blue}
  gold: {match: [{path: {exact: /gold}}], policies: [gold], upstream: blue}
  respond: {match: [{path: {exact: /respond}}], policies: [header], respond: {status: 204}}
  open: {match: [{path: {exact: /open}}], upstream: blue}
