# The input of `cargo xtask bench imports --smoke`.
_format_version: "3.0"
services:
  - name: orders
    url: http://10.0.1.12:8080/v1
    routes:
      - {name: orders, paths: [/orders]}
