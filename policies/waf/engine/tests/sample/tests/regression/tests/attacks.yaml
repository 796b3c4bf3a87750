rule_id: attacks
tests:
  - test_id: header
    stages:
      - input: {headers: {User-Agent: sqlmap/1.7}}
        output: {log: {expect_ids: [1001]}}
  - test_id: query
    stages:
      - input: {uri: "/?q=1+UNION/**/SELECT+2"}
        output: {log: {expect_ids: [1002], no_expect_ids: [1003]}}
  - test_id: cookie
    stages:
      - input: {headers: {Cookie: "a=1; b=union all select 2"}}
        output: {log: {expect_ids: [1002]}}
  - test_id: xml
    stages:
      - input: {method: POST, headers: {Content-Type: application/xml}, data: "<a>union select 2</a>"}
        output: {log: {expect_ids: [1002]}}
  - test_id: json
    stages:
      - input: {method: POST, headers: {Content-Type: application/json}, data: '{"a": ["&lt;script>"]}'}
        output: {log: {expect_ids: [1003]}}
  - test_id: form
    stages:
      - input: {method: POST, data: "a=;cat /etc/passwd"}
        output: {log: {expect_ids: [1004, 2001]}}
  - test_id: upload
    stages:
      - input:
          method: POST
          headers: {Content-Type: multipart/form-data; boundary=b}
          data: |
            --b
            Content-Disposition: form-data; name="photo"; filename="me.PHP5"

            text
            --b--
        output: {log: {expect_ids: [1005]}}
  - test_id: response
    stages:
      - input:
          method: POST
          uri: /reflect
          headers: {Content-Type: application/json}
          data: '{"body": "Syntax error at line 7"}'
        output: {log: {expect_ids: [3001]}}
  - test_id: prose
    stages:
      - input: {uri: "/?q=The+union+selects+a+script"}
        output: {log: {no_expect_ids: [1002, 1003]}}
