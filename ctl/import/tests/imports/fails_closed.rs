//! A protection that is not translated completely closes its route.

use gateway_proxy::CompiledConfig;
use import::{Effect, Imported, Options};
use model::Kind;
use serde_json::{Value, json};

use crate::{config, route};

/// The protections of Kong, with the defaults that `deck gateway dump` writes.
const KONG_PROTECTIONS: [(&str, &str); 9] = [
    (
        "key-auth",
        "anonymous: null, hide_credentials: false, key_in_body: false, key_in_header: true, \
         key_in_query: true, key_names: [apikey], realm: null, run_on_preflight: true, \
         identity_realms: [{id: null, region: null, scope: cp}], \
         principals: {enabled: false, directory: default}",
    ),
    (
        "basic-auth",
        "anonymous: null, hide_credentials: false, realm: service, \
         brute_force_protection: {strategy: 'off', redis: {port: 6379}}",
    ),
    (
        "jwt",
        "claims_to_verify: [exp], cookie_names: [], header_names: [authorization], \
         key_claim_name: iss, maximum_expiration: 0, run_on_preflight: true, \
         secret_is_base64: false, uri_param_names: [jwt]",
    ),
    (
        "acl",
        "allow: [a], deny: null, always_use_authenticated_groups: false, \
         hide_groups_header: false, include_consumer_groups: false",
    ),
    (
        "ip-restriction",
        "allow: [10.0.0.0/8], deny: null, message: null, status: 404",
    ),
    (
        "request-termination",
        "echo: false, status_code: 403, trigger: null, content_type: null",
    ),
    (
        "rate-limiting",
        "minute: 5, day: null, error_code: 429, error_message: Slow, fault_tolerant: true, \
         limit_by: consumer, policy: local, redis: {port: 6379}, redis_ssl: false, sync_rate: -1",
    ),
    (
        "request-size-limiting",
        "allowed_payload_size: 1, require_content_length: false",
    ),
    (
        "request-transformer",
        "http_method: null, remove: {headers: [x-role], body: []}",
    ),
];

/// The protections of Traefik, with their usual options.
const TRAEFIK_PROTECTIONS: [(&str, &str); 9] = [
    (
        "basicAuth",
        "users: ['ann:x'], realm: a, removeHeader: true, headerField: X-User",
    ),
    (
        "forwardAuth",
        "address: 'http://auth/check?a=b', trustForwardHeader: true, forwardBody: false, \
         authResponseHeaders: [Remote-User], maxResponseBodySize: 8192",
    ),
    (
        "ipAllowList",
        "sourceRange: [10.0.0.0/8], ipStrategy: {depth: 0}",
    ),
    (
        "ipWhiteList",
        "sourceRange: [10.0.0.0/8], rejectStatusCode: 404",
    ),
    ("rateLimit", "average: 5, period: 1m, burst: 5"),
    ("inFlightReq", "amount: 5"),
    (
        "buffering",
        "maxRequestBodyBytes: 1024, memRequestBodyBytes: 1024",
    ),
    (
        "headers",
        "customRequestHeaders: {X-Role: ''}, sslProxyHeaders: {X-Forwarded-Proto: https}",
    ),
    ("chain", "middlewares: [role]"),
];

/// Imports a route for `/a` with these plugins, in front of an open route for all paths.
fn kong(plugins: &str, rest: &str) -> Imported {
    kong_route(&format!("paths: [/a], plugins: [{plugins}]"), rest)
}

fn kong_route(fields: &str, rest: &str) -> Imported {
    let text = format!(
        "services: [{{url: 'http://s', routes: [{{name: a, {fields}}}, \
         {{name: rest, paths: [/]}}]}}]\n{rest}"
    );
    let options = Options {
        issuer: Some("https://idp.example".to_owned()),
        ..Options::default()
    };
    import::kong("k", &text, &options).unwrap()
}

/// Imports a router with these fields and the middleware `m`, in front of an open router.
fn traefik_router(fields: &str, middleware: &str, rest: &str) -> Imported {
    let text = format!(
        "http:
  routers:
    a: {{{fields}}}
    rest: {{rule: 'PathPrefix(`/`)', service: s}}
  services:
    s: {{loadBalancer: {{servers: [{{url: 'http://s'}}]}}}}
    guarded: {{middlewares: [m], loadBalancer: {{servers: [{{url: 'http://s'}}]}}}}
  middlewares:
    m: {{{middleware}}}
    role: {{headers: {{customRequestHeaders: {{X-Role: admin}}}}}}
    strip: {{stripPrefix: {{prefixes: [/a]}}}}
{rest}"
    );
    import::traefik(&[("t", text.as_str())], &|_| None, &Options::default()).unwrap()
}

fn traefik(names: &str, middleware: &str) -> Imported {
    let fields = format!("rule: 'PathPrefix(`/a`)', service: s, middlewares: [{names}]");
    traefik_router(&fields, middleware, "")
}

fn matched_route(imported: &Imported, path: &str) -> Value {
    // An import of OpenAPI only refers to its upstream.
    let api = (Kind::Upstream, "api", r#"{"targets":[{"address":"a:80"}]}"#);
    let compiled = CompiledConfig::new(policies_standard::standard())
        .install(&config(&imported.document, &[api]))
        .unwrap();
    let name = route(&compiled, "GET", &format!("https://a.example{path}")).unwrap();
    imported.value["routes"][name.as_str()].clone()
}

/// Asserts that requests for `/a/x` get 501, and that the report has this reason.
#[track_caller]
fn assert_closed(imported: &Imported, reason: &str) {
    let document = &imported.document;
    assert_eq!(
        matched_route(imported, "/a/x")["respond"]["status"],
        501,
        "{document}"
    );
    let has_reason = imported
        .findings
        .iter()
        .any(|finding| finding.effect == Effect::Closed && finding.text.contains(reason));
    assert!(has_reason, "{reason}\n{document}");
}

#[test]
fn an_unknown_field_closes_each_protection_of_kong() {
    for (name, defaults) in KONG_PROTECTIONS {
        let with = |field: &str, option: &str| {
            let plugin = format!(
                "{{name: {name}, enabled: true, protocols: [http, https], tags: [t], {field} \
                 config: {{{option} {defaults}}}}}"
            );
            kong(&plugin, "")
        };
        assert_eq!(with("", "").closed, 0, "{name}");
        assert_closed(&with("", "odd: false,"), "`config.odd`");
        assert_closed(&with("odd: 1,", ""), "`odd`");
    }
}

#[test]
fn an_unknown_field_closes_each_protection_of_traefik() {
    for (kind, options) in TRAEFIK_PROTECTIONS {
        assert_eq!(
            traefik("m", &format!("{kind}: {{{options}}}")).closed,
            0,
            "{kind}"
        );
        assert_closed(
            &traefik("m", &format!("{kind}: {{odd: 1, {options}}}")),
            "`odd`",
        );
    }
}

#[test]
fn known_fields_of_kong_without_an_equivalent_close_the_route() {
    for (name, options, reason) in [
        ("jwt", "maximum_expiration: 60", "maximum_expiration"),
        ("jwt", "header_names: [], uri_param_names: []", "no header"),
        (
            "key-auth",
            "key_in_header: false, key_in_query: false",
            "no header",
        ),
        (
            "key-auth",
            "identity_realms: [{scope: realm}]",
            "identity_realms",
        ),
        (
            "basic-auth",
            "brute_force_protection: {strategy: memory}",
            "brute_force",
        ),
        (
            "acl",
            "allow: [a], include_consumer_groups: true",
            "include_consumer_groups",
        ),
        ("acl", "deny: [a]", "`deny` of `acl`"),
        (
            "rate-limiting",
            "second: 5, minute: $LIMIT",
            "`config.minute`",
        ),
        (
            "response-transformer",
            "remove: {json: [password]}",
            "hides",
        ),
        (
            "request-transformer",
            "add: {querystring: ['a:$(headers.b)']}",
            "query",
        ),
        (
            "response-transformer-advanced",
            "replace: {body: Failed}",
            "hides",
        ),
        (
            "response-transformer-advanced",
            "transform: {functions: [f]}",
            "hides",
        ),
        ("bot-detection", "", "`User-Agent`"),
        ("auth-log", "", "`auth-log`"),
    ] {
        assert_closed(
            &kong(&format!("{{name: {name}, config: {{{options}}}}}"), ""),
            reason,
        );
    }

    let group = "consumer_groups: [{name: banned, plugins: [{name: request-termination}]}]";
    assert_closed(&kong("{name: key-auth}", group), "`banned`");
    assert_closed(
        &kong_route("paths: [/a], filter_chains: [{name: f}]", ""),
        "WebAssembly",
    );
}

#[test]
fn known_fields_of_traefik_without_an_equivalent_close_the_route() {
    for (option, reason) in [
        ("authResponseHeadersRegex: ^X-", "authResponseHeadersRegex"),
        ("forwardBody: true", "forwardBody"),
        ("preserveRequestMethod: true", "preserveRequestMethod"),
        ("tls: {ca: ca.pem}", "`tls.ca`"),
    ] {
        let middleware = format!("forwardAuth: {{address: 'https://auth', {option}}}");
        assert_closed(&traefik("m", &middleware), reason);
    }

    let auth = "forwardAuth: {address: 'http://auth:9091'}";
    let limit = "rateLimit: {average: 1, sourceCriterion: {requestHeaderName: X-Role}}";
    for (names, middleware, reason) in [
        ("role, m", auth, "earlier middleware"),
        ("strip, m", auth, "earlier middleware"),
        ("role, m", limit, "earlier middleware"),
        (
            "m",
            "ipAllowList: {sourceRange: [10.0.0.0/8], ipStrategy: {depth: 1}}",
            "ipStrategy",
        ),
        ("m", "ipAllowList: {}", "sourceRange"),
        ("m", "rateLimit: {average: many}", "`average`"),
        (
            "m",
            "headers: {sslHost: b.example, sslForceHost: true}",
            "`sslForceHost`",
        ),
        ("m", "rateLimit: {average: 5, period: 1.5h}", "`period`"),
        (
            "m",
            "rateLimit: {average: 5, sourceCriterion: {ipStrategy: {depth: 1}}}",
            "ipStrategy",
        ),
        (
            "m",
            "inFlightReq: {amount: 5, sourceCriterion: {ipStrategy: {ipv6Subnet: 48}}}",
            "ipv6subnet",
        ),
        ("m", "", "empty"),
        ("m@kubernetescrd", auth, "not among"),
    ] {
        assert_closed(&traefik(names, middleware), reason);
    }

    for (fields, rest, reason) in [
        ("service: s, parentRefs: [rest]", "", "`parentrefs`"),
        ("service: guarded", "", "of a service"),
        (
            "service: s, tls: {options: o}",
            "tls: {options: {o: {odd: 1}}}",
            "`odd`",
        ),
        (
            "service: s, middlewares: [m]",
            "    M: {compress: {}}",
            "two different",
        ),
    ] {
        let fields = format!("rule: 'PathPrefix(`/a`)', {fields}");
        assert_closed(&traefik_router(&fields, auth, rest), reason);
    }

    let open = traefik("m, role", auth);
    assert_eq!(open.closed, 0);
    assert_eq!(
        open.value["upstreams"]["auth"]["headers"]["host"],
        "auth:9091"
    );
}

#[test]
fn ssl_options_that_only_redirect_to_https_leave_the_route_open() {
    let fields = "rule: 'Host(`a.example`)', service: s, middlewares: [m]";
    for options in [
        "sslTemporaryRedirect: true",
        "sslTemporaryRedirect: false",
        "sslForceHost: true",
        "sslForceHost: true, sslHost: a.example",
    ] {
        let middleware = format!("headers: {{sslRedirect: true, {options}}}");
        let imported = traefik_router(fields, &middleware, "");
        assert_eq!(imported.closed, 0, "{options}");
        assert_eq!(imported.value["routes"]["a"]["https_redirect"], true);
    }
}

#[test]
fn requests_of_an_unreadable_protected_route_reach_no_other_route() {
    let router = "rule: 'PathPrefix(`/a`) && !Method(`PUT`)', service: s, middlewares: [m]";
    let expression =
        r#"expression: 'http.path ^= "/a" && net.dst.port == 443', plugins: [{name: key-auth}]"#;
    for imported in [
        traefik_router(router, "basicAuth: {users: ['ann:x']}", ""),
        kong_route(expression, ""),
        kong_route("paths: ['/a/${V}'], plugins: [{name: key-auth}]", ""),
        kong_route("paths: ['/a/é'], plugins: [{name: key-auth}]", ""),
        kong_route(
            "paths: ['/a/${{ env \"V\" }}'], plugins: [{name: key-auth}]",
            "",
        ),
    ] {
        assert_closed(&imported, "placeholder");
        assert_eq!(matched_route(&imported, "/b")["upstream"], "s");
    }

    let hosts = "paths: [/a], hosts: [b.example, 'a.*'], plugins: [{name: key-auth}]";
    assert_closed(&kong_route(hosts, ""), "wildcard");
}

#[test]
fn clients_cannot_forge_what_kong_overwrote() {
    let imported = kong(
        "{name: key-auth}, {name: request-transformer, config: {
           rename: {headers: ['X-Consumer-ID:X-User']}, remove: {querystring: [Role]},
           add: {querystring: ['Role:user', 'apiKey:abc']}}}",
        "",
    );
    let removed = &imported.value["routes"]["a"]["request"]["headers"]["remove"];
    for header in ["x-user", "x-credential-identifier", "x-anonymous-consumer"] {
        assert!(
            removed.as_array().unwrap().contains(&json!(header)),
            "{header}"
        );
    }
    assert_eq!(
        imported.value["policies"]["query"]["request"]["query"]["set"],
        json!({"Role": "{'user'}", "apiKey": "{request.query[?'apiKey'].orValue('abc')}"})
    );
}

#[test]
fn credentials_of_kong_gain_no_rights() {
    let imported = kong(
        "{name: jwt, config: {uri_param_names: []}}",
        "consumers:
  - {username: ann, keyauth_credentials: [{key: expiring-key, ttl: 60}], jwt_secrets: [
      {key: i, algorithm: HS256, rsa_public_key: x, secret: abcdefghijklmnopqrstuvwxyz0123456789}]}
  - {custom_id: bob, plugins: [{name: request-termination}]}",
    );
    assert!(!imported.credentials.contains("expiring-key"));
    assert_eq!(imported.value["consumers"]["bob"]["disabled"], true);

    let policy = &imported.value["policies"]["jwt-ann"];
    assert_eq!(policy["in"], json!(["bearer"]));
    assert!(policy["keys"]["secret"].is_string());
}

#[test]
fn the_advice_for_a_closed_route_with_a_new_prefix_works() {
    let imported = kong_route("paths: [/graphql/v1], plugins: [{name: pre-function}]", "");
    assert_eq!(
        matched_route(&imported, "/graphql/v1x")["respond"]["status"],
        501
    );

    let mut document = imported.value.clone();
    let reopened = document["routes"]["a"].as_object_mut().unwrap();
    reopened.remove("respond");
    reopened.insert("upstream".to_owned(), json!("s"));
    reopened.insert("request".to_owned(), json!({"path": {"prefix": "/"}}));
    config(&document.to_string(), &[]);
}

/// Returns an HTTPRoute for all requests to the gateway `g`.
fn http_route(name: &str, metadata: &str) -> String {
    format!(
        "---\n{{kind: HTTPRoute, metadata: {{name: {name}, {metadata}}}, spec: {{parentRefs: \
         [{{name: g}}], rules: [{{backendRefs: [{{name: {name}, port: 80}}]}}]}}}}\n"
    )
}

#[test]
fn policies_of_the_gateway_api_close_the_route_however_they_are_attached() {
    let policy =
        |spec: &str| format!("kind: SecurityPolicy, metadata: {{name: p}}, spec: {{{spec}}}");
    let annotation = "annotations: {konghq.com/plugins: p}";
    for (metadata, object) in [
        ("", policy("targetRefs: [{kind: Gateway, name: g}]")),
        (
            "labels: {a: b}",
            policy("targetSelectors: [{kind: HTTPRoute, matchLabels: {a: b}}]"),
        ),
        (
            "",
            policy("targetSelectors: [{kind: Gateway, matchLabels: {a: b}}]"),
        ),
        ("", policy("targetRef: {kind: ServiceImport, name: a}")),
        (
            "",
            "kind: AuthorizationPolicy, metadata: {name: p}, spec: {}".to_owned(),
        ),
        (
            "",
            "kind: KongClusterPlugin, metadata: {name: p, labels: {global: 'true'}}".to_owned(),
        ),
        (annotation, String::new()),
        (
            "",
            format!("kind: Service, metadata: {{name: a, {annotation}}}"),
        ),
    ] {
        let text = format!("{}---\n{{{object}}}", http_route("a", metadata));
        let imported = import::gateway_api("g", &text, &Options::default()).unwrap();
        assert_closed(&imported, "`p`");
    }
}

#[test]
fn a_policy_of_a_gateway_closes_the_routes_of_a_listener_set() {
    let text = http_route("a", "").replace("{name: g}", "{kind: ListenerSet, name: s}")
        + "---\n{kind: SecurityPolicy, metadata: {name: p}, \
           spec: {targetRef: {kind: Gateway, name: g}}}";
    let imported = import::gateway_api("g", &text, &Options::default()).unwrap();
    assert_closed(&imported, "`p`");
}

#[test]
fn the_oldest_of_equal_http_routes_wins() {
    let text = http_route("new", "creationTimestamp: '2026-02-01T00:00:00Z'")
        + &http_route("old", "creationTimestamp: '2026-01-01T00:00:00Z'");
    let imported = import::gateway_api("g", &text, &Options::default()).unwrap();
    assert_eq!(matched_route(&imported, "/")["upstream"], "old");
}

#[test]
fn a_protected_prefix_stays_on_the_hosts_that_no_other_route_takes() {
    let imported = kong_route(
        "hosts: [a.example, b.example], paths: [/a], plugins: [{name: key-auth}]",
        "routes: [{name: b, hosts: [b.example], paths: [/a/]}]",
    );
    assert!(matched_route(&imported, "/a/x")["policies"].is_array());
}

#[test]
fn a_variable_in_a_condition_is_not_compared_literally() {
    let router = r#"rule: 'PathPrefix(`/{{ env "A" }}`)', service: s, middlewares: [m]"#;
    let imported = traefik_router(router, "basicAuth: {users: ['ann:x']}", "");
    assert_closed(&imported, "placeholder");

    let imported = kong_route("paths: [/a], headers: {x-key: ['${KEY}']}", "");
    assert_eq!(imported.value["routes"]["a"]["respond"]["status"], 501);
}

#[test]
fn a_negative_regex_priority_loses_against_a_protected_route() {
    let imported = kong_route(
        "paths: ['~/a.*'], regex_priority: -1",
        "routes: [{name: b, paths: ['~/a/x'], plugins: [{name: request-termination}]}]",
    );
    assert_eq!(matched_route(&imported, "/a/x")["respond"]["status"], 503);
}

#[test]
fn a_kong_host_without_its_port_takes_no_requests_of_a_protected_route() {
    let beside = |open: &str, other: &str, plugins: &str| {
        let text = format!(
            "services: [{{url: 'http://s', routes: [{{name: open, hosts: ['{open}']}}, \
             {{name: other, hosts: ['{other}'], plugins: [{plugins}]}}]}}]"
        );
        import::kong("k", &text, &Options::default()).unwrap()
    };
    let key = "{name: key-auth}";
    assert_closed(&beside("a.example", "a.example:8443", key), "no ports");
    assert_closed(&beside("a.example:8443", "a.example", key), "no ports");
    assert_eq!(beside("a.example:8443", "b.example", key).closed, 0);
    assert_eq!(beside("a.example:8443", "a.example", "").closed, 0);
}

#[test]
fn a_kong_plugin_for_other_protocols_overrides_no_protection() {
    let with = |protocols: &str| {
        kong(
            &format!(
                "{{name: ip-restriction, protocols: [{protocols}], config: {{deny: [192.0.2.1]}}}}"
            ),
            "plugins: [{name: ip-restriction, config: {allow: [10.0.0.0/8]}}]",
        )
    };
    let for_streams = with("tcp, tls");
    assert_eq!(for_streams.closed, 0);
    let policies = for_streams.value["policies"].to_string();
    assert!(policies.contains("10.0.0.0/8") && !policies.contains("192.0.2.1"));

    assert_closed(&with("grpc"), "`protocols`");
    assert_closed(&with("https"), "`protocols`");
    assert_eq!(with("http, https").closed, 0);
}

#[test]
fn the_report_says_that_an_ip_restriction_needs_the_trusted_proxies() {
    let imported = kong("{name: ip-restriction, config: {allow: [10.0.0.0/8]}}", "");
    let document = &imported.document;
    assert!(document.contains("`trusted_proxies`"), "{document}");
}

/// Imports the routes `a` and `rest` with API keys, and the consumer `ann` with this plugin.
fn kong_consumer(plugin: &str, global_plugins: &str) -> Imported {
    let rest = format!(
        "plugins: [{global_plugins} {{name: key-auth}}]
consumers: [{{username: ann, plugins: [{{{plugin}}}]}}]"
    );
    kong("", &rest)
}

#[test]
fn the_limit_of_a_kong_consumer_holds_on_routes_without_a_limit() {
    let imported = kong_consumer("name: rate-limiting, config: {minute: 5}", "");
    for path in ["/a/x", "/b"] {
        let route = matched_route(&imported, path);
        assert_eq!(
            route["policies"],
            json!(["credentials", "all-consumer-limits"])
        );
    }
    assert_eq!(
        imported.value["groups"]["ann-limits"]["policies"]["all-consumer-limits"]["limit"],
        json!({"requests": 5, "per": "1m"})
    );
}

#[test]
fn the_limit_of_a_kong_consumer_lifts_only_the_limits_that_it_replaces() {
    for (own_scope, other_scope, is_lifted) in [
        ("", "", true),
        ("", "route: a,", true),
        ("route: a,", "route: a,", true),
        ("route: a,", "", false),
        ("protocols: [grpc],", "", false),
    ] {
        let imported = kong_consumer(
            &format!("name: rate-limiting, {own_scope} config: {{minute: 500}}"),
            &format!("{{name: rate-limiting, {other_scope} config: {{minute: 5}}}},"),
        );
        config(&imported.document, &[]);
        let overrides = &imported.value["groups"]["ann-limits"]["policies"];
        assert_eq!(
            overrides["all-limit"].is_object() || overrides["a-limit"].is_object(),
            is_lifted,
            "{own_scope} {other_scope}"
        );
    }
}

#[test]
fn a_log_plugin_does_not_disable_its_kong_consumer() {
    let imported = kong_consumer("name: file-log, config: {path: /dev/stdout}", "");
    assert_eq!(imported.closed, 0);
    assert_eq!(imported.value["consumers"]["ann"], json!({}));
}

#[test]
fn an_untranslated_plugin_of_a_kong_consumer_disables_it_or_closes_the_route() {
    for plugin in [
        "name: rate-limiting, config: {second: 5, minute: $LIMIT}",
        "name: rate-limiting, config: {second: 5, month: 9}",
        "name: rate-limiting, config: {second: 5, limit_by: service}",
        "name: rate-limiting, config: {second: 5, odd: 1}",
        "name: ip-restriction, config: {allow: [10.0.0.0/8]}",
    ] {
        let imported = kong_consumer(plugin, "");
        assert_eq!(
            imported.value["consumers"]["ann"]["disabled"], true,
            "{plugin}"
        );
    }

    let unknown = "{name: key-auth}, {name: request-termination, consumer: bob}";
    assert_closed(&kong(unknown, ""), "`bob`");

    // The tokens of an identity provider name no consumer.
    let banned = "consumers: [{username: ann, plugins: [{name: request-termination}]}]";
    assert_closed(&kong("{name: jwt}", banned), "`ann`");
    let acl = "{name: jwt}, {name: acl, config: {deny: [a]}}";
    assert_closed(&kong(acl, ""), "`deny` of `acl`");
}

#[test]
fn further_addresses_do_not_multiply_a_limit_of_kong() {
    let anonymous = "{name: key-auth, config: {anonymous: ann}}, \
                     {name: rate-limiting, config: {minute: 5}}";
    assert_closed(
        &kong(anonymous, "consumers: [{username: ann}]"),
        "anonymous requests",
    );

    for by in ["consumer", "credential"] {
        let plugins = format!(
            "{{name: jwt}}, {{name: rate-limiting, config: {{minute: 5, limit_by: {by}}}}}"
        );
        assert_closed(&kong(&plugins, ""), "caller.subject");
    }

    let tokens = kong(
        "{name: jwt}, {name: rate-limiting, config: {minute: 5, limit_by: credential}}",
        "consumers: [{username: ann, jwt_secrets: [
           {key: i, secret: abcdefghijklmnopqrstuvwxyz0123456789}]}]",
    );
    assert_eq!(tokens.value["policies"]["a-limit"]["by"], "consumer");
}

#[test]
fn routes_and_services_of_kong_keep_their_tls() {
    let with = |fields: &str| {
        let text = format!(
            "services: [{{url: 'https://s', {fields}, routes: [{{paths: [/b]}}, {{paths: [/a]}}]}}]"
        );
        import::kong("k", &text, &Options::default()).unwrap()
    };
    assert_closed(&with("tls_verify: true, ca_certificates: [c]"), "`c`");
    assert_closed(&with("ca_certificates: [c]"), "`c`");
    assert_closed(&with("tls_verify: true, tls_verify_depth: 1"), "depth");
    assert_eq!(with("tls_verify: false, ca_certificates: [c]").closed, 0);
    let variable = with("tls_verify: $VERIFY");
    assert!(variable.value["upstreams"]["s"]["tls"]["verify"].is_null());

    for protocol in ["https", "grpcs", "wss", "$PROTOCOL"] {
        let imported = kong_route(&format!("paths: [/a], protocols: [{protocol}]"), "");
        assert_eq!(
            imported.value["routes"]["a"]["https_redirect"], true,
            "{protocol}"
        );
    }
}

#[test]
fn a_variable_weakens_no_protection_of_kong() {
    for (plugin, reason) in [
        ("key-auth, config: {key_in_query: $V}", "key_in_query"),
        (
            "request-size-limiting, config: {size_unit: $V}",
            "size_unit",
        ),
        ("key-auth, service: $V", "is a variable"),
        ("key-auth, route: '${V}'", "is a variable"),
    ] {
        let plugins = format!("plugins: [{{name: {plugin}}}]");
        assert_closed(&kong("", &plugins), reason);
    }

    let service = "services: [{host: s, protocol: $V, routes: [{paths: [/a]}]}]";
    let imported = import::kong("k", service, &Options::default()).unwrap();
    assert_closed(&imported, "variables");

    let imported = kong(
        "{name: jwt}",
        "consumers: [{username: ann, keyauth_credentials: [{key: '${KEY_OF_ANN}'}], jwt_secrets: [
           {key: i, secret: '{vault://env/the-secret-for-the-tokens-of-ann}'}]}]",
    );
    assert_closed(&imported, "secret is a variable");
    assert_eq!(imported.credentials, "");
}

#[test]
fn a_dot_in_a_plain_origin_of_kong_matches_only_a_dot() {
    let imported = kong("{name: cors, config: {origins: [app.a.example]}}", "");
    assert_eq!(
        imported.value["policies"]["cors"]["origins"],
        json!([{"regex": r"https?://(?:app\.a\.example)(:[0-9]+)?"}])
    );
}

#[test]
fn an_untranslated_ip_restriction_sends_nothing_to_the_old_gateway() {
    let options = Options {
        old_gateway: Some("http://10.0.0.5:8080".to_owned()),
        ..Options::default()
    };
    for field in ["_config: office", "consumer: ann", "consumer_group: staff"] {
        let text = format!(
            "services: [{{url: 'http://s', routes: [{{paths: [/a]}}]}}]
plugins: [{{name: hmac-auth}}, {{name: ip-restriction, {field}}}]"
        );
        assert_closed(&import::kong("k", &text, &options).unwrap(), "old gateway");
    }
}

/// Imports a router for `a.example` with these fields in `tls`, and with these TLS options.
fn traefik_tls(tls: &str, options: &str) -> Imported {
    let fields = format!("rule: 'Host(`a.example`)', service: s, tls: {{{tls}}}");
    traefik_router(&fields, "", &format!("tls: {{options: {{{options}}}}}"))
}

#[test]
fn tls_options_that_refuse_more_than_a_node_close_the_route() {
    for (options, reason) in [
        ("minVersion: VersionTLS13", "--min-version 1.3"),
        ("minVersion: TLS13", "unknown"),
        (
            "cipherSuites: [TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384]",
            "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        ),
        (
            "curvePreferences: [CurveP521, secp384r1]",
            "CurveP256, unlike",
        ),
    ] {
        let named = format!("o: {{{options}}}");
        assert_closed(&traefik_tls("options: o, certResolver: le", &named), reason);
        assert_closed(&traefik_tls("", &format!("default: {{{options}}}")), reason);
    }
}

#[test]
fn tls_options_that_a_node_meets_leave_the_route_open() {
    let mut suites = Vec::new();
    for key in ["ECDSA", "RSA"] {
        for cipher in [
            "AES_128_GCM_SHA256",
            "AES_256_GCM_SHA384",
            "CHACHA20_POLY1305",
        ] {
            suites.push(format!("TLS_ECDHE_{key}_WITH_{cipher}"));
        }
    }
    let options = format!(
        "default: {{minVersion: VersionTLS12, sniStrict: true, cipherSuites: [{}], \
         curvePreferences: [X25519, CurveP256, CurveP384]}}",
        suites.join(", ")
    );
    let imported = traefik_tls("certResolver: le", &options);
    assert_eq!(imported.closed, 0, "{}", imported.document);
    assert!(!imported.credentials.contains("--default"));
    assert!(!imported.credentials.contains("--min-version"));

    let options = "default: {minVersion: VersionTLS13, cipherSuites: [TLS_AES_256_GCM_SHA384]}";
    let imported = traefik_tls("certResolver: le", options);
    assert_eq!(imported.value["routes"]["a"]["upstream"], "s");
    assert!(imported.credentials.contains("--min-version 1.3 --acme"));
}

#[test]
fn the_default_tls_options_apply_where_traefik_ignores_those_of_a_router() {
    let with = |rule: &str, other_host: &str| {
        let text = format!(
            "http:
  routers:
    a: {{rule: '{rule}', service: s, tls: {{options: lax}}}}
    b: {{rule: 'Host(`{other_host}`) && Path(`/b`)', service: s, tls: {{}}}}
  services: {{s: {{loadBalancer: {{servers: [{{url: 'http://s'}}]}}}}}}
tls: {{options: {{lax: {{minVersion: VersionTLS12}}, default: {{clientAuth: {{}}}}}}}}"
        );
        import::traefik(&[("t", text.as_str())], &|_| None, &Options::default()).unwrap()
    };
    assert_closed(&with("PathPrefix(`/a`)", "b.example"), "`clientAuth`");
    assert_closed(&with("Host(`a.example`)", "a.example"), "`clientAuth`");
    let open = with("Host(`a.example`)", "b.example");
    assert_eq!(matched_route(&open, "/a/x")["upstream"], "s");
}

#[test]
fn an_entry_point_that_refuses_requests_closes_its_routes() {
    let with = |options: &str| {
        let settings = format!("entryPoints: {{websecure: {{address: ':443', {options}}}}}");
        traefik_router("rule: 'PathPrefix(`/a`)', service: s", "", &settings)
    };
    for (options, reason) in [
        ("odd: 1", "`odd`"),
        (
            "http: {encodedCharacters: {allowEncodedSlash: false}}",
            "`encodedCharacters`",
        ),
        ("http: {maxHeaderBytes: 8192}", "`maxHeaderBytes`"),
        (
            "http: {redirections: {entryPoint: {to: ':444'}}}",
            "`redirections`",
        ),
    ] {
        assert_closed(&with(options), reason);
    }

    let usual = "asDefault: true, http3: {advertisedPort: 443}, \
                 forwardedHeaders: {insecure: true}, \
                 transport: {respondingTimeouts: {readTimeout: 1m}}, \
                 http: {maxHeaderBytes: 1048576, encodedCharacters: {allowEncodedSlash: true}}";
    assert_eq!(with(usual).closed, 0);
}

#[test]
fn a_protected_router_is_not_lost_to_another_with_its_name() {
    let second =
        "---\nhttp: {routers: {a: {rule: 'PathPrefix(`/a`)', service: s, middlewares: [m]}}}";
    for first in ["/a", "/b"] {
        let fields = format!("rule: 'PathPrefix(`{first}`)', service: s");
        let imported = traefik_router(&fields, "basicAuth: {users: ['ann:x']}", second);
        assert_closed(&imported, "same name");
    }
}

/// Imports this path item for `/a/x`, beside an open path that also matches.
fn openapi(item: &str, rest: &str) -> Imported {
    let text = format!(
        "openapi: 3.1.0
paths:
  /a/{{id}}: {{get: {{security: []}}}}
  /a/x: {{{item}}}
{rest}
components:
  securitySchemes:
    key: {{type: apiKey, in: header, name: X-Key}}
    token: {{type: apiKey, in: header, name: Authorization}}
    lambda: {{type: apiKey, in: header, name: X-Key, x-amazon-apigateway-authorizer: {{}}}}
    login: {{type: oauth2}}"
    );
    import::openapi("o", &text, &"api".parse().unwrap(), &Options::default()).unwrap()
}

#[test]
fn an_operation_with_an_untranslated_protection_is_closed() {
    for (item, rest, reason) in [
        ("get: {}", "security: [{login: [read]}]", "`jwt`"),
        ("get: {security: [{token: []}]}", "", "`token`"),
        ("get: {security: [{key: [admin]}]}", "", "`key`"),
        ("get: {security: [{key: [], login: []}]}", "", "`login`"),
        (
            "get: {security: [{lambda: []}]}",
            "",
            "apigateway-authorizer",
        ),
        ("get: {security: [{odd: []}]}", "", "not defined"),
        ("get: {security: [key]}", "", "can't be read"),
        ("get: {}, security: [{login: []}]", "", "`login`"),
        (
            "get: {security: []}",
            "x-kong-plugin-key-auth: {}",
            "key-auth",
        ),
        ("get: {}, x-kong-plugin-acl: {}", "", "x-kong-plugin-acl"),
        ("get: {x-google-quota: {}}", "", "x-google-quota"),
        ("get: {x-required-roles: [admin]}", "", "x-required-roles"),
        (
            "get: {x-kong-service-defaults: {plugins: [a]}}",
            "",
            "defaults",
        ),
        ("get: {$ref: b.yaml}", "", "`$ref`"),
        ("$ref: b.yaml", "", "placeholder"),
        ("x-amazon-apigateway-any-method: {}", "", "placeholder"),
        (
            "get: {}",
            "  /a/x#lock: {get: {security: [{login: []}]}}",
            "`login`",
        ),
    ] {
        assert_closed(&openapi(item, rest), reason);
    }
}

#[test]
fn an_operation_without_required_credentials_stays_open() {
    for operation in [
        "security: []",
        "security: [{}]",
        "security: [{key: []}, {}]",
        "security: [], x-author: ann, x-kong-name: a, x-kong-plugin-acl: {enabled: false}",
    ] {
        let imported = openapi(&format!("get: {{{operation}}}"), "security: [{login: []}]");
        let route = matched_route(&imported, "/a/x");
        assert_eq!(route["upstream"], "api", "{operation}");
        assert!(route["policies"].is_null(), "{operation}");
    }
}

#[test]
fn an_api_key_of_openapi_protects_only_its_operations() {
    let item = "get: {}, put: {operationId: write, security: []}";
    let imported = openapi(item, "security: [{key: []}]");
    assert_eq!(imported.closed, 0);
    assert_eq!(matched_route(&imported, "/a/x")["policies"], json!(["key"]));
    assert_eq!(
        imported.value["policies"]["key"],
        json!({
            "type": "api-key",
            "in": {"header": "X-Key"},
            "allow": {"groups": ["key"]},
            "hide": false,
        })
    );
    assert_eq!(imported.value["routes"]["write"]["upstream"], "api");
    assert!(imported.value["routes"]["write"]["policies"].is_null());
}

#[test]
fn an_acl_group_of_kong_gains_no_rights_by_its_name() {
    for group in ["key-auth", "Key-Auth"] {
        let consumers = format!(
            "consumers:
- {{username: ann, acls: [{{group: {group}}}],
   basicauth_credentials: [{{username: ann, password: abcdefgh}}]}}
- {{username: bob, keyauth_credentials: [{{key: ijklmnop}}]}}"
        );
        let imported = kong("{name: key-auth}", &consumers);
        let consumers = &imported.value["consumers"];
        assert_eq!(
            consumers["ann"]["groups"],
            json!(["key-auth-2", "basic-auth"])
        );
        assert_eq!(consumers["bob"]["groups"], json!(["key-auth"]));
    }
}
