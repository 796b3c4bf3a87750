//! Configs for which a naive translation would do something else than the old gateway.

use gateway_proxy::CompiledConfig;
use import::{Imported, Options};
use model::document;
use serde_json::{Value, json};

use crate::{config, route};

fn nginx(servers: &str) -> Imported {
    import::nginx("n", servers, &|_: &str| Vec::new(), &Options::default()).unwrap()
}

fn locations(text: &str) -> Imported {
    nginx(&format!("server {{ client_max_body_size 0; {text} }}"))
}

fn kong(text: &str) -> Imported {
    import::kong("k", text, &Options::default()).unwrap()
}

fn traefik(routers: &str, rest: &str) -> Imported {
    let services = "{s: {loadBalancer: {servers: [{url: 'http://s'}]}}, t: {loadBalancer: \
                    {servers: [{url: 'http://t'}]}}}";
    let text = format!("http:\n  services: {services}\n  routers: {{{routers}}}\n{rest}");
    import::traefik(&[("t", text.as_str())], &|_| None, &Options::default()).unwrap()
}

/// Returns the route for a request such as `GET /a`, or null.
fn matched_route(imported: &Imported, request: &str) -> Value {
    let compiled = CompiledConfig::new(policies_standard::standard())
        .install(&config(&imported.document, &[]))
        .unwrap();
    let (method, path) = request.split_once(' ').unwrap();
    let name = route(&compiled, method, &format!("http://a.example{path}"));
    name.map_or(Value::Null, |name| {
        imported.value["routes"][name.as_str()].clone()
    })
}

fn reports(imported: &Imported, part: &str) -> bool {
    imported
        .findings
        .iter()
        .any(|finding| finding.text.contains(part))
}

#[test]
fn nested_locations_of_nginx_win_only_within_their_parent() {
    let imported = locations(
        r"location ^~ /files/ { proxy_pass http://files; location ~ /\.git { deny all; } }
          location ^~ /files/public/ { proxy_pass http://public; }
          location ~ ^/(a|b)/ { proxy_pass http://outer; location ~ ^/a/login { proxy_pass http://inner; } }",
    );
    assert_eq!(
        matched_route(&imported, "GET /files/.git")["respond"]["status"],
        403
    );
    for (request, upstream) in [
        ("GET /files/x", "files"),
        ("GET /files/public/.git", "public"),
        ("GET /a/login", "inner"),
        ("GET /b/login", "outer"),
    ] {
        assert_eq!(
            matched_route(&imported, request)["upstream"],
            upstream,
            "{request}"
        );
    }
}

#[test]
fn headers_with_underscores_need_a_setting_on_each_node() {
    for (value, is_reported) in [("on", true), ("off", false)] {
        let imported = locations(&format!(
            "underscores_in_headers {value}; location / {{ return 204; }}"
        ));
        assert_eq!(
            reports(&imported, "`underscores_in_headers: on`"),
            is_reported
        );
        assert_eq!(reports(&imported, "and not `a_b`"), is_reported);
    }
}

#[test]
fn rewrites_of_nginx_give_the_same_path_or_close_the_route() {
    for (location, request, path) in [
        (
            r"/api/users { rewrite ^\/api\/(.*)$ /$1 break;",
            "/api/users/7",
            json!({"prefix": "/users"}),
        ),
        ("/api { rewrite ^/api/(.*)$ /$1 break;", "/api", Value::Null),
        (
            "/a/ { rewrite ^/a/([0-9]+)/x$ /x/$1 break;",
            "/a/7/x",
            json!({"full": "/x/{request.params['1']}"}),
        ),
        (
            "/a/ { rewrite ^/a/([0-9]+)/x$ /x/$1 break;",
            "/a/7/y",
            Value::Null,
        ),
        (
            "~ ^/api/(a|b) { rewrite ^/api/(.*) /$1 break;",
            "/api/b",
            json!({"full": "/{request.params['rest']}"}),
        ),
    ] {
        let route = matched_route(
            &locations(&format!("location {location} proxy_pass http://t; }}")),
            &format!("GET {request}"),
        );
        assert_eq!(
            (&route["upstream"], &route["request"]["path"]),
            (&json!("t"), &path),
            "{location}"
        );
    }

    let again = locations("location /a/ { rewrite ^/a/(.*)$ /b/$1 last; proxy_pass http://t; }");
    assert_eq!(matched_route(&again, "GET /a/x")["respond"]["status"], 501);
    let variable = locations("location /a/ { set $t http://t; proxy_pass $t/b/; }");
    assert_eq!(
        matched_route(&variable, "GET /a/x")["request"]["path"],
        json!({"full": "/b/"})
    );
}

#[test]
fn conditions_of_nginx_keep_their_meaning() {
    let with = |test: &str| {
        matched_route(
            &locations(&format!("location / {{ {test} proxy_pass http://t; }}")),
            "GET /",
        )
    };
    assert_eq!(
        with(r#"if ($http_authorization = "") { return 401; }"#)["respond"]["status"],
        401
    );
    assert_eq!(
        with("if ($host != b.example) { return 301 https://b.example; }")["respond"]["status"],
        301
    );
    assert_eq!(with("proxy_method POST;")["respond"]["status"], 501);

    let named =
        locations("server_name b.example a.example; return 301 https://$server_name$request_uri;");
    assert_eq!(
        matched_route(&named, "GET /")["redirect"]["host"],
        "b.example"
    );
}

#[test]
fn internal_listeners_are_not_published() {
    let local = nginx(
        "server { listen 127.0.0.1:81; location / { proxy_pass http://secret; } }
         server { listen 80; server_name b.example; location / { proxy_pass http://t; } }",
    );
    let internal = traefik(
        "a: {rule: 'PathPrefix(`/`)', entryPoints: [internal], service: s}, b: {rule: \
         'Host(`b.example`)', service: t}",
        "",
    );
    for imported in [local, internal] {
        assert_eq!(
            (matched_route(&imported, "GET /"), imported.closed),
            (Value::Null, 1)
        );
    }
}

#[test]
fn a_terminated_anonymous_consumer_of_kong_lets_no_stranger_pass() {
    let with = |consumer: &str| {
        kong(&format!(
            "services: [{{url: 'http://s', routes: [{{paths: [/]}}]}}]
plugins: [{{name: key-auth, config: {{anonymous: nobody}}}}, {{name: basic-auth, config: {{anonymous: nobody}}}}]
consumers: [{{username: nobody, {consumer}}}]"
        ))
    };
    let terminated = with("plugins: [{name: request-termination}]");
    assert_eq!(
        matched_route(&terminated, "GET /")["policies"],
        json!(["credentials"])
    );
    assert_eq!(
        terminated.value["policies"]["credentials"]["otherwise"],
        Value::Null
    );
    assert_eq!(
        matched_route(&with("tags: []"), "GET /")["policies"],
        json!(["optional-credentials"])
    );
    assert_eq!(with("acls: [{group: guests}]").closed, 1);
}

#[test]
fn names_that_differ_in_case_share_no_rights() {
    let imported = kong(
        "services: []
consumers:
  - {username: ann, acls: [{group: Admin}]}
  - {username: Ann, acls: [{group: admin}], keyauth_credentials: [{key: key-of-the-second}]}",
    );
    assert_eq!(
        imported.value["consumers"],
        json!({"ann": {"groups": ["admin"]}, "ann-2": {"groups": ["admin-2"]}})
    );
    assert!(imported.credentials.contains("ann-2,key-of-the-second"));
}

#[test]
fn routes_of_kong_take_the_same_requests() {
    let imported = kong(
        r"services:
  - url: http://s
    routes:
      - {paths: [/a/], strip_path: false}
      - {paths: [/users], methods: [GET, POST], strip_path: false}
      - {paths: [/users/], methods: [GET], strip_path: false}
      - {paths: [/u], methods: [GET], strip_path: false}
      - {expression: 'http.path == 1'}
      - {paths: [/fixed], plugins: [{name: request-transformer, config: {replace: {uri: /other}}}]}
      - {paths: [/web], plugins: [{name: cors, config: {origins: ['https://.*\.a\.example']}}]}
  - {url: 'http://t', routes: [{paths: [/]}]}
routes: [{paths: [/lost], service: elsewhere}]",
    );
    for (request, upstream) in [
        ("GET /a/x", "s"),
        ("GET /a", "t"),
        ("POST /usersx", "s"),
        ("GET /x", "t"),
    ] {
        assert_eq!(
            matched_route(&imported, request)["upstream"],
            upstream,
            "{request}"
        );
    }
    assert_eq!(
        matched_route(&imported, "GET /fixed/x")["request"]["path"],
        json!({"full": "/other"})
    );
    assert_eq!(
        matched_route(&imported, "GET /lost")["respond"]["status"],
        501
    );
    assert_eq!(
        imported.value["policies"]["cors"]["origins"],
        json!([{"regex": r"https://.*\.a\.example"}])
    );
    assert!(reports(&imported, "`expression`"));
}

#[test]
fn routers_of_traefik_keep_their_exclusions_and_checks() {
    let negated = traefik(
        "a: {rule: 'Host(`a.example`) && !PathPrefix(`/api`)', service: s}, b: {rule: \
         'PathPrefix(`/api`)', service: t}",
        "",
    );
    assert_eq!(matched_route(&negated, "GET /x")["upstream"], "s");
    assert_eq!(matched_route(&negated, "GET /api/x")["upstream"], "t");

    let mutual = traefik(
        "a: {rule: 'Path(`/`)', tls: {}, service: s}",
        "tls: {options: {default: {clientAuth: {}}}}",
    );
    assert_eq!(mutual.closed, 1);

    let asking = traefik(
        "a: {rule: 'Path(`/`)', middlewares: [m], service: s}",
        "  middlewares: {m: {forwardAuth: {address: 'https://login'}}}",
    );
    assert_eq!(asking.value["upstreams"]["login"]["tls"], json!({}));
}

#[test]
fn an_attached_policy_closes_its_route() {
    let text = "
{kind: HTTPRoute, metadata: {name: a}, spec: {rules: [{backendRefs: [{name: s, port: 80}]}]}}
---
{kind: SecurityPolicy, metadata: {name: p}, spec: {targetRefs: [{kind: HTTPRoute, name: a}]}}";
    let imported = import::gateway_api("g", text, &Options::default()).unwrap();
    assert_eq!(matched_route(&imported, "GET /")["respond"]["status"], 501);
}

#[test]
fn braces_in_a_json_string_are_no_expression() {
    let imported = locations(
        r#"location / { proxy_pass http://a; proxy_set_header X-A '"{request.host}"'; }"#,
    );
    assert_eq!(
        matched_route(&imported, "GET /")["request"]["headers"]["set"]["x-a"],
        r#""{{request.host}}""#
    );
}

#[test]
fn hostile_files_add_no_objects_and_end() {
    let injected = kong(r#"{services: [], consumers: [{username: "a\nsinks: {}\nb: "}]}"#);
    assert_eq!(document::parse(&injected.document).unwrap(), injected.value);
    let chain = format!(
        "  middlewares: {{m: {{chain: {{middlewares: [{}]}}}}}}",
        "m,".repeat(20)
    );
    assert_eq!(
        traefik(
            "a: {rule: 'Path(`/`)', middlewares: [m], service: s}",
            &chain
        )
        .closed,
        1
    );

    let label = format!(
        "services: {{a: {{labels: ['traefik.http.routers.{}=b']}}}}",
        "a.".repeat(200_000)
    );
    assert!(import::traefik(&[("t", label.as_str())], &|_| None, &Options::default()).is_ok());

    let sets = "set $a $a$a$a$a; ".repeat(100);
    assert_eq!(
        locations(&format!("location / {{ {sets} proxy_pass http://$a; }}")).closed,
        1
    );
}

#[test]
fn nginx_headers_keep_their_values_or_are_reported() {
    let imported = locations(
        "location / { proxy_pass http://a; proxy_pass_header Server;
           proxy_set_header X-Real-IP $remote_addr; proxy_set_header X-Forwarded-Host $http_host/office;
           proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; proxy_set_header Accept-Encoding '';
           proxy_set_header X-Forwarded-Proto $mapped; proxy_set_header TE gzip;
           proxy_set_header X-Uri $request_uri$is_args$args$https; }",
    );
    let headers = &matched_route(&imported, "GET /")["request"]["headers"];
    assert_eq!(headers["set"]["x-real-ip"], "{request.address}");
    assert_eq!(
        headers["set"]["x-forwarded-host"],
        "{request.authority}/office"
    );
    assert_eq!(headers["remove"], json!(["accept-encoding"]));

    for part in ["`proxy_pass_header`", "`$mapped`", "`te`"] {
        assert!(reports(&imported, part), "{part}");
    }
    assert!(!reports(&imported, "x-forwarded-for") && !reports(&imported, "x-uri"));
}

#[test]
fn implicit_headers_and_unread_options_are_reproduced_or_reported() {
    let of_traefik = traefik(
        "a: {rule: 'PathPrefix(`/`)', middlewares: [m], service: s}",
        "  middlewares: {m: {headers: {customRequestHeaders: {X-Forwarded-Port: 1}, \
         featurePolicy: a}}}",
    );
    let of_kong = kong(
        "services: [{name: s, url: 'http://s', routes: [{name: r, paths: [/], response_buffering: false}],
           plugins: [{name: cors, config: {private_network: true}}]}]",
    );
    for (imported, port, parts) in [
        (
            of_traefik,
            "1",
            &["`X-Forwarded-Server`", "left out: `featurepolicy`"][..],
        ),
        (
            of_kong,
            "{request.port}",
            &[
                "`X-Forwarded-Path`",
                "`response_buffering`",
                "`private_network`",
            ],
        ),
    ] {
        let want = json!({"x-real-ip": "{request.address}", "x-forwarded-port": port});
        assert_eq!(
            matched_route(&imported, "GET /")["request"]["headers"]["set"],
            want
        );
        assert!(
            parts.iter().all(|part| reports(&imported, part)),
            "{:?}",
            imported.findings
        );
    }
}

#[test]
fn the_origin_null_gets_no_credentials() {
    let of_kong = kong(
        "services: [{url: 'http://s', routes: [{paths: [/]}], plugins: [{name: cors, config: \
         {origins: ['null', 'https://a.example'], credentials: true}}]}]",
    );
    assert_eq!(
        of_kong.value["policies"]["cors"]["origins"],
        json!(["https://a.example"])
    );
    assert!(reports(&of_kong, "origins that match `null`"));

    let of_traefik = traefik(
        "a: {rule: 'PathPrefix(`/`)', middlewares: [m], service: s}",
        "  middlewares: {m: {headers: {accessControlAllowOriginListRegex: ['^null$'], \
         accessControlAllowCredentials: true}}}",
    );
    assert!(reports(&of_traefik, "no longer allows credentials"));
}
