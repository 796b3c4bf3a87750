//! An import of nginx translates a protection, or closes the route.
//!
//! `cargo xtask check import_protections` compares generated configs with the real nginx.

use gateway_core::message::headers::{is_credential_header, is_protected};
use gateway_proxy::CompiledConfig;
use import::{Effect, Imported, Options};
use serde_json::{Value, json};

use crate::{config, route};

const APP: &str = "proxy_pass http://app;";

fn nginx(text: &str) -> Imported {
    import::nginx("n", text, &|_: &str| Vec::new(), &Options::default()).unwrap()
}

/// Imports a server for `a.example`.
fn site(text: &str) -> Imported {
    nginx(&format!("server {{ server_name a.example; {text} }}"))
}

/// Imports a config whose closed routes forward to the old gateway, if that is safe.
fn with_old_gateway(text: &str) -> Imported {
    let options = Options {
        old_gateway: Some("http://old".to_owned()),
        ..Options::default()
    };
    import::nginx("n", text, &|_: &str| Vec::new(), &options).unwrap()
}

/// Returns the route for a path.
fn get(imported: &Imported, path: &str) -> Value {
    let compiled = CompiledConfig::new(policies_standard::standard())
        .install(&config(&imported.document, &[]))
        .unwrap();
    let name = route(&compiled, "GET", &format!("http://a.example{path}")).unwrap();
    imported.value["routes"][name.as_str()].clone()
}

/// Returns the first policy of this type on the route for a path, or null.
fn policy(imported: &Imported, path: &str, kind: &str) -> Value {
    let route = get(imported, path);
    let names = route["policies"].as_array().into_iter().flatten();
    names
        .map(|name| imported.value["policies"][name.as_str().unwrap()].clone())
        .find(|policy| policy["type"] == kind)
        .unwrap_or_default()
}

/// Asserts that the route for a path is closed, and that the report has this reason.
#[track_caller]
fn assert_closed(imported: &Imported, path: &str, reason: &str) {
    let document = &imported.document;
    assert_eq!(get(imported, path)["respond"]["status"], 501, "{document}");
    let is_reported = imported
        .findings
        .iter()
        .any(|finding| finding.effect == Effect::Closed && finding.text.contains(reason));
    assert!(is_reported, "{reason}\n{document}");
}

#[test]
fn a_text_in_a_comparison_need_not_be_a_regex() {
    let imported = site(&format!(
        r#"location / {{ if ($http_x_t != "a(b") {{ return 403; }} {APP} }}"#
    ));
    assert_eq!(
        policy(&imported, "/", "authorize")["deny"],
        json!([{"when": "request.headers[?'x-t'].orValue('') != 'a(b'"}])
    );
}

#[test]
fn an_if_that_would_admit_more_requests_closes_the_route() {
    for script in [
        "if ($request_method ~ ^P) { return 405; }",
        "if ($arg_q ~ %27) { return 403; }",
        "if ($arg_q = a+b) { return 403; }",
        "rewrite ^/(.*)$ /v1/$1 break; if ($http_a = b) { return 200; }",
    ] {
        let imported = site(&format!("location / {{ {script} {APP} }}"));
        assert_closed(&imported, "/", "`if (");
    }

    let unreachable = site("location / { return 403; if ($http_a = b) { return 200; } }");
    assert_eq!(unreachable.value["routes"].as_object().unwrap().len(), 1);
}

#[test]
fn a_protection_without_a_translation_closes_the_route() {
    for (line, reason) in [
        ("auth_jwt_enabled on;", "`auth_jwt_enabled`"),
        ("auth_ldap default;", "`auth_ldap`"),
        ("ssl_verify_client optional;", "`ssl_verify_client`"),
        ("ssl_ocsp on;", "`ssl_ocsp`"),
        ("ssl_reject_handshake on;", "`ssl_reject_handshake`"),
        ("include ssl-clients.conf;", "`ssl-clients.conf`"),
        ("include auth_params;", "`auth_params`"),
    ] {
        let location = format!("location / {{ {APP} }}");
        assert_closed(&site(&format!("{line} {location}")), "/", reason);
        let in_http = nginx(&format!("{line} server {{ {location} }}"));
        assert_closed(&in_http, "/", reason);
    }

    let reply = |line: &str| site(&format!("{line} location / {{ return 200 secret; }}"));
    assert_closed(&reply("modsecurity on;"), "/", "`modsecurity`");
    // nginx checks access only after `return`.
    assert_eq!(reply("auth_jwt api;").closed, 0);
}

#[test]
fn a_glob_without_files_closes_a_server_unless_a_dump_proves_it_empty() {
    let server = format!("server {{ include auth/*.conf; location / {{ {APP} }} }}");
    assert_closed(&nginx(&server), "/", "`auth/*.conf`");
    let dump = format!("# configuration file /etc/nginx/nginx.conf:\n{server}");
    assert_eq!(nginx(&dump).closed, 0);

    let sites = format!("include conf.d/*.conf; server {{ location / {{ {APP} }} }}");
    assert_eq!(nginx(&sites).closed, 0);
}

#[test]
fn internal_and_limit_except_come_before_other_directives() {
    let internal = site(&format!(
        "location /a/ {{ internal; rewrite ^ /b redirect; location /a/b/ {{ {APP} }} }}"
    ));
    for path in ["/a/x", "/a/b/x"] {
        assert_eq!(get(&internal, path)["respond"]["status"], 404, "{path}");
    }

    let limited = site("location / { limit_except POST { deny all; } return 204; }");
    assert_eq!(
        policy(&limited, "/", "authorize")["deny"],
        json!([{"when": "!(request.method in ['POST'])"}])
    );
}

#[test]
fn a_nested_location_takes_no_requests_of_a_stricter_one() {
    // `^~` only stops the regexes of its own block.
    let imported = site(&format!(
        r"location /a/ {{ {APP} location ^~ /a/b/ {{ {APP} }} }} location ~ \.php$ {{ deny all; }}"
    ));
    assert_closed(&imported, "/a/b/x.php", "wins against this one");

    // nginx never enters `/` for these paths.
    let imported = site(&format!(
        "location / {{ location /a/b/ {{ {APP} }} }} location /a/ {{ deny all; }}"
    ));
    assert_closed(&imported, "/a/b/x", "wins against this one");

    let imported = site(&format!(
        "location /a/ {{ location ~ ^/(a|b)/x {{ {APP} }} }} location /b/ {{ deny all; }}"
    ));
    assert_eq!(
        policy(&imported, "/b/x", "authorize")["deny"],
        json!([{"when": "!request.path.startsWith('/a/')"}])
    );
}

#[test]
fn a_nested_regex_also_protects_paths_that_it_matches_within_the_prefix() {
    let nested = |regex: &str| {
        site(&format!(
            "location /api/ {{ {APP} location ~ {regex} {{ deny all; }} }}"
        ))
    };
    assert_eq!(get(&nested("/(x|y)$"), "/api/x")["respond"]["status"], 403);

    let refusal = policy(&nested("/api/admin"), "/api/admin", "authorize");
    assert!(refusal["deny"].to_string().contains("/api/admin"));
    assert_eq!(
        policy(&nested(r"\.php$"), "/api/x", "authorize"),
        Value::Null
    );
}

#[test]
fn try_files_keeps_the_limits_of_the_first_location() {
    let imported = site(&format!(
        "location /upload {{ client_max_body_size 8G; try_files /dev/null @api; }}
         location @api {{ client_max_body_size 100k; {APP} }}"
    ));
    assert_eq!(policy(&imported, "/upload", "body-limit")["max"], "8GiB");

    let imported = nginx(&format!(
        "limit_req_zone $binary_remote_addr zone=z:1m rate=1r/s;
         server {{ location / {{ limit_req zone=z; try_files $uri @app; }}
         location @app {{ {APP} }} }}"
    ));
    assert_eq!(policy(&imported, "/", "rate-limit")["by"], "address");
}

#[test]
fn try_files_before_proxy_pass_closes_the_route() {
    for fallback in ["=403", "/login"] {
        let imported = site(&format!(
            "location / {{ try_files $uri {fallback}; {APP} }}"
        ));
        assert_closed(&imported, "/", "files first");
    }
}

/// Imports a site whose paths need the subrequest `/sso/check`.
fn protected(more: &str) -> Imported {
    site(&format!(
        "location / {{ set $role admin; auth_request /sso/check; {APP} }} {more}"
    ))
}

#[test]
fn the_auth_service_gets_the_path_that_nginx_sent() {
    for (locations, path) in [
        ("location /sso/ { proxy_pass http://auth/; }", "/check"),
        ("location /sso/ { proxy_pass http://auth; }", "/sso/check"),
        (
            "location /sso/ { proxy_pass http://auth/v1/$role$is_args$args; }",
            "/v1/admin",
        ),
        (
            "location = /sso/check { proxy_pass http://auth/a?b=c; }",
            "/a?b=c",
        ),
        (
            "location /sso/ { location /sso/c { proxy_pass http://auth/C; } }",
            "/Check",
        ),
        (
            "location /sso/ { proxy_pass http://b/; } location ~ k$ { proxy_pass http://auth; }",
            "/sso/check",
        ),
        (
            "location = /sso/ { proxy_pass http://b/; } location /s { proxy_pass http://auth; }",
            "/sso/check",
        ),
    ] {
        let policy = policy(&protected(locations), "/", "forward-auth");
        assert_eq!(policy["upstream"], "auth", "{locations}");
        assert_eq!(policy["path"], path, "{locations}");
    }
}

#[test]
fn the_auth_service_gets_the_headers_that_nginx_sent() {
    for (line, name, value) in [
        ("", "host", "auth:9100"),
        ("proxy_set_header Host $host;", "host", "{request.host}"),
        ("proxy_set_header X-A admin;", "x-a", "admin"),
        ("proxy_set_header X-A $role;", "x-a", "admin"),
        ("proxy_set_header X-A '';", "x-a", ""),
        (
            "proxy_set_header X-A $uri:$server_port;",
            "x-a",
            "/sso/check:80",
        ),
        (
            "proxy_set_header X-A $http_b;",
            "x-a",
            "{request.headers[?'b'].orValue('')}",
        ),
    ] {
        let pass = "internal; proxy_pass http://auth:9100;";
        for more in [
            format!("location /sso/ {{ {line} {pass} }}"),
            format!("{line} location /sso/ {{ {pass} }}"),
        ] {
            let policy = policy(&protected(&more), "/", "forward-auth");
            assert_eq!(policy["service_headers"][name], value, "{more}");
        }
    }
}

#[test]
fn a_subrequest_that_the_policy_cannot_send_closes_the_route() {
    for (line, reason) in [
        ("proxy_method POST;", "`proxy_method`"),
        ("proxy_set_body a;", "`proxy_set_body`"),
        ("proxy_set_header X-A $geo;", "`$geo`"),
        (
            "proxy_set_header X-A a; proxy_set_header X-A b;",
            "two values",
        ),
        ("rewrite ^ /other break;", "`rewrite`"),
        ("if ($http_a) { return 403; }", "`if`"),
        ("set $args a=b;", "`set`"),
        ("include more.conf;", "`more.conf`"),
    ] {
        let location = format!("location /sso/ {{ internal; {line} proxy_pass http://auth; }}");
        assert_closed(&protected(&location), "/", reason);
    }

    let with_path = protected("location /sso/ { proxy_pass http://auth/a$request_uri; }");
    assert_closed(&with_path, "/", "has variables");
    let rewritten = protected("rewrite ^/sso/ /b; location /sso/ { proxy_pass http://auth; }");
    assert_closed(&rewritten, "/", "applies to the subrequest");
}

#[test]
fn the_usual_setup_of_an_auth_service_is_translated() {
    let imported = site(&format!(
        "auth_request_set $user $upstream_http_x_auth_request_user;
         auth_request_set $token $upstream_http_x_token;
         auth_request_set $session $upstream_http_set_cookie;
         proxy_set_header X-User $user;
         location / {{ auth_request /sso/check; add_header Set-Cookie $session; {APP} }}
         location /public {{ {APP} }}
         location /sso {{
             proxy_pass http://auth/sso;
             proxy_pass_request_body off;
             proxy_set_header Content-Length '';
             proxy_set_header X-Original-URL $scheme://$http_host$request_uri;
             proxy_set_header X-Forwarded-For $remote_addr;
         }}"
    ));
    assert_eq!(imported.closed, 0);

    let auth = policy(&imported, "/", "forward-auth");
    assert_eq!(auth["take"], json!(["x-auth-request-user"]));
    assert_eq!(
        auth["headers"],
        json!({"x-user": "{claims['x-auth-request-user']}"})
    );
    // Clients get only the headers of `add_header`.
    assert_eq!(auth["client_headers"], json!(["set-cookie"]));
    // Without a subrequest, nginx removes the header.
    assert_eq!(
        get(&imported, "/public")["request"]["headers"]["remove"],
        json!(["x-user"])
    );
}

#[test]
fn a_refusal_by_a_parameter_covers_all_spellings_of_its_name() {
    let imported = site("location / { if ($arg_debug = 1) { return 403; } return 200; }");
    let refusal = policy(&imported, "/", "authorize");
    assert!(
        refusal["deny"]
            .to_string()
            .contains("request.query[?'debug']")
    );
}

#[test]
fn locations_that_do_the_same_get_no_equal_matches() {
    for locations in [
        format!("location /a {{ {APP} }} location /a/ {{ {APP} }}"),
        format!(r"location ~ \.php$ {{ {APP} }} location / {{ location ~ \.php$ {{ {APP} }} }}"),
    ] {
        assert_eq!(get(&site(&locations), "/a/x.php")["upstream"], "app");
    }
}

#[test]
fn the_default_server_refuses_the_hosts_of_a_server_that_is_left_out() {
    let beside = |name: &str| {
        nginx(&format!(
            "server {{ listen 80 default_server; server_name www; location / {{ {APP} }} }}
             server {{ server_name {name}; allow 10.0.0.1; deny all; location / {{ {APP} }} }}"
        ))
    };
    for (name, regex) in [("~^a[0-9]$", "'(?i)^a[0-9]$'"), ("a.*", r"r'(?i)^a\..+$'")] {
        let when = format!("request.host.matches({regex}) && !request.host.matches('(?i)^www$')");
        assert_eq!(
            policy(&beside(name), "/", "authorize")["deny"],
            json!([{"when": when}])
        );
    }
    assert_closed(&beside("$hostname"), "/", "`server_name $hostname`");
}

#[test]
fn a_line_break_in_a_parameter_avoids_no_refusal() {
    let imported = site(&format!(
        "location / {{ if ($arg_q ~ drop) {{ return 403; }} {APP} }}"
    ));
    assert_eq!(get(&imported, "/?q=%0Adrop")["respond"]["status"], 403);
}

#[test]
fn address_rules_that_may_accept_a_proxy_close_the_route() {
    let behind = |proxy: &str, rules: &str| {
        site(&format!(
            "set_real_ip_from {proxy}; location / {{ {APP} }} location /a {{ {rules} {APP} }}"
        ))
    };
    for (proxy, rules) in [
        ("10.0.0.1", "allow 10.0.0.0/8; deny all;"),
        ("10.0.0.0/8", "allow 10.1.0.0/16; deny all;"),
        ("10.0.0.1", "deny 192.0.2.1;"),
        ("balancer", "allow 192.0.2.1; deny all;"),
    ] {
        let imported = behind(proxy, rules);
        assert_closed(&imported, "/a", "`trusted_proxies`");
        assert_eq!(get(&imported, "/")["upstream"], "app");
    }
    for rules in ["allow 192.0.2.1; deny all;", "deny 10.0.0.0/8;"] {
        assert_eq!(behind("10.0.0.1", rules).closed, 0, "{rules}");
    }

    let imported = behind("10.0.0.1", "real_ip_header proxy_protocol; deny 192.0.2.1;");
    assert_closed(&imported, "/a", "`proxy_protocol: any`");
}

#[test]
fn a_regex_for_hosts_takes_no_hosts_of_a_stricter_server() {
    let after = |strict: &str, open: &str| {
        nginx(&format!(
            "server {{ server_name {strict}; location / {{ deny all; }} }}
             server {{ server_name {open}; location / {{ {APP} }} }}"
        ))
    };
    // The first server is the default.
    let widened = after("b.test", r"~^[a-z]+\.example$");
    assert_eq!(
        policy(&widened, "/", "authorize")["deny"],
        json!([{"when": r"!(request.host.matches(r'(?i)^[a-z]+\.example$'))"}])
    );

    let later = after(r"~^[a-z]+\.example$", r"~^(a|www)\.example$");
    assert_eq!(
        policy(&later, "/", "authorize")["deny"],
        json!([{"when": r"request.host.matches(r'(?i)^[a-z]+\.example$')"}])
    );

    let shadowed = after(".example", r"~^(a|www)\.example$");
    assert_eq!(get(&shadowed, "/")["respond"]["status"], 403);

    let unrelated = after(r"~^[a-z]+\.test$", r"~^(a|www)\.example$");
    assert_eq!(policy(&unrelated, "/", "authorize"), Value::Null);
}

#[test]
fn a_refusal_by_a_header_that_the_nodes_remove_closes_the_route() {
    let with = |name: &str, reply: &str| {
        site(&format!(
            "location / {{ if ($http_{name} = a) {{ return {reply}; }} {APP} }}"
        ))
    };
    for name in [
        "x_forwarded_for",
        "X_Forwarded_Proto",
        "cf_connecting_ip",
        "x_auth_user",
    ] {
        assert_closed(&with(name, "403"), "/", "remove or replace");
    }
    assert_closed(&with("transfer_encoding", "411"), "/", "hop-by-hop");
    assert_eq!(with("x_auth_token", "403").closed, 0);
    assert_eq!(
        with("x_forwarded_proto", "302 https://b.example/").closed,
        0
    );
}

/// The importer can't depend on the data plane, so it has its own list of protected headers.
#[test]
fn the_importer_knows_each_protected_header_of_the_gateway() {
    let source = include_str!("../../../../gateway/core/src/message/headers/protected.rs");
    let names: Vec<String> = source
        .split('"')
        // A listed name may be a prefix.
        .flat_map(|text| [text.to_owned(), format!("{text}x")])
        .filter(|name| is_protected(name) && !is_credential_header(name))
        .collect();
    assert!(names.len() > 50, "the lists have moved");

    for name in names {
        let variable = name.replace('-', "_");
        let imported = site(&format!(
            "location / {{ if ($http_{variable} = a) {{ return 403; }} {APP} }}"
        ));
        assert!(imported.document.contains("remove or replace"), "{name}");
    }
}

#[test]
fn a_refusal_by_a_header_covers_the_spellings_that_nginx_reads() {
    let imported = site(&format!(
        "underscores_in_headers on; location / {{ if ($http_x_a_b = c) {{ return 403; }} {APP} }}"
    ));
    assert_eq!(get(&imported, "/")["upstream"], "app");
    let routes = imported.value["routes"].to_string();
    for name in ["x-a-b", "x_a-b", "x-a_b", "x_a_b"] {
        assert!(routes.contains(&format!(r#""{name}":"#)), "{name}");
    }
}

#[test]
fn an_if_on_a_hidden_input_does_not_forward_to_the_old_gateway() {
    let import = |input: &str, variable: &str| {
        with_old_gateway(&format!(
            "geo $banned {{ default 0; }}
             map $host{input} $by_key {{ default 0; ~(?<group>.) 1; }}
             map $host $by_value {{ default {input}; }}
             server {{
                 set $copy $copy$by_key;
                 location /flag {{ if ({input} ~ ^1) {{ set $flag 1; }} {APP} }}
                 location / {{ if ({variable} ~ ^1) {{ return 403; }} {APP} }}
             }}"
        ))
    };
    for (input, reason) in [
        ("$remote_addr", "`trusted_proxies`"),
        ("$banned", "`trusted_proxies`"),
        ("$http_x_real_ip", "remove or replace"),
        ("$http_proxy_authorization", "hop-by-hop"),
        ("$ssl_protocol", "TLS connection"),
    ] {
        for variable in [input, "$by_key", "$group", "$by_value", "$copy", "$flag"] {
            assert_closed(&import(input, variable), "/", reason);
        }
    }
    assert_eq!(
        get(&import("$http_a", "$copy"), "/")["upstream"],
        "old-gateway"
    );
}

#[test]
fn copies_of_a_route_with_different_refusals_do_not_repeat_a_match() {
    let red = "if ($http_x_team = red) { return 200; }";
    let imported = site(&format!(
        "location / {{ {red} {APP} }}
         location /a {{ {red} deny 10.0.0.2; {APP} }}
         location /a/ {{
             deny 10.0.0.1; {APP}
             location /a/b/ {{ limit_except POST {{ deny all; }} {APP} }}
         }}"
    ));
    // This checks the document as `apply` does.
    config(&imported.document, &[]);
}

#[test]
fn break_skips_the_rest_of_the_script() {
    for locations in [
        "location / { break; return 200; deny all; }",
        "location / { break; rewrite ^ /a redirect; deny all; }",
        "location / { break; if ($request_method = GET) { return 200; } deny all; }",
        "break; return 200; location / { deny all; }",
    ] {
        assert_eq!(
            get(&site(locations), "/")["respond"]["status"],
            403,
            "{locations}"
        );
    }

    let in_if = site("location / { if ($http_a = b) { break; return 200; } deny all; }");
    assert_closed(&in_if, "/", "`if (");

    let after_return =
        site("location / { if ($http_a = b) { return 403; break; } return 204; deny all; }");
    assert_eq!(get(&after_return, "/")["respond"]["status"], 204);

    let skipped = with_old_gateway(&format!(
        "server {{ location / {{ if ($http_a) {{ break; }} return 403; deny 10.0.0.1; {APP} }} }}"
    ));
    assert_eq!(policy(&skipped, "/", "ip")["deny"], json!(["10.0.0.1"]));
}

#[test]
fn a_protected_folder_for_acme_challenges_is_not_left_out() {
    let path = "/.well-known/acme-challenge/";
    let with = |outer: &str, inner: &str| {
        site(&format!(
            "{outer} location {path} {{ root /www; {inner} }}
             location / {{ auth_basic off; allow all; {APP} }}"
        ))
    };
    for (outer, inner) in [
        ("", "auth_basic staff;"),
        ("auth_basic staff;", ""),
        ("deny 10.0.0.1;", ""),
        ("", "internal;"),
        ("", "auth_jwt api;"),
    ] {
        let route = get(&with(outer, inner), &format!("{path}x"));
        let has_check = route["policies"].as_array().is_some_and(|policies| {
            let mut names = policies.iter().filter_map(Value::as_str);
            names.any(|name| !name.starts_with("body-"))
        });
        assert!(route["respond"].is_object() || has_check, "{outer} {inner}");
    }

    let open = with("auth_basic staff; deny all;", "auth_basic off; allow all;");
    assert_eq!(get(&open, &format!("{path}x"))["upstream"], "app");
}

#[test]
fn a_comparison_of_the_host_admits_no_further_spellings() {
    let with = |test: &str, reply: &str| {
        nginx(&format!(
            "server {{ server_name *.example;
               location / {{ if ({test}) {{ return {reply}; }} {APP} }} }}"
        ))
    };
    for (test, reply) in [
        ("$http_host != a.example", "403"),
        ("$http_host = a.example:81", "403"),
        ("$http_host ~ [A-Z]", "403"),
        ("$http_host = a.example", "200"),
        ("$host = A.example", "200"),
        ("$host ~ ^a.b.example$", "403"),
        (r"$host ~ ^b\.example|c\.example$", "403"),
        ("$server_name = a.example", "403"),
    ] {
        assert_closed(&with(test, reply), "/", "`if (");
    }

    for test in [
        "$host = a.example",
        "$http_host = a.example",
        r"$host ~ ^(a|www)\.example$",
    ] {
        assert_eq!(
            get(&with(test, "403"), "/")["respond"]["status"],
            403,
            "{test}"
        );
    }
    assert_eq!(
        with("$http_host != a.example", "301 http://a.example/").closed,
        0
    );
}

#[test]
fn a_check_of_the_handshake_does_not_forward_to_the_old_gateway() {
    for (line, reason) in [
        ("ssl_reject_handshake on;", "`ssl_reject_handshake`"),
        ("ssl_crl revoked.pem;", "`ssl_crl`"),
    ] {
        let text = format!("server {{ {line} location / {{ {APP} }} }}");
        assert_closed(&with_old_gateway(&text), "/", reason);
    }
}

#[test]
fn an_indirect_check_of_the_address_does_not_forward_to_the_old_gateway() {
    let import = |outer: &str, inner: &str| {
        with_old_gateway(&format!(
            "geo $realm {{ default staff; 10.0.0.0/8 off; }}
             server {{
                 {outer}
                 location /a/ {{ {inner} }}
                 location /hop {{ rewrite ^ /admin/ last; }}
                 location /admin/ {{ allow 10.0.0.0/8; deny all; {APP} }}
                 location /login/ {{ auth_basic $realm; {APP} }}
                 location ~ ^/a/.*[.]cgi$ {{ deny 192.0.2.1; {APP} }}
                 location @admin {{ deny 192.0.2.1; {APP} }}
             }}"
        ))
    };
    assert_closed(&import("", "auth_basic $realm;"), "/a/x", "this login");
    for (outer, inner) in [
        ("", "rewrite ^/a/(.*) /$1 last;"),
        ("", "if ($http_a) { rewrite ^ /login/; }"),
        ("", "try_files $uri /hop?$args;"),
        ("", "try_files $uri @admin;"),
        ("error_page 404 /admin/;", ""),
        ("index index.html index.cgi;", ""),
        ("rewrite ^/a/ /admin/ break;", ""),
    ] {
        assert_closed(&import(outer, inner), "/a/x", "internal redirect");
    }
    for inner in [
        "try_files $uri /index.php$is_args$args;",
        "try_files $uri =404;",
    ] {
        assert_eq!(get(&import("", inner), "/a/x")["upstream"], "old-gateway");
    }
}

#[test]
fn an_escape_bypasses_no_regex_for_its_character() {
    let with = |block: &str| site(&format!("{block} {{ return 403; }} location / {{ {APP} }}"));
    for (block, digits) in [
        (r"location ~ (x|\s)", "[01]|20"),
        (r"location ~ (x|[^\x00-\x7f])", "7f|[89a-f]"),
        ("location ~ [x<>]", "3c|3e"),
        ("location ~ (x|é)", "7f|[89a-f]"),
        ("if ($uri ~* 'x|a b')", "20"),
    ] {
        assert_eq!(
            policy(&with(block), "/", "authorize")["deny"],
            json!([{"when": format!("request.path.matches('(?i)%({digits})')")}]),
            "{block}"
        );
    }
    for block in [r"location ~ ^/a/[^/]+/\w.*", "location ~ (?i)^/[a-z]sk"] {
        assert_eq!(
            policy(&with(block), "/", "authorize"),
            Value::Null,
            "{block}"
        );
    }
}

#[test]
fn the_report_names_ciphers_and_curves_once() {
    let imported = nginx(&format!(
        "ssl_ciphers AES256; server {{ ssl_ecdh_curve secp384r1; location / {{ {APP} }} }}"
    ));
    assert_eq!(imported.closed, 0);
    let findings = imported.findings.iter();
    let about_ciphers = findings.filter(|finding| finding.text.contains("`ssl_ciphers`"));
    assert_eq!(about_ciphers.count(), 1);
}
