about: Requests with SQL injection or cross-site scripting are refused, except for fields that may look like attacks.
origins: {blue: {}}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  policies:
    shield: {type: waf, shadow: false, except: [{rules: [941100], target: "ARGS:comment"}]}
    watch: {type: waf, shadow: true}
  routes:
    shop: {match: [{path: {prefix: /shop}}], policies: [shield], upstream: blue}
    watched: {match: [{path: {prefix: /watched}}], policies: [watch], upstream: blue}
steps:
  - {send: "GET /shop?q=O'Brien+%26+sons", expect: {status: 200}}
  - {send: "GET /shop?q=1'+or+1=1--", expect: {status: 403, problem: denied, seen: []}}
  - {send: "GET /watched?q=1'+or+1=1--", expect: {status: 200}}
  - {send: GET /shop, headers: {cookie: "id=<script>"}, expect: {status: 403, problem: denied, seen: []}}
  - send: POST /shop
    headers: {content-type: application/json}
    body: '{"comment": "Put <script> at the end."}'
    expect: {status: 403, problem: denied, seen: []}
  - send: POST /shop
    headers: {content-type: application/x-www-form-urlencoded}
    body: comment=Put+<script>+at+the+end.
    expect: {status: 200}
  - send: POST /shop
    headers: {content-type: application/json}
    body: '{"comment": '
    expect: {status: 400, problem: invalid, seen: []}

  # Text without a type is inspected in the syntax that fits it.
  - send: PROPPATCH /shop
    body: '<?xml version="1.0" encoding="utf-8"?><D:propertyupdate xmlns:D="DAV:"><D:set>a &amp; b</D:set></D:propertyupdate>'
    expect: {status: 200}
  - send: POST /shop?uploadId=1
    body: '<CompleteMultipartUpload xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Part><ETag>"a1"</ETag></Part></CompleteMultipartUpload>'
    expect: {status: 200}
  - {send: PUT /shop, body: '<?xml version="1.0"?><a>&lt;script></a>', expect: {status: 403, problem: denied, seen: []}}
  - {send: POST /shop, body: '<?xml version="1.0"?><a><!--&q=%3Cscript%3E&--></a>', expect: {status: 403, problem: denied, seen: []}}
  - {send: POST /shop, body: '<?xml version="1.0"?><a><!--;q=%3Cscript%3E;--></a>', expect: {status: 403, problem: denied, seen: []}}
  - {send: POST /shop, body: '<?xml version="1.0"?><a><!--&%3Cscript%3E&--></a>', expect: {status: 403, problem: denied, seen: []}}
  - {send: POST /shop, body: '<?xml version="1.0"?><a><?b ;q<=%3Cscript%3E?></a>', expect: {status: 403, problem: denied, seen: []}}
  - {send: POST /shop, body: '<?xml &%3Cscript%3E& ?><a/>', expect: {status: 403, problem: denied, seen: []}}
  # No bytes make a POST without a type a file.
  - {send: POST /shop, body: "%zz\x01\x01\x01&q=1'+OR+'1'='1'--+\x01", expect: {status: 403, problem: denied, seen: []}}
  - {send: POST /shop, body: "%PDF\x02\x02\x02\x02&q=<script>\n\x02", expect: {status: 403, problem: denied, seen: []}}
  - {send: PUT /shop, body: '<script>alert(1)</script>', expect: {status: 403, problem: denied, seen: []}}
  - {send: PUT /shop, body: '{"q": "<script>"}', expect: {status: 403, problem: denied, seen: []}}
  - send: PUT /shop
    headers: {content-type: application/json, content-encoding: aws-chunked}
    body: "2\r\n[]\r\n0\r\n\r\n"
    expect: {status: 200}
