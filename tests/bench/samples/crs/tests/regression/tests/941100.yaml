rule_id: 941100
tests:
  - test_id: 1
    stages:
      - input: {method: POST, headers: {Host: localhost}, data: "q=<script>"}
        output: {log: {expect_ids: [941100]}}
  - test_id: 2
    stages:
      - input: {method: POST, uri: /reflect, headers: {Host: localhost, Content-Type: application/json}, data: '{"body": "a page"}'}
        output: {log: {no_expect_ids: [941100]}}
