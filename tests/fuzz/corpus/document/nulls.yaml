version: 1
upstreams: ~
consumers:
  acme:
  beta: null
