version: 1
routes:
  a: {hosts: [x.example], respond: {status: 200}}
  b: {hosts: [x.example], respond: {status: 200}}
