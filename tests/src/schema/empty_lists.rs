//! Each optional list or map of the schema refuses an empty value, or has a reason to accept it.

use std::collections::BTreeSet;

use serde_json::Value;

/// The fields without `x-not-empty` or a minimum length, each below its reason. If an empty value
/// of a new field would mean "all" or "any", give it the mark instead of adding it here.
const UNMARKED_FIELDS: &str = r#"
    # The check of the policy refuses an empty value.
    ApiKeyPolicy.allow.consumers ApiKeyPolicy.allow.groups BasicPolicy.allow.consumers
    BasicPolicy.allow.groups CachePolicy.query.only ClientCertificatePolicy.allow.fingerprints
    ClientCertificatePolicy.allow.names ClientCertificatePolicy.allow.subjects IpPolicy.allow
    JwtPolicy.audience TokenIssuerPolicy.allow.consumers TokenIssuerPolicy.allow.groups
    WafPolicy.except.rules

    # An empty value differs from an absent one, and means "none".
    CachePolicy.tags CorsPolicy.headers CorsPolicy.methods ForwardAuthPolicy.send
    LoginPolicy.session.claims

    # An empty value means a default that admits no further clients or targets.
    CachePolicy.by CachePolicy.ttl ConcurrencyPolicy.by HttpCheck.statuses Passive.on QuotaPolicy.by
    RateLimitPolicy.by Retry.methods Retry.on SoapPolicy.response.to TransformPolicy.response.to
    UpstreamTls.names

    # An absent value means "none" too.
    AddressList.countries
    AuthorizePolicy.deny CachePolicy.query.ignore ComposedResponse.headers Consumer.aliases
    Consumer.groups Consumer.labels CorsPolicy.expose ForwardAuthPolicy.client_headers
    ForwardAuthPolicy.headers ForwardAuthPolicy.service_headers ForwardAuthPolicy.take
    GatewayApi.addresses GatewayApi.platform_namespaces Group.aliases Group.policies
    HeaderChanges.add HeaderChanges.remove HeaderChanges.set IntrospectPolicy.headers IpPolicy.deny
    JwtPolicy.headers JwtPolicy.resource_scopes LoginPolicy.headers LoginPolicy.parameters
    QuotaPolicy.limits RateLimitPolicy.limits Refusal.headers RequestChanges.query.add
    RequestChanges.query.remove RequestChanges.query.set Requirement.except Respond.headers
    ResponseHeaderChanges.add ResponseHeaderChanges.remove ResponseHeaderChanges.set Route.labels
    Route.mirror Route.policies Route.upstreams Sink.headers Sink.ignore SinkLogs.headers
    SinkLogs.omit SoapPolicy.namespaces SoapPolicy.request.edit.remove
    SoapPolicy.request.edit.rename SoapPolicy.request.edit.set SoapPolicy.request.form.booleans
    SoapPolicy.request.form.lists SoapPolicy.request.form.numbers SoapPolicy.request.query.add
    SoapPolicy.request.query.remove SoapPolicy.request.query.set SoapPolicy.request.xml.booleans
    SoapPolicy.request.xml.lists SoapPolicy.request.xml.namespaces SoapPolicy.request.xml.numbers
    SoapPolicy.response.edit.remove SoapPolicy.response.edit.rename SoapPolicy.response.edit.set
    SoapPolicy.response.form.booleans SoapPolicy.response.form.lists
    SoapPolicy.response.form.numbers SoapPolicy.response.xml.booleans SoapPolicy.response.xml.lists
    SoapPolicy.response.xml.namespaces SoapPolicy.response.xml.numbers Step.after Step.headers
    Step.policies Step.query Step.send Target.registered TcpRoute.upstreams Team.namespaces
    Team.owns Team.targets TeamUses.groups TeamUses.policies TeamUses.upstreams
    TokenIssuerPolicy.scopes TransformPolicy.request.edit.remove TransformPolicy.request.edit.rename
    TransformPolicy.request.edit.set TransformPolicy.request.form.booleans
    TransformPolicy.request.form.lists TransformPolicy.request.form.numbers
    TransformPolicy.request.query.add TransformPolicy.request.query.remove
    TransformPolicy.request.query.set TransformPolicy.request.xml.booleans
    TransformPolicy.request.xml.lists TransformPolicy.request.xml.namespaces
    TransformPolicy.request.xml.numbers TransformPolicy.response.edit.remove
    TransformPolicy.response.edit.rename TransformPolicy.response.edit.set
    TransformPolicy.response.form.booleans TransformPolicy.response.form.lists
    TransformPolicy.response.form.numbers TransformPolicy.response.xml.booleans
    TransformPolicy.response.xml.lists TransformPolicy.response.xml.namespaces
    TransformPolicy.response.xml.numbers Upstream.headers UpstreamToken.parameters
    UpstreamToken.scopes UsableObjects.policies UsableObjects.upstreams WafPolicy.except
"#;

/// True if the schema is that of a list or map without a minimum length.
fn is_unbounded_collection(schema: &Value) -> bool {
    let is_map = schema["type"] == "object" && schema["properties"].is_null();
    let has_minimum = schema["minItems"].is_number() || schema["minProperties"].is_number();
    (schema["type"] == "array" || is_map) && !has_minimum
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Adds the path of each optional field within `schema` that accepts an empty list or map.
fn find_unmarked(path: &str, schema: &Value, found: &mut BTreeSet<String>) {
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        find_unmarked(&path, field, found);

        let is_required = items(&schema["required"]).contains(&Value::from(name.as_str()));
        let is_marked = field["x-not-empty"] == true;
        let may_be_empty = is_unbounded_collection(field)
            || items(&field["anyOf"]).iter().any(is_unbounded_collection);
        if may_be_empty && !is_required && !is_marked {
            found.insert(path);
        }
    }

    for keyword in ["anyOf", "oneOf", "allOf"] {
        for form in items(&schema[keyword]) {
            find_unmarked(path, form, found);
        }
    }
    for keyword in ["items", "additionalProperties"] {
        if let Some(entry) = schema.get(keyword) {
            find_unmarked(path, entry, found);
        }
    }
}

#[test]
fn each_list_or_map_that_may_be_empty_has_a_reason() {
    let schema: Value = serde_json::from_str(super::TEXT).unwrap();
    let mut found = BTreeSet::new();
    for (name, definition) in schema["$defs"].as_object().unwrap() {
        find_unmarked(name, definition, &mut found);
    }

    let listed: BTreeSet<String> = UNMARKED_FIELDS
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .flat_map(str::split_whitespace)
        .map(str::to_owned)
        .collect();
    let differences: Vec<&String> = found.symmetric_difference(&listed).collect();
    assert!(differences.is_empty(), "{differences:?}");
}
