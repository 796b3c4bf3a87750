//! Common lines in configs of nginx, which must neither close a site nor change it silently.

use gateway_proxy::CompiledConfig;
use import::{Effect, Imported, Options};
use serde_json::{Value, json};

use crate::{config, route};

const APP: &str = "location / { proxy_pass http://app; }";

fn import_with(text: &str, options: &Options) -> Imported {
    import::nginx("n", text, &|_: &str| Vec::new(), options).unwrap()
}

fn nginx(text: &str) -> Imported {
    import_with(text, &Options::default())
}

/// Imports a server for `a.example` that forwards all paths, with some more directives.
fn site(more: &str) -> Imported {
    nginx(&format!("server {{ server_name a.example; {more} {APP} }}"))
}

/// Returns the route for a URL without its scheme, or null.
fn get(imported: &Imported, url: &str) -> Value {
    let compiled = CompiledConfig::new(policies_standard::standard())
        .install(&config(&imported.document, &[]))
        .unwrap();
    let name = route(&compiled, "GET", &format!("http://{url}"));
    name.map_or(Value::Null, |name| {
        imported.value["routes"][name.as_str()].clone()
    })
}

/// Returns the effect of the finding that contains `part` and names a route.
fn effect(imported: &Imported, part: &str) -> Option<Effect> {
    let mut findings = imported
        .findings
        .iter()
        .filter(|finding| !finding.routes.is_empty());
    findings
        .find(|finding| finding.text.contains(part))
        .map(|finding| finding.effect)
}

#[test]
fn directives_are_ranked_by_their_harm() {
    for (line, want) in [
        ("slice 1m", None),
        ("ssi off", None),
        ("merge_slashes on", None),
        ("merge_slashes off", Some(Effect::Changed)),
        ("charset utf-8", Some(Effect::Changed)),
        ("error_page 502 /502.html", Some(Effect::Changed)),
        ("error_page 404 = @other", Some(Effect::Breaking)),
        ("sub_filter a b", Some(Effect::Breaking)),
        ("modsecurity on", Some(Effect::Closed)),
        ("made_up on", Some(Effect::Closed)),
    ] {
        let imported = site(&format!("{line};"));
        assert_eq!(
            effect(&imported, line.split(' ').next().unwrap()),
            want,
            "{line}"
        );
        assert_eq!(
            imported.closed,
            usize::from(want == Some(Effect::Closed)),
            "{line}"
        );
    }
}

#[test]
fn a_domain_completes_a_wildcard_at_the_end() {
    let text = format!("server {{ server_name git.*; {APP} location /a {{ return 204; }} }}");
    let without = nginx(&text);
    assert_eq!(
        (effect(&without, "--domain"), without.closed),
        (Some(Effect::Missing), 2)
    );
    let with = import_with(
        &text,
        &Options {
            domains: vec!["example".to_owned()],
            ..Options::default()
        },
    );
    assert_eq!(get(&with, "git.example/")["upstream"], "app");
}

#[test]
fn the_server_on_a_usual_port_wins() {
    let imported = nginx(&format!(
        "server {{ listen 8080; server_name a.example; location / {{ stub_status; }} }}
         server {{ listen 80; server_name a.example; {APP} }}"
    ));
    assert_eq!(get(&imported, "a.example/")["upstream"], "app");
}

#[test]
fn a_negated_host_redirects_only_the_other_hosts() {
    for names in [
        "server_name b.example;",
        "server_name *.example;",
        "listen 80 default_server;",
    ] {
        for test in ["!= a.example", r"!~* ^(www\.)?a\.example$"] {
            let imported = site(&format!(
                "{names} if ($host {test}) {{ return 301 http://a.example$request_uri; }}"
            ));
            assert_eq!(
                get(&imported, "a.example/x")["upstream"],
                "app",
                "{names} {test}"
            );
            assert_eq!(
                get(&imported, "b.example/x")["redirect"]["host"],
                "a.example",
                "{names} {test}"
            );
        }
    }
}

#[test]
fn redirects_may_have_variables() {
    let to = |url: &str| get(&site(&format!("return 301 {url};")), "a.example/");
    assert_eq!(
        to("https://$host:443$request_uri")["redirect"],
        json!({"status": 301, "scheme": "https"})
    );
    let location = &to("https://www.$host$uri")["response"]["headers"]["set"]["location"];
    assert_eq!(location, "https://www.{request.host}{request.path}");
    assert_eq!(to("https://$arg_to/")["respond"]["status"], 501);
}

#[test]
fn each_entry_of_a_map_becomes_a_route() {
    let imported = nginx(
        "map $arg_format $to { default http://html; ~json http://json; }
         server { location / { proxy_pass $to; } }",
    );
    assert_eq!(
        get(&imported, "a.example/?format=json5")["upstream"],
        "json"
    );
    assert_eq!(get(&imported, "a.example/")["upstream"], "html");
}

#[test]
fn an_internal_location_is_reported_unless_a_directive_refers_to_it() {
    for (more, want) in [
        ("", Some(Effect::Breaking)),
        ("error_page 404 /private/404;", None),
    ] {
        let imported = site(&format!(
            "{more} location /private/ {{ internal; return 204; }}"
        ));
        assert_eq!(effect(&imported, "X-Accel-Redirect"), want);
        assert_eq!(
            get(&imported, "a.example/private/a")["respond"]["status"],
            404
        );
    }
}

#[test]
fn a_cache_is_imported_unless_it_depends_on_the_client() {
    let cached = site("proxy_cache c; proxy_cache_valid 404 5s; proxy_cache_valid any 1m;");
    assert_eq!(
        get(&cached, "a.example/")["policies"],
        json!(["body-1m", "cache"])
    );
    assert_eq!(cached.value["policies"]["cache"]["ttl"]["404"], "5s");

    for line in [
        "proxy_cache_key $uri$cookie_user;",
        "proxy_no_cache $arg_preview;",
        "proxy_cache $zone;",
    ] {
        assert_eq!(
            site(&format!("proxy_cache c; {line}")).value["policies"]["cache"],
            Value::Null
        );
    }
}

#[test]
fn try_files_forwards_like_its_named_location() {
    let imported = site(
        "location /a/ { try_files $uri @b; } location @b { proxy_pass http://b; proxy_set_header \
         X-A b; }",
    );
    assert_eq!(
        get(&imported, "a.example/a/x")["request"]["headers"]["set"]["x-a"],
        "b"
    );
    assert_eq!(effect(&imported, "try_files"), Some(Effect::Breaking));
}

#[test]
fn a_rewrite_of_a_server_closes_only_its_paths() {
    let imported = site("rewrite ^/old/(.*)$ /new/$1 last;");
    assert_eq!(get(&imported, "a.example/old/a")["respond"]["status"], 501);
    assert_eq!(get(&imported, "a.example/new/a")["upstream"], "app");
}

#[test]
fn an_if_that_only_sets_response_headers_closes_no_route() {
    let sets =
        "set $b deny; if ($args ~ x) { set $a 1; } if ($a) { set $b allow; } add_header X-B $b;";
    let imported = site(sets);
    assert_eq!(
        get(&imported, "a.example/")["response"]["headers"]["add"]["x-b"],
        "deny"
    );
    assert_eq!(effect(&imported, "`x-b`"), Some(Effect::Breaking));

    for more in [
        "if ($B = deny) { return 403; }",
        "proxy_set_header X-B ${b};",
        "set $args $b;",
    ] {
        assert_eq!(site(&format!("{sets} {more}")).closed, 1, "{more}");
    }
}

#[test]
fn findings_name_their_route_and_directive() {
    for (line, part) in [
        (
            "proxy_set_header X-A $remote_port;",
            "`proxy_set_header` is left out for `x-a`",
        ),
        (
            "proxy_set_header X-Forwarded-Proto $proto;",
            "own value in `x-forwarded-proto`",
        ),
        (
            "add_header X-A $remote_port;",
            "`add_header` is left out for `x-a`",
        ),
        ("expires @15h;", "`expires`"),
        ("expires 1y;", "`Expires`"),
        ("proxy_redirect off;", "`Location`"),
        (
            "rewrite ^ https://b.example$request_uri? permanent;",
            "decodes the path in this `rewrite`",
        ),
        ("proxy_cache c;", "`Cache-Status`"),
        ("location /a { return 444; }", "444"),
        (
            "location /a { return 200; }",
            "400 instead of the response of `return`",
        ),
    ] {
        assert_eq!(effect(&site(line), part), Some(Effect::Changed), "{line}");
    }
    let pool = nginx(&format!(
        "upstream app {{ server a max_conns=1; }} server {{ {APP} }}"
    ));
    assert_eq!(effect(&pool, "`max_conns`"), Some(Effect::Changed));
}

#[test]
fn unknown_hosts_are_reported_for_each_scheme() {
    let imported = nginx(&format!(
        "server {{ listen 80; return 301 https://$host$request_uri; }}
         server {{ listen 443 ssl; server_name a.example; {APP} }}"
    ));
    assert_eq!(get(&imported, "b.example/")["redirect"]["scheme"], "https");
    assert_eq!(effect(&imported, "unknown hosts"), Some(Effect::Changed));
    assert_eq!(
        effect(&imported, "`https_redirect`, which has status 308"),
        Some(Effect::Changed)
    );
}

#[test]
fn a_location_that_is_not_normalised_closes_only_itself() {
    let imported = site("location /a//b { return 204; } location '/c d' { deny all; }");
    assert_eq!(
        get(&imported, "a.example/c%20d/e")["respond"]["status"],
        501
    );
    assert_eq!(get(&imported, "a.example/c")["upstream"], "app");
    assert_eq!(effect(&imported, "`location /a//b`"), Some(Effect::Missing));
}

#[test]
fn a_cache_reports_that_targets_cannot_opt_out_as_before() {
    for (more, want) in [
        ("", Some(Effect::Breaking)),
        ("proxy_ignore_headers X-Accel-Expires;", None),
    ] {
        assert_eq!(
            effect(
                &site(&format!("proxy_cache c; {more}")),
                "`X-Accel-Expires: 0`"
            ),
            want
        );
    }
}

#[test]
fn the_client_cannot_choose_the_name_of_a_catch_all_server() {
    let to = |head: &str| {
        get(
            &nginx(&format!(
                "server {{ {head} return 301 https://$server_name$request_uri; }}"
            )),
            "evil.example/",
        )
    };
    assert_eq!(
        to("listen 80 default_server; server_name a.example;")["redirect"]["host"],
        "a.example"
    );
    assert_eq!(
        to("server_name localhost;")["redirect"]["host"],
        "localhost"
    );
    assert_eq!(to("server_name _;")["respond"]["status"], 501);
}

#[test]
fn a_missing_capture_group_closes_the_route() {
    for (location, closed) in [
        ("~* /x { proxy_pass http://b/$1; }", 1),
        ("~* /(x) { proxy_pass http://b/$1; }", 0),
        ("~* /x { return 301 /$1; }", 1),
        ("/x { rewrite ^/x/(a)$ /$2 break; proxy_pass http://b; }", 1),
    ] {
        assert_eq!(
            site(&format!("location {location}")).closed,
            closed,
            "{location}"
        );
    }
}

#[test]
fn locations_are_closed_when_maps_give_too_many_routes() {
    let entries: Vec<String> = (0..60).map(|at| format!("k{at} b;")).collect();
    let locations: Vec<String> = (0..6)
        .map(|at| format!("location = /{at} {{ proxy_pass http://$to; }}"))
        .collect();
    let imported = nginx(&format!(
        "map $http_x $to {{ default a; {} }} server {{ {} }}",
        entries.concat(),
        locations.concat()
    ));
    assert_eq!(
        (effect(&imported, "more than 256 routes"), imported.closed),
        (Some(Effect::Closed), 2)
    );
}

#[test]
fn a_limit_by_server_name_has_one_counter_for_each_server() {
    let imported = nginx(&format!(
        "limit_req_zone $server_name zone=z:1m rate=1r/s; limit_req zone=z;
         server {{ listen 80 default_server; server_name _; {APP} }} server {{ server_name *.example; {APP} }}"
    ));
    config(&imported.document, &[]);
    assert_eq!(
        imported.value["policies"]["z"]["by"],
        json!({"expression": "'_'"})
    );
    assert_eq!(
        imported.value["policies"]["z-2"]["by"],
        json!({"expression": "'*.example'"})
    );
}

#[test]
fn a_directive_that_no_code_reads_is_reported_unless_it_has_no_effect() {
    for (line, part, want) in [
        (
            "location /a { set $args a; proxy_pass http://b; }",
            "`set $args`",
            Some(Effect::Breaking),
        ),
        (
            "location /a { sub_filter a b; return 200 a; }",
            "`sub_filter`",
            Some(Effect::Changed),
        ),
        (
            "location /a { deny all; add_header A b always; }",
            "`add_header`",
            Some(Effect::Changed),
        ),
        (
            "if ($http_a != b) { add_header A b always; return 403; }",
            "`add_header`",
            Some(Effect::Changed),
        ),
        (
            "location @a { return 204; }",
            "`location @a`",
            Some(Effect::Changed),
        ),
        (
            "set_real_ip_from 10.0.0.1;",
            "`set_real_ip_from`",
            Some(Effect::Breaking),
        ),
        (
            "proxy_next_upstream_timeout 1s;",
            "`proxy_next_upstream_timeout`",
            Some(Effect::Changed),
        ),
        (
            "more_set_headers -s 404 'A: b';",
            "`-s`",
            Some(Effect::Changed),
        ),
        (
            "location /a { proxy_set_header A b; return 204; }",
            "`proxy_set_header`",
            None,
        ),
        ("set $a b; gzip_types text/css;", "not translated", None),
    ] {
        assert_eq!(effect(&site(line), part), want, "{line}");
    }
    let pool = nginx(&format!(
        "upstream app {{ server a slow_start=1s; }} server {{ {APP} }}"
    ));
    assert_eq!(effect(&pool, "`slow_start`"), Some(Effect::Changed));
}

#[test]
fn a_lost_header_is_ranked_by_its_name() {
    for (line, part) in [
        (
            "add_header Access-Control-Allow-Origin $cors always;",
            "policy `cors`",
        ),
        (
            "location /a { deny all; add_header Access-Control-Allow-Origin * always; }",
            "policy `cors`",
        ),
        (
            "more_set_headers 'Content-Security-Policy: $csp';",
            "`content-security-policy`",
        ),
        ("proxy_set_header Authorization $token;", "`authorization`"),
    ] {
        assert_eq!(effect(&site(line), part), Some(Effect::Breaking), "{line}");
    }
}

#[test]
fn named_groups_work_like_numbered_ones() {
    for line in [
        "location ~ ^/old/(GROUP[0-9]+)$ { return 301 /new/VALUE; }",
        "location ~ ^/old/(GROUP[0-9]+)$ { proxy_pass http://b/new/VALUE; }",
        "location /old/ { rewrite ^/old/(GROUP.*)$ /VALUE break; proxy_pass http://b; }",
        "rewrite ^/old/(GROUP.*)$ /new/VALUE permanent;",
    ] {
        let with =
            |group: &str, value: &str| site(&line.replace("GROUP", group).replace("VALUE", value));
        for named in [with("?<id>", "$id"), with("?P<id>", "${id}")] {
            assert_eq!(
                (named.closed, named.value),
                (0, with("", "$1").value),
                "{line}"
            );
        }
    }
}

#[test]
fn grpc_has_its_own_timeouts() {
    let imported = site("location /a { grpc_pass grpc://b:1; grpc_read_timeout 1d; }");
    assert_eq!(imported.value["upstreams"]["b"]["timeout"]["idle"], "1d");
}

#[test]
fn a_header_variable_reads_both_spellings_if_nginx_does() {
    for (setting, want) in [("on", true), ("off", false)] {
        let imported = site(&format!(
            "underscores_in_headers {setting}; proxy_set_header A $http_api_key;"
        ));
        let value = get(&imported, "a.example/")["request"]["headers"]["set"]["a"].to_string();
        assert_eq!(
            (value.contains("'api-key'"), value.contains("'api_key'")),
            (true, want)
        );
    }
}

#[test]
fn groups_of_a_location_come_from_the_first_match() {
    for (source, path, want) in [
        ("/a/(.*)", "/a/x/a/y", "x/a/y"),
        ("/a/(?<rest>.*)", "/b/a/x/a/y", "x/a/y"),
        ("(.*)/y", "/a/x/y", "/a/x"),
        (".*/a/(.*)", "/a/x/a/y", "y"),
    ] {
        let imported = site(&format!(
            "location ~ {source} {{ proxy_pass http://b/$1; }}"
        ));
        let route = get(&imported, &format!("a.example{path}"));
        let pattern = route["match"][0]["path"]["regex"].as_str().unwrap();
        let whole = regex::Regex::new(&format!("^(?:{pattern})$")).unwrap();
        assert_eq!(&whole.captures(path).unwrap()[1], want, "{source}");
    }
}

#[test]
fn an_internal_location_does_not_redirect_to_its_slash() {
    let imported = site("location /auth/ { internal; proxy_pass http://auth/; }");
    assert_eq!(get(&imported, "a.example/auth")["respond"]["status"], 404);
}

#[test]
fn a_missing_proxy_params_sets_the_headers_of_debian() {
    let route = get(&site("include proxy_params;"), "a.example/");
    assert_eq!(
        route["request"],
        json!({"headers": {"set": {"x-real-ip": "{request.address}"}}})
    );
}

#[test]
fn a_pool_keeps_its_balancing_method() {
    for (method, balance) in [
        ("random", json!("random")),
        ("random two", json!("least_requests")),
        (
            "hash $remote_addr consistent",
            json!({"maglev": {"by": "address"}}),
        ),
    ] {
        let imported = nginx(&format!(
            "upstream app {{ {method}; server a; server b; }} server {{ {APP} }}"
        ));
        assert_eq!(imported.value["upstreams"]["app"]["balance"], balance);
    }
}

#[test]
fn a_post_is_retried_only_if_there_is_another_target() {
    for (servers, is_retried) in [("server a;", false), ("server a; server b;", true)] {
        let imported = nginx(&format!(
            "upstream app {{ {servers} }} \
             server {{ proxy_next_upstream http_503 non_idempotent; {APP} }}"
        ));
        let retry = &imported.value["upstreams"]["app"]["retry"];
        assert_eq!(retry["methods"].is_array(), is_retried);
        assert_eq!(effect(&imported, "`non_idempotent`").is_none(), is_retried);
    }
}

#[test]
fn a_lost_login_page_has_its_own_advice() {
    let imported = site(
        "auth_request /auth; error_page 401 /login; \
         location = /auth { internal; proxy_pass http://auth; }",
    );
    assert_eq!(effect(&imported, "login page"), Some(Effect::Breaking));
}
