about: Attacks that got past other firewalls are refused, and texts that other firewalls refused pass. The comments name the reports.
origins: {blue: {}}
config:
  version: 1
  upstreams: {blue: {targets: [{address: <origin.blue>}]}}
  policies: {shield: {type: waf, shadow: false}}
  routes: {shop: {policies: [shield], upstream: blue}}
steps:
  # corazawaf/coraza#438: JSON that is sent as a text.
  - send: POST /
    headers: {content-type: text/plain}
    body: '{"name": "1'' or 1=1--"}'
    expect: {status: 403, seen: []}
  # SpiderLabs/owasp-modsecurity-crs#134: a form with an unknown type.
  - send: POST /
    headers: {content-type: application/x-www-form}
    body: name=1'+or+1=1--
    expect: {status: 403, seen: []}
  # Gson skips comments before JSON.
  - send: POST /
    body: "/**/{\"q\":\"1' or '1'='1'-- -\"}"
    expect: {status: 403}
  # owasp-modsecurity/ModSecurity#2587: a form without a type.
  - {send: POST /, body: name=1'+or+1=1--, expect: {status: 403, seen: []}}
  # coreruleset/coreruleset#4362: JSON with types that firewalls allow but don't read.
  - send: POST /
    headers: {content-type: application/reports+json}
    body: '[{"name": "<script>"}]'
    expect: {status: 403, seen: []}
  - send: POST /
    headers: {content-type: application/csp-report}
    body: '{"name": "<script>"}'
    expect: {status: 403, seen: []}
  # coreruleset/coreruleset#4720: escapes of JSON in a parameter.
  - {send: "GET /?q='%5Cu0020OR%5Cu00202%2B2%5Cu0020%23", expect: {status: 403, seen: []}}
  - send: POST /
    headers: {content-type: application/json}
    body: '{"data": "{\"name\": \"\\u003cscript\\u003e\"}"}'
    expect: {status: 403, seen: []}
  # coreruleset/coreruleset#4571: parameters that rewrite rules take from the path.
  - {send: "GET /api/test&q=1'%20or%201=1--", expect: {status: 403, seen: []}}
  # SpiderLabs/owasp-modsecurity-crs#512: parameters of a path segment.
  - {send: "GET /shop;q=%3Cscript%3E/cart", expect: {status: 403, seen: []}}
  # coreruleset/coreruleset#3779: a value in the middle of the path.
  - {send: "GET /id/365059-1)%20OR%20556=(SELECT%20556%20FROM%20PG_SLEEP(15))/", expect: {status: 403, seen: []}}
  # coreruleset/coreruleset#4189: characters with more bytes than UTF-8 allows.
  - {send: "GET /?q=1%c0%a7%20or%201=1--", expect: {status: 403, seen: []}}
  # owasp-modsecurity/ModSecurity#2841: operators for JSON in SQL.
  - {send: "GET /?q='or+'{\"b\":2}'::jsonb+%40>+'{\"b\":2}'::jsonb--", expect: {status: 403, seen: []}}
  # owasp-modsecurity/ModSecurity#3586: comments that MySQL runs, and other spaces.
  - {send: "GET /?q=1'%0b/*!50000union*/%a0/*!50000select*/%0c1--+", expect: {status: 403, seen: []}}
  # TecharoHQ/anubis#1644: parameters between semicolons.
  - {send: "GET /?type=rss;q=<script>", expect: {status: 403, seen: []}}
  # HackTricks-wiki/hacktricks#2204: a part of a form with another charset, or with two names.
  - send: POST /
    headers: {content-type: multipart/form-data; boundary=x}
    body: "--x\r\nContent-Disposition: form-data; name=a\r\nContent-Type: text/plain; charset=utf-16le\r\n\r\n1\r\n--x--"
    expect: {status: 415, seen: []}
  - send: POST /
    headers: {content-type: multipart/form-data; boundary=x}
    body: "--x\r\nContent-Disposition: form-data; name=a; name=b\r\n\r\n1\r\n--x--"
    expect: {status: 400, seen: []}
  # nbs-system/naxsi#527: two boundaries.
  - send: POST /
    headers: {content-type: multipart/form-data; boundary=x; boundary=y}
    body: "--x\r\nContent-Disposition: form-data; name=a\r\n\r\n1\r\n--x--"
    expect: {status: 400, seen: []}
  # Escapes in cookies, which Java and Python decode.
  - {send: GET /, headers: {cookie: '$Version=1; a="\074script\076"'}, expect: {status: 403, seen: []}}
  # client9/libinjection#146 and nitrogen/NitrogenProject.com#12: random cookies with two hyphens.
  - {send: GET /, headers: {cookie: newcookie=9-v_3SWDUTnZw-K8zJ2r6fH--KAaenS6hDvFkNPYZD}, expect: {status: 200}}
  # client9/libinjection#120: passwords that end with these signs.
  - send: POST /
    headers: {content-type: application/json}
    body: '{"password": "Secret!@#$"}'
    expect: {status: 200}
  # coreruleset/coreruleset#2838 and WordPress/gutenberg#46273: usual texts.
  - send: POST /
    headers: {content-type: application/json}
    body: '{"a": "this is not funny", "b": "<p>Welcome to WordPress. This is your first post. Edit or delete it!</p>"}'
    expect: {status: 200}
  # SpiderLabs/owasp-modsecurity-crs#1431: pictures in JSON.
  - send: POST /
    headers: {content-type: application/json}
    body: '{"picture": "data:image/jpeg;base64,/9j/4AAQSkZJRgABAQAAAQABAAD/2wBDAAoHBwgHBgoICAgLCgoLDhg="}'
    expect: {status: 200}
