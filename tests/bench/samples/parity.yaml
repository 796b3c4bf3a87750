# The input of `cargo xtask check parity`: parts of the messages of real APIs and their SDKs.
# Items are separated by white space, except in the lists of whole header lines.

request_names:
  http: >-
    Accept Accept-Charset Accept-Encoding Accept-Language Accept-Datetime Authorization Cache-Control
    Content-Disposition Content-Encoding Content-Language Content-Location Content-MD5 Content-Range
    Content-Type Content-Digest Repr-Digest Want-Repr-Digest Digest Cookie Date DNT Early-Data From
    If-Match If-Modified-Since If-None-Match If-Range If-Unmodified-Since Last-Event-ID Link
    Max-Forwards Origin Pragma Prefer Priority Range Referer Save-Data Slug User-Agent Via Warning
    Signature Signature-Input DPoP Idempotency-Key CDN-Loop A-IM Alt-Used SOAPAction MIME-Version
  browsers: >-
    Sec-CH-UA Sec-CH-UA-Mobile Sec-CH-UA-Platform Sec-Fetch-Dest Sec-Fetch-Mode Sec-Fetch-Site
    Sec-Fetch-User Sec-GPC Sec-Purpose Service-Worker Upgrade-Insecure-Requests
    Access-Control-Request-Method Access-Control-Request-Headers Access-Control-Request-Private-Network
  frameworks: >-
    X-Requested-With X-CSRF-Token X-CSRFToken X-XSRF-TOKEN RequestVerificationToken X-WP-Nonce
    X-HTTP-Method-Override X-HTTP-Method X-Method-Override HX-Request HX-Target HX-Current-URL
    Turbo-Frame X-Inertia X-Livewire Next-Action Next-Router-State-Tree RSC Apollo-Require-Preflight
    Apollographql-Client-Name X-Hasura-Admin-Secret X-Hasura-Role X-Parse-Application-Id
    X-Parse-Session-Token X-Client-Info X-Client-Version X-Client-Id X-Tenant-ID
  aws: >-
    X-Amz-Date X-Amz-Content-Sha256 X-Amz-Security-Token X-Amz-Target X-Amz-Acl X-Amz-Copy-Source
    X-Amz-Decoded-Content-Length X-Amz-Trailer X-Amz-Checksum-Crc32 X-Amz-Sdk-Checksum-Algorithm
    X-Amz-Meta-Author X-Amz-Meta-user_id X-Amz-Storage-Class X-Amz-Tagging X-Amz-User-Agent
    X-Amz-Server-Side-Encryption-Customer-Key X-Amz-Invocation-Type X-Amz-Client-Context
    X-Amz-Access-Token X-Amz-Sns-Message-Type X-Amz-Cf-Id X-Amzn-Trace-Id X-Amzn-Query-Mode
    Amz-Sdk-Invocation-Id Amz-Sdk-Request CloudFront-Viewer-Country
  azure: >-
    x-ms-version x-ms-date x-ms-client-request-id x-ms-return-client-request-id x-ms-blob-type
    x-ms-range x-ms-lease-id x-ms-copy-source x-ms-meta-owner x-ms-continuation x-ms-useragent
    x-ms-documentdb-partitionkey x-ms-authorization-auxiliary x-ms-client-tenant-id x-functions-key
    Ocp-Apim-Subscription-Key api-key aeg-sas-key aeg-event-type client-request-id ConsistencyLevel
    OData-Version OData-MaxVersion DataServiceVersion X-RequestDigest X-ZUMO-AUTH X-Azure-Ref
  google: >-
    X-Goog-Api-Key X-Goog-Api-Client X-Goog-User-Project X-Goog-Request-Params X-Goog-FieldMask
    X-Goog-Hash X-Goog-AuthUser X-Goog-Upload-Command X-Goog-Upload-Offset X-Goog-Channel-Token
    X-Goog-Resource-State X-Goog-IAM-Authorization-Token X-Upload-Content-Type X-Upload-Content-Length
    X-Firebase-AppCheck X-Serverless-Authorization X-CloudTasks-TaskName Metadata-Flavor
  openstack: >-
    X-Auth-Token X-Auth-Key X-Subject-Token X-Service-Token X-Storage-Token X-Storage-User
    X-Storage-Pass X-Object-Meta-Color X-Container-Read X-Delete-After X-Copy-From
    OpenStack-API-Version X-OpenStack-Nova-API-Version X-OpenStack-Request-ID
  credentials: >-
    X-API-Key apikey X-Api-Token X-Access-Token X-Session-Token X-Auth X-Authorization
    X-Authentication X-Authentication-Token X-Auth-Secret X-Auth-Signature X-Auth-Nonce
    X-Auth-Timestamp X-Auth-Password X-Auth-Access-Token X-Auth-Refresh-Token X-Auth-Api-Key
    X-Auth-ApiKey X-Consumer-Key X-Consumer-Secret X-Consumer-Token X-User-Id X-2fa-Code
    CF-Access-Client-Id CF-Access-Client-Secret CF-Access-Token X-Auth-Client-Secret
    X-Vault-Token X-Vault-Namespace X-Consul-Token X-Nomad-Token X-Plex-Token X-Emby-Authorization
    X-Redmine-API-Key X-Metabase-Session X-N8N-API-KEY X-JFrog-Art-Api X-NuGet-ApiKey npm-otp
    X-Algolia-API-Key X-RapidAPI-Key X-Postmark-Server-Token X-MBX-APIKEY DD-API-KEY Fastly-Key
    Circle-Token X-Shopify-Access-Token api_key access_token X_API_KEY x.api.key
  services: >-
    Stripe-Version Stripe-Account X-Stripe-Client-User-Agent PayPal-Request-Id Square-Version
    X-GitHub-Api-Version X-GitHub-OTP PRIVATE-TOKEN JOB-TOKEN Deploy-Token Sudo Git-Protocol
    X-Atlassian-Token Notion-Version Dropbox-API-Arg OpenAI-Organization OpenAI-Beta anthropic-version
    X-Stainless-Lang Mcp-Session-Id MCP-Protocol-Version kbn-xsrf X-Opaque-Id X-Scope-OrgID
    X-Grafana-Org-Id X-Prometheus-Remote-Write-Version X-ClickHouse-User X-Trino-User Jenkins-Crumb
    X-Sentry-Auth CF-Ray CF-IPCountry CF-Visitor Fiware-Service Xero-Tenant-Id
  containers: >-
    X-Registry-Auth X-Registry-Config X-Docker-Token Docker-Distribution-API-Version
    Impersonate-User Impersonate-Group Kubectl-Command X-Stream-Protocol-Version dapr-app-id
  tracing: >-
    traceparent tracestate baggage b3 X-B3-TraceId X-B3-SpanId X-B3-Sampled uber-trace-id sentry-trace
    X-Cloud-Trace-Context x-datadog-trace-id x-datadog-parent-id newrelic sw8 Request-Id
    Request-Context X-Correlation-ID X-Request-Start x-envoy-attempt-count x-ot-span-context
  webdav: >-
    Depth Destination If Lock-Token Overwrite Timeout DAV Brief Translate Schedule-Reply OC-Checksum
    OC-Total-Length X-OC-Mtime OCS-APIRequest requesttoken X-Expected-Entity-Length X-WOPI-Override
  uploads: >-
    Tus-Resumable Upload-Offset Upload-Length Upload-Metadata Upload-Concat Upload-Checksum
    Upload-Defer-Length X-File-Name X-Checksum-Sha1 X-Bz-File-Name
  rpc: >-
    X-Grpc-Web X-User-Agent grpc-timeout grpc-encoding grpc-accept-encoding grpc-trace-bin
    Grpc-Metadata-Tenant Connect-Protocol-Version Connect-Timeout-Ms Twirp-Version ce-id ce-type
  webhooks: >-
    Stripe-Signature X-Hub-Signature X-Hub-Signature-256 X-GitHub-Event X-GitHub-Delivery
    X-Gitlab-Token X-Gitlab-Event X-Gitea-Signature X-Event-Key X-Slack-Signature
    X-Slack-Request-Timestamp X-Twilio-Signature X-Shopify-Hmac-Sha256 X-Signature-Ed25519
    X-Telegram-Bot-Api-Secret-Token X-Line-Signature X-Zm-Signature X-HubSpot-Signature-v3
    X-Twitter-Webhooks-Signature PayPal-Transmission-Sig svix-signature webhook-id webhook-signature

# The gateway may drop only the names in the following two lists. Both are written by hand, so that
# a wider rule in the gateway fails the comparison.
address_names: >-
  Forwarded X-Real-IP X-Client-IP True-Client-IP CF-Connecting-IP Fastly-Client-IP Fly-Client-IP
  X-Azure-ClientIP X-Cluster-Client-IP X-Envoy-External-Address X-Original-Forwarded-For
  X-Forwarded-Port X-Forwarded-Prefix X-Forwarded-Scheme X-Forwarded-Server X-Forwarded-Ssl
identity_names: >-
  X-Auth-User X-Auth-Email X-Auth-Username X-Auth-Roles X-Auth-Project-Id X-Auth-Client
  X-Auth-Request-User X-Auth-Request-Email X-Auth-Request-Access-Token X-Consumer X-Consumer-ID
  X-Consumer-Username X-Consumer-Groups X-Forwarded-User X-Forwarded-Email X-Forwarded-Uri
  X-Forwarded-Client-Cert X-Forwarded-Access-Token X-Client-Cert X-Client-Cert-Subject Client-Cert
  Remote-User Remote-Groups X-Remote-User X-WebAuth-User X-Authenticated-Userid X-Authentik-Username
  X-Amzn-Oidc-Identity X-Amzn-Oidc-Data X-Amzn-Oidc-Accesstoken X-Goog-Authenticated-User-Email
  X-Goog-IAP-JWT-Assertion X-MS-CLIENT-PRINCIPAL-NAME Cf-Access-Authenticated-User-Email
  Cf-Access-Jwt-Assertion SSL-Client-Verify X-SSL-Cert
  X-SSL-Client-DN X-TLS-Client-Subject X-ARR-ClientCert X-Original-URL X-Rewrite-URL

values:
  - "1"
  - Bearer eyJhbGciOiJIUzI1NiJ9.e30.c2ln-_
  - t=1700000000,v1=5257a869e7ec
  - 'W/"a1", "b,2"'
  - '{"path": "/a b", "mode": ["add"]}'
  - "<urn:uuid:1>  (Not\t<DAV:no-lock>)"
  - attachment; filename="Grüße.txt"
  - dGVzdA==
  - ""

request_lines: |
  X-Forwarded-For: 192.0.2.1
  X-Forwarded-Host: www.example
  X-Forwarded-Proto: https
  X-Request-ID: 7f3a
  Connection: keep-alive
  Connection: close
  Keep-Alive: timeout=5
  Proxy-Connection: keep-alive
  Proxy-Authorization: Basic dTpw
  TE: trailers
  TE: deflate, gzip;q=0.3
  Trailer: X-Checksum
  Expect: 100-continue
  Expect: 202-accepted

methods: >-
  GET HEAD POST PUT PATCH DELETE OPTIONS TRACE QUERY SEARCH PROPFIND PROPPATCH MKCOL COPY MOVE LOCK
  UNLOCK REPORT MKCALENDAR MERGE VERSION-CONTROL PURGE LIST LINK RPC_IN_DATA

paths: >-
  / /v1/orders/ /V1/Orders /index.php/apps/files /.well-known/openid-configuration /a/.hidden /a/b.
  /repos/o/r/compare/main...topic /compare/v1..v2 /odata/People('anna')/Trips(1) /odata/$metadata
  /odata/Items(Id=1,Name='a%20b')/$value /drive/root:/a/b.txt:/content /cars;color=red;year=2020/list
  /app;jsessionid=A1B2 /v1/projects/p/topics/t:publish /v1/things%3AbatchGet /@scope/package
  /@scope%2fpackage /users/anna@example.com /users/anna%40example.com /v2/app/blobs/sha256:0a1b
  /api/v4/projects/group%2Fproject /api/queues/%2F/jobs /job/feature%252Fx /files/100%25
  /files/50%25off /files/a%2520b /files/a%5Cb /files/a\b /files/a%20b /files/a+b /files/a%2Bb
  /files/a%3Fb%23c /files/a%0Ab /files/a%09b /files/Icon%0D /files/a%00b /files/100% /files/%zz
  /bucket/a//b //double /fetch/https://example.com/a.png /a/./b /a/../b /a/%2e%2e/b /a/..;/b /../a
  /~anna /%7Eanna /a%2Db%5Fc%2Ed /caf%C3%A9 /caf%c3%a9 /caf%E9 /%F0%9F%98%80 /café /日本語
  /_matrix/client/v3/rooms/!a:example.org/state/m.room.name/ /rooms/%23a%3Aexample.org
  /logs-*,metrics-*/_search /%3Clogs-%7Bnow%2Fd%7D%3E/_search /items[0] /items%5B0%5D /users/{id}
  /a|b /a^b /a"b" /<a> /a`b /w_300,h_200/a.jpg /iiif/full/!200,200/0/default.jpg /a=b&c /a#b
  /github.com/!azure/sdk/@v/list /package.Service/Method /subscriptions/1/providers/Microsoft.Web

queries: >-
  ? ?a ?a= ?=1 ?a=1&a=2 ?a=1&&b=2& ?b=2&a=1 ?a=1;b=2 ?a[]=1&a[]=2 ?a%5B%5D=1 ?filter[name][$eq]=x
  ?$filter=Name%20eq%20'a'&$top=5 ?%24select=a,b ?q=a+b%2Bc ?query={user(id:1){name}}
  ?query=up{job="api"}[5m] ?where={"a":1} ?ids=1|2|3 ?q=title^2 ?q=a<b>c ?q=`a` ?q=a\b ?q=100% ?q=%zz
  ?q=%00 ?q=a%0D%0Ab ?q=%u00e9 ?q=caf%c3%a9 ?q=caf%E9 ?q=café ?q=日本語 ?q=%7E%41 ?next=/a/../b//c
  ?redirect_uri=https://app.example/cb?x=1 ?redirect_uri=https%3A%2F%2Fapp.example%252F ?sig=dGVzdA==
  ?X-Amz-Credential=AKIA%2F20270101%2Fs3&X-Amz-Signature=0a ?uploads ?_method=DELETE ?select=*,a(b)
  ?email=a@example.com ?api-version=2024-01-01 ?a=1#b

statuses: >-
  200 201 202 204 205 206 207 226 299 300 301 302 303 304 307 308 400 401 402 403 404 405 407 408 409
  410 412 413 415 416 418 421 422 423 425 426 428 429 431 444 451 499 500 501 502 503 504 507 520 599
  999

response_names: >-
  Accept-Patch Accept-Ranges Access-Control-Allow-Origin Access-Control-Allow-Credentials
  Access-Control-Expose-Headers Age Allow Alt-Svc Authentication-Info Cache-Control Cache-Status
  Clear-Site-Data Content-Disposition Content-Encoding Content-Language Content-Location Content-Range
  Content-Security-Policy Cross-Origin-Opener-Policy Deprecation ETag Expires Link NEL
  Permissions-Policy Preference-Applied Proxy-Authenticate RateLimit RateLimit-Policy Referrer-Policy
  Retry-After Server-Timing Set-Cookie Strict-Transport-Security Sunset Surrogate-Key Vary Via
  WWW-Authenticate DPoP-Nonce X-Content-Type-Options X-Frame-Options X-Powered-By X-Cache X-Request-Id
  X-RateLimit-Remaining X-Total-Count X-Next-Page X-OAuth-Scopes X-GitHub-Request-Id X-Auth-Token
  X-Subject-Token X-Storage-Url X-Auth-Request-User X-Consumer-Key Remote-User X-Forwarded-For
  x-amz-request-id x-amz-meta-user_id x-amzn-ErrorType x-ms-request-id Azure-AsyncOperation
  X-GUploader-UploadID Docker-Content-Digest Docker-Upload-UUID Range Tus-Version Upload-Offset DAV
  Lock-Token MS-Author-Via grpc-status grpc-message Mcp-Session-Id HX-Redirect X-Sendfile Status
  X-Elastic-Product X-Consul-Index traceresponse

# TARGET stands for the address of the target.
response_lines: |
  Server: gunicorn
  Date: Mon, 01 Jan 2024 00:00:00 GMT
  Last-Modified: Mon, 01 Jan 2024 00:00:00 GMT
  Content-Type: application/json
  Content-Type: text/html; charset=ISO-8859-1
  Content-Type: text/event-stream
  Content-Type: application/grpc-web+proto
  Location: /orders/7
  Location: ../orders?a=b#c
  Location: https://login.example/?next=http://TARGET/
  Location: http://TARGET/orders/7
  Refresh: 5; url=http://TARGET/orders/7
  Set-Cookie: id=1; Domain=127.0.0.1; Path=/; HttpOnly
  X-Accel-Buffering: no
  X-Accel-Expires: 60
  Keep-Alive: timeout=5
  Upgrade: h2,h2c
  Trailer: X-Checksum
