//! Declares what the fields of routes and upstreams do to messages, as policies do for themselves.

use gateway_core::{
    message::{changes::CompiledHeaders, query_edit},
    support::violations::Violations,
};
use gateway_routes::{
    compose::Composition,
    route::{PolicyKinds, RESPONSE_SCOPE},
};
use http::{HeaderName, header};
use model::{
    Route, TextOrSecret, Upstream,
    route::{HeaderChanges, PathRewrite},
    template,
};
use policy::Declaration;

/// Declares the changes in the fields of a route, and of its splits, mirrors and steps.
pub(super) fn declare_route(route: &Route) -> Declaration {
    let mut declaration = Declaration::default();
    let splits = route
        .upstreams
        .iter()
        .map(|split| (&*split.request, &*split.response));
    for (request, response) in splits.chain([(&*route.request, &*route.response)]) {
        declare_header_changes(&mut declaration, &request.headers);

        let query = &request.query;
        let parameters = query
            .set
            .keys()
            .chain(query.add.keys())
            .chain(&query.remove);
        declaration.changed_parameters.extend(parameters.cloned());
        if let Some(PathRewrite::Full(path)) = &request.path
            && let Some(query) = template::split_query(path).query
        {
            let names = query.split('&').map(query_edit::name);
            declaration
                .changed_parameters
                .extend(names.map(String::from));
        }

        let headers = &response.headers;
        let written = headers.set.keys().chain(headers.add.keys());
        declaration.response_headers.extend(parse_headers(written));
        declaration
            .removed_response_headers
            .extend(parse_headers(&headers.remove));
    }

    for mirror in &route.mirror {
        declare_header_changes(&mut declaration, &mirror.request.headers);
    }
    for step in route
        .compose
        .iter()
        .flat_map(|compose| compose.steps.values())
    {
        declare_replaced(&mut declaration, &parse_headers(step.headers.keys()));
        for (name, value) in &step.query {
            if !forwards_parameter(name, value) {
                declaration.changed_parameters.push(name.clone());
            }
        }
        declaration.changes_request_body |= step.body.as_ref().is_some_and(|body| body != "body");
        declaration.changes_response_body = true;
    }
    if let Some(compose) = &route.compose {
        let mut bodies = compose
            .steps
            .values()
            .filter_map(|step| step.body.as_deref());
        declaration.replaces_request_body = bodies.all(|body| body.trim() != "body");
    }
    declaration
}

/// Returns the variables of the route's expressions that can read the responses of targets.
pub(super) fn response_variables(route: &Route, kinds: &PolicyKinds<'_>) -> Vec<expression::Name> {
    // Other checks report these errors.
    let mut errors = Violations::default();
    let mut variables = Vec::new();
    let of_splits = route.upstreams.iter().map(|split| &*split.response);
    for response in of_splits.chain([&*route.response]) {
        let headers =
            CompiledHeaders::compile(&response.headers, &RESPONSE_SCOPE, None, "", &mut errors);
        variables.extend(headers.names().cloned());
    }

    if let Some(compose) = &route.compose
        && let Some(composition) = Composition::compile(compose, route, "", kinds, &mut errors)
    {
        variables.extend_from_slice(&composition.step_headers);
    }
    variables
}

/// Returns the value with which a step passes on a parameter as the policies have left it.
pub(super) fn forwarding_template(parameter: &str) -> String {
    format!("{{request.query['{parameter}']}}")
}

/// True if a step's parameter has the value that the policies have left in the request.
fn forwards_parameter(name: &str, value: &TextOrSecret) -> bool {
    let TextOrSecret::Text(text) = value else {
        return false;
    };
    // After a dot, a name such as `a-b` would be another expression.
    let is_identifier = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    *text == forwarding_template(name)
        || (is_identifier && *text == format!("{{request.query.{name}}}"))
}

pub(super) fn declare_upstream(upstream: &Upstream) -> Declaration {
    let mut declaration = Declaration::default();
    declare_replaced(&mut declaration, &parse_headers(upstream.headers.keys()));
    if upstream.token.is_some() {
        declare_replaced(&mut declaration, &[header::AUTHORIZATION]);
    }
    declaration
}

fn declare_header_changes(declaration: &mut Declaration, changes: &HeaderChanges) {
    // Many targets read only one value of a header, so an added value can replace the first.
    let written = changes.set.keys().chain(changes.add.keys());
    declare_replaced(declaration, &parse_headers(written));
    declaration
        .removed_request_headers
        .extend(parse_headers(&changes.remove));
}

fn declare_replaced(declaration: &mut Declaration, headers: &[HeaderName]) {
    declaration
        .written_request_headers
        .extend_from_slice(headers);
    declaration
        .removed_request_headers
        .extend_from_slice(headers);
}

/// Skips invalid names, which other checks report.
fn parse_headers<'n>(names: impl IntoIterator<Item = &'n String>) -> Vec<HeaderName> {
    names
        .into_iter()
        .filter_map(|name| name.parse().ok())
        .collect()
}
