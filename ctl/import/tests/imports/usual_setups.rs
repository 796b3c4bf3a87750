//! The forms in which public configs of Traefik, Kong and OpenAPI usually come.

use import::{Effect, Imported, Options};
use model::Kind;
use serde_json::json;

use crate::config;

const COMPOSE: &str = r"
services:
  traefik:
    command:
      - --providers.docker.exposedByDefault=false
      - --entrypoints.in.address=:80
      - --entrypoints.in.http.redirections.entryPoint.to=tls
      - --entrypoints.tls.address=:443
      - --entrypoints.tls.http.middlewares=guard@file
  app:
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.routers.app.rule=Host(`${DOMAIN}`) || Host(`www.$DOMAIN`)
        - traefik.http.routers.app.middlewares=office
        - traefik.http.middlewares.office.redirectregex.regex=^https://www\.(.+)
        - traefik.http.middlewares.office.redirectregex.replacement=https://$${1}
        - traefik.http.services.app.loadbalancer.server.port=${PORT:-3000}
  hidden:
    labels: {traefik.http.routers.hidden.rule: 'Host(`hidden.example`)'}
";

const RULES: &str = "[http.middlewares.guard.chain]
middlewares = ['office']
[http.middlewares.office.ipAllowList]
sourceRange = ['10.0.0.0/8']
rejectStatusCode = 404
";

fn traefik(variables: &str, domain: Option<&str>) -> Imported {
    let files = [
        ("compose.yml", COMPOSE),
        ("rules/a.toml", RULES),
        (".env", variables),
    ];
    let environment = |name: &str| domain.filter(|_| name == "DOMAIN").map(str::to_owned);
    let imported = import::traefik(&files, &environment, &Options::default()).unwrap();
    config(&imported.document, &[]);
    imported
}

#[test]
fn labels_flags_and_files_of_traefik_work_together() {
    let imported = traefik("DOMAIN=a.example # public", None);
    assert_eq!(
        (imported.routes, imported.closed),
        (1, 0),
        "{}",
        imported.document
    );

    let routes = imported.value["routes"].as_object().unwrap();
    let route = |host: &str| {
        routes
            .values()
            .find(|route| route["hosts"] == json!([host]))
            .unwrap()
    };
    assert_eq!(route("a.example")["policies"], json!(["ip"]));
    assert_eq!(route("a.example")["https_redirect"], true);
    assert_eq!(route("www.a.example")["redirect"]["host"], "a.example");
    assert_eq!(
        imported.value["upstreams"]["app"]["targets"][0]["address"],
        "app:3000"
    );

    let unread = imported
        .findings
        .iter()
        .find(|finding| finding.effect == Effect::Breaking)
        .unwrap();
    assert!(
        unread.to_string().starts_with("rules/a.toml:5: "),
        "{unread}"
    );
    assert_eq!(unread.routes, ["app", "app-2"]);
}

#[test]
fn the_environment_wins_and_unset_variables_are_named() {
    assert!(
        traefik("DOMAIN=a.example", Some("b.example"))
            .document
            .contains("www.b.example")
    );
    let unset = traefik("", None);
    assert_eq!(unset.closed, 1);
    assert!(unset.findings[0].text.contains("`DOMAIN` is not set"));
}

#[test]
fn a_credential_of_kong_is_translated_or_closes_the_route() {
    let with = |value: &str| {
        let headers = json!({"headers": [format!("Authorization: {value}")]});
        let plugin =
            json!({"name": "request-transformer", "config": {"add": headers, "replace": headers}});
        let service = json!({
            "url": "http://s",
            "routes": [{"name": "r", "paths": ["/"]}],
            "plugins": [plugin],
        });
        let text = json!({"services": [service]}).to_string();
        let imported = import::kong("k", &text, &Options::default()).unwrap();
        config(&imported.document, &[]);
        imported
    };
    assert_eq!(
        with("$(headers.a or query_params.b)").value["routes"]["r"]["request"]["headers"]["set"]["authorization"],
        "{('a' in request.headers ? request.headers['a'] : request.query['b'])}"
    );
    assert_eq!(with("$(headers.a:sub(1, 3))").closed, 1);
}

#[test]
fn odd_openapi_descriptions_can_be_applied() {
    let text = r#"{"openapi": "3.0.0", "paths": {
        "/x": {"get": {"summary": "\ud83d\udc4d"}}, "/x#lock": {"put": {}}, "/{a}/{a}": {"get": {}},
        "/a//b": {"get": {}}}}"#;
    let imported =
        import::openapi("o", text, &"api".parse().unwrap(), &Options::default()).unwrap();
    config(
        &imported.document,
        &[(Kind::Upstream, "api", r#"{"targets":[{"address":"a:80"}]}"#)],
    );
    assert_eq!((imported.routes, imported.closed), (4, 1));
    assert_eq!(imported.findings[0].positions[0].line, 3);
}

#[test]
fn an_ingress_gets_a_hint() {
    let error = import::gateway_api("g", "kind: Ingress", &Options::default()).unwrap_err();
    assert!(error.message.contains("ingress2gateway"));
}

#[test]
fn unread_options_of_kong_and_the_gateway_api_name_their_routes() {
    let kong = "
services: [{url: 'http://pool', odd: 1, routes: [{name: a, paths: [/a], odd: 1}, {name: b, paths: [/b]}]}]
upstreams: [{name: pool, odd: 1, targets: [{target: 's:80'}]}]
plugins: [{name: cors, route: b, config: {odd: 1}}]";
    let manifest = "{kind: HTTPRoute, metadata: {name: a}, spec: {rules: [{odd: 1}]}}";
    let mut findings = import::kong("k", kong, &Options::default())
        .unwrap()
        .findings;
    findings.extend(
        import::gateway_api("g", manifest, &Options::default())
            .unwrap()
            .findings,
    );
    for (what, routes) in [
        ("the service", "a b"),
        ("the route", "a"),
        ("the upstream", "a b"),
        ("the plugin `cors`", "b"),
        ("the rule", "a"),
    ] {
        let start = format!("these options of {what} ");
        let finding = findings
            .iter()
            .find(|finding| finding.text.starts_with(&start))
            .unwrap();
        assert_eq!(finding.routes.join(" "), routes, "{what}");
    }
}

#[test]
fn a_second_document_of_kong_or_openapi_is_refused() {
    let options = Options::default();
    let kong = "services: [{url: 'http://s'}]\n---\n";
    assert!(import::kong("k", kong, &options).is_ok());
    let error = import::kong(
        "k",
        &format!("{kong}plugins: [{{name: key-auth}}]"),
        &options,
    )
    .unwrap_err();
    assert_eq!(error.position.line, 3);

    let api = "openapi: 3.0.0\n---\nopenapi: 3.0.0";
    assert_eq!(
        import::openapi("o", api, &"api".parse().unwrap(), &options)
            .unwrap_err()
            .position
            .line,
        3
    );
}

#[test]
fn an_operation_may_have_its_own_servers() {
    let text = "openapi: 3.0.0
servers: [{url: 'https://a.example'}]
paths:
  /x:
    get: {operationId: read}
    delete: {operationId: remove, servers: [{url: 'https://admin.example'}]}";
    let imported =
        import::openapi("o", text, &"api".parse().unwrap(), &Options::default()).unwrap();
    assert_eq!(
        imported.value["routes"]["read"]["hosts"],
        json!(["a.example"])
    );
    assert_eq!(
        imported.value["routes"]["remove"]["hosts"],
        json!(["admin.example"])
    );
}
