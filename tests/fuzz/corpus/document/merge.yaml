version: 1
upstreams:
  a: &a {targets: [{address: "a:80"}]}
  b: {<<: *a}
