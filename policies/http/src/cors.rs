//! Policy `cors`: decides which web pages of other origins may read responses (Fetch standard,
//! section 3.2, "CORS protocol").
//!
//! It answers preflight requests itself, before any authentication, because browsers send them
//! without credentials.

mod origin;
mod preflight;

use std::{sync::Arc, time::Duration};

use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use model::Code;
use policy::{
    BuildContext, BuildResult, Declaration, Exchange, Policy, PolicyType, Reason, Refusal,
    ResponseBody, ResponseFacts, ResponseHook, Review, Stage, Verdict, Violations,
    message::{
        X_REQUEST_ID,
        grpc::{GRPC_MESSAGE, GRPC_STATUS},
        vary,
    },
    notes::OriginAccess,
};
use schemars::JsonSchema;
use serde::Deserialize;

use self::{
    origin::{OriginSpec, Origins},
    preflight::Preflight,
};
use crate::regex_time;

const ANY: HeaderValue = HeaderValue::from_static("*");
const TRUE: HeaderValue = HeaderValue::from_static("true");
/// The default of `methods` for named origins.
const DEFAULT_METHODS: HeaderValue = HeaderValue::from_static("PUT, PATCH, DELETE");

/// The CORS response headers. The target's are removed, because the policy decides.
static CORS_HEADERS: [HeaderName; 6] = [
    header::ACCESS_CONTROL_ALLOW_ORIGIN,
    header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
    header::ACCESS_CONTROL_EXPOSE_HEADERS,
    header::ACCESS_CONTROL_ALLOW_METHODS,
    header::ACCESS_CONTROL_ALLOW_HEADERS,
    header::ACCESS_CONTROL_MAX_AGE,
];

/// The headers with which the gateway explains its errors. They are exposed if a response has them.
static GATEWAY_HEADERS: [HeaderName; 6] = [
    header::RETRY_AFTER,
    header::WWW_AUTHENTICATE,
    X_REQUEST_ID,
    GRPC_STATUS,
    GRPC_MESSAGE,
    HeaderName::from_static("incomplete-parts"),
];

/// Lets web pages of other origins read responses (CORS).
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// The origins whose pages may read responses: `https://shop.example`, or
    /// `https://*.shop.example` for all hosts below it, `{regex: …}` for the whole origin,
    /// `"null"`, or `"*"` for all origins.
    #[schemars(length(min = 1, max = 256), extend("x-text" = "plain"))]
    origins: Vec<OriginSpec>,
    /// The methods that pages may use besides GET, HEAD and POST. `*` allows all. The default is
    /// PUT, PATCH and DELETE for named origins, otherwise none.
    #[schemars(length(max = 64), extend("x-text" = "plain"))]
    #[schemars(extend("x-spelling" = "method"))]
    methods: Option<Vec<String>>,
    /// The headers that pages may send. Simple headers, and headers that the policies of the route
    /// read, are always allowed. `*` allows all. Without `credentials`, name `authorization` as
    /// well. The default is all for named origins, otherwise none.
    #[schemars(length(max = 64), extend("x-text" = "plain"))]
    headers: Option<Vec<String>>,
    /// The response headers that pages may read. Simple headers, the headers of policies,
    /// `Retry-After`, `WWW-Authenticate`, `X-Request-Id` and `grpc-status` are always readable. `*`
    /// allows all, but not together with `credentials`.
    #[serde(default)]
    #[schemars(length(max = 64), extend("x-text" = "plain"))]
    expose: Vec<String>,
    /// Let browsers send cookies and other credentials. Not possible with the origins `*` and
    /// `null`.
    #[serde(default)]
    credentials: bool,
    /// How long browsers may cache the answer to a preflight request.
    #[serde(default = "max_age_default", with = "model::duration::Text")]
    // No browser caches preflight responses for longer.
    #[schemars(extend("x-maximum" = "1d"))]
    max_age: Duration,
    /// What to do with requests from all other origins. The default is `pass`.
    #[serde(default)]
    foreign: Foreign,
}

impl Spec {
    /// True if all origins are hosts or their subdomains. Only such pages are trusted by default.
    fn names_its_origins(&self) -> bool {
        self.origins.iter().all(OriginSpec::is_named)
    }

    /// Compiles the field `methods` or `headers`. The default applies only to named origins.
    fn allowed(&self, names: Option<&[String]>, default: Allowed) -> Allowed {
        match names {
            Some(names) if self.credentials && has_wildcard(names) => Allowed::Requested,
            Some(names) => join_names(names).map_or(Allowed::None, Allowed::Listed),
            None if self.names_its_origins() => default,
            None => Allowed::None,
        }
    }
}

/// The value that browsers assume if the header is missing.
fn max_age_default() -> Duration {
    Duration::from_secs(5)
}

/// What to do with requests from origins that may not read responses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum Foreign {
    /// Serve them. The browser hides the response from the page.
    #[default]
    Pass,
    /// Refuse them with 403.
    Refuse,
}

#[derive(Debug)]
pub(crate) struct Cors {
    foreign: Foreign,
    is_shadow: bool,
    settings: Arc<CorsSettings>,
}

/// The compiled settings for responses.
#[derive(Debug)]
struct CorsSettings {
    origins: Origins,
    methods: Allowed,
    headers: Allowed,
    expose: Option<HeaderValue>,
    credentials: bool,
    max_age: HeaderValue,
}

/// The methods or headers that pages may use.
#[derive(Debug)]
enum Allowed {
    None,
    Listed(HeaderValue),
    /// Echo whatever the preflight requests. This replaces `*`, which has no special meaning with
    /// credentials (Fetch standard, section 3.2.5).
    Requested,
}

impl PolicyType for Cors {
    const NAME: &'static str = "cors";
    const EXAMPLE: &'static str = r#"{origins: ["https://shop.example"]}"#;
    const STAGE: Stage = Stage::Edge;
    const IS_FOR_TEAMS: bool = true;
    const ONE_PER_ROUTE: Option<&'static str> = Some("of type cors");
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let origins = Origins::compile(&spec.origins, "origins", &mut violations);
        if origins.any && spec.credentials {
            let message = "would permit every web page to act as the visiting user: list the \
                           origins that may use credentials";
            violations.add("credentials", message.to_owned());
        }

        let methods = spec.methods.as_deref().unwrap_or_default();
        let headers = spec.headers.as_deref().unwrap_or_default();
        check_methods(methods, &mut violations);
        check_header_names("headers", headers, &mut violations);
        check_header_names("expose", &spec.expose, &mut violations);
        if spec.credentials && has_wildcard(&spec.expose) {
            let message =
                "\"*\" has no effect with credentials: list the headers that pages may read";
            violations.add("expose", message.to_owned());
        }
        violations.into_result()?;

        let settings = CorsSettings {
            origins,
            methods: spec.allowed(spec.methods.as_deref(), Allowed::Listed(DEFAULT_METHODS)),
            headers: spec.allowed(spec.headers.as_deref(), Allowed::Requested),
            expose: join_names(&spec.expose),
            credentials: spec.credentials,
            max_age: HeaderValue::from(spec.max_age.as_secs()),
        };
        Ok(Arc::new(Cors {
            foreign: spec.foreign,
            is_shadow: context.is_shadow,
            settings: Arc::new(settings),
        }))
    }

    fn review(spec: &Spec, review: &mut Review) {
        if spec.credentials {
            let origins = Origins::compile(&spec.origins, "origins", &mut Violations::default());
            let allows = |origin| origins.contains(&HeaderValue::from_static(origin));
            // A regex for all origins is the documented way to accept this risk.
            if allows("null") && !allows("https://any.invalid") {
                let message = "would permit every web page to act as the visiting user, because \
                               any page can get the origin `null`: remove it from `origins`";
                review.refuse("credentials", message);
            }
        }

        if spec.headers.is_none() && !spec.names_its_origins() {
            let message = "browsers will block requests with JSON, because `*`, `null` and \
                           regexes in `origins` allow no headers by default: write `headers: \
                           [content-type]`, or `headers: []`";
            review.warn("headers", message);
        }

        let allows_all = spec
            .origins
            .iter()
            .any(|origin| matches!(origin, OriginSpec::Text(text) if text == "*"));
        if allows_all && spec.foreign == Foreign::Refuse {
            review.refuse(
                "foreign",
                "has no effect, because `*` allows all origins: list the origins",
            );
        }

        if let Some(methods) = &spec.methods
            && !has_wildcard(methods)
        {
            review.refuse_unused_methods("methods", methods);
        }

        // The Gateway API permits such names, so a refusal would close valid HTTPRoutes.
        let headers = spec.headers.as_deref().unwrap_or_default();
        for (field, names) in [("headers", headers), ("expose", spec.expose.as_slice())] {
            if let Some(name) = names.iter().find(|name| name.contains('*') && *name != "*") {
                review.warn(
                    field,
                    format!("browsers don't read {name} as a wildcard: list each name"),
                );
            }
        }
    }
}

fn check_methods(methods: &[String], violations: &mut Violations) {
    for (index, text) in methods.iter().enumerate() {
        if Method::from_bytes(text.as_bytes()).is_err() {
            let message = format!("{text:?} is not a method");
            violations.add(format!("methods[{index}]"), message);
        }
    }
}

fn check_header_names(field: &str, names: &[String], violations: &mut Violations) {
    for (index, text) in names.iter().enumerate() {
        if HeaderName::from_bytes(text.as_bytes()).is_err() {
            let message = format!("{text:?} is not a header name");
            violations.add(format!("{field}[{index}]"), message);
        }
    }
}

fn has_wildcard(names: &[String]) -> bool {
    names.iter().any(|name| name == "*")
}

/// Returns a header value that lists these names, or `None` if there are none.
fn join_names(names: &[String]) -> Option<HeaderValue> {
    base::header_value::from_text(names.join(", "))
        .ok()
        .filter(|value| !value.is_empty())
}

impl Policy for Cors {
    fn declare(&self) -> Declaration {
        Declaration {
            response_headers: CORS_HEADERS.to_vec(),
            answers_preflights: true,
            ..Declaration::complete()
        }
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let origin = exchange.headers.get(header::ORIGIN);
        let allowed_origin = origin
            .filter(|origin| {
                let search = || self.settings.origins.contains(origin);
                regex_time::limit(&mut exchange.hooks.notes, search) == Some(true)
            })
            .cloned();
        let is_unlisted = origin.is_some() && allowed_origin.is_none();
        if allowed_origin.is_some() {
            let access = if self.settings.credentials {
                OriginAccess::WithCredentials
            } else {
                OriginAccess::WithoutCredentials
            };
            exchange.hooks.notes.insert(access);
        }

        let preflight = Preflight::read(exchange);
        let is_preflight = preflight.is_some();
        let objection = preflight
            .as_ref()
            .and_then(|preflight| preflight.find_objection(&self.settings, !is_unlisted));
        let mut policy_headers = Vec::new();
        if allowed_origin.is_some() && !is_preflight {
            exchange.remaining.for_each_declaration(&mut |policy| {
                let names = policy.response_headers.iter();
                policy_headers.extend(names.filter(|name| is_exposable(name)).cloned());
            });
        }

        let hook = AddCorsHeaders {
            settings: self.settings.clone(),
            origin: allowed_origin,
            preflight,
            policy_headers,
        };
        // The hook also adds the headers to the answer to a preflight below.
        exchange.hooks.on_response(hook);

        // The chain does not apply shadow mode to preflights.
        let refuses_foreign = self.foreign == Foreign::Refuse && !(self.is_shadow && is_preflight);
        // Browsers also send `Origin` with some same-origin requests, which must pass.
        if refuses_foreign && is_unlisted && exchange.is_cross_origin() {
            let text = "Requests from this origin are not allowed.";
            return Err(Refusal::new(Code::Denied, Reason::OriginDenied, text));
        }
        if !is_preflight {
            return Ok(Verdict::Pass);
        }

        // A refused preflight gets 204 too, so that the browser's error names what is missing.
        let mut response = Response::new(ResponseBody::empty());
        *response.status_mut() = StatusCode::NO_CONTENT;
        Ok(match objection {
            Some(objection) => Verdict::Deny(objection.reason(), Box::new(response)),
            None => Verdict::respond(response),
        })
    }

    fn explain(&self, exchange: &Exchange<'_>, _: Option<Reason>) -> Option<String> {
        let preflight = Preflight::read(exchange)?;
        let origin = exchange.headers.get(header::ORIGIN)?;
        let is_origin_allowed = self.settings.origins.contains(origin);
        let objection = preflight.find_objection(&self.settings, is_origin_allowed)?;
        Some(objection.describe())
    }
}

/// Adds the CORS headers to a response.
#[derive(Debug)]
struct AddCorsHeaders {
    settings: Arc<CorsSettings>,
    /// The request's origin, if it is permitted.
    origin: Option<HeaderValue>,
    preflight: Option<Preflight>,
    /// The exposable response headers that the policies of the route write.
    policy_headers: Vec<HeaderName>,
}

impl ResponseHook for AddCorsHeaders {
    fn respond(self: Box<Self>, response: &mut Response<ResponseBody>, _: &ResponseFacts<'_>) {
        let headers = response.headers_mut();
        // Few targets send any, and one pass over all names is faster than the look-ups.
        if headers.keys().any(|name| CORS_HEADERS.contains(name)) {
            for name in &CORS_HEADERS {
                headers.remove(name);
            }
        }

        let Self {
            settings,
            origin,
            preflight,
            policy_headers,
        } = *self;
        if settings.origins.any {
            // The same for all clients, so that caches can serve everyone (Fetch standard, section
            // 3.2.6).
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, ANY);
        } else {
            vary::add(headers, &header::ORIGIN);
            let Some(origin) = origin else { return };
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        }

        if settings.credentials {
            headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, TRUE);
        }
        // Browsers ignore this header in a preflight, but the Gateway API's conformance tests
        // expect it.
        if let Some(names) = &settings.expose {
            headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, names.clone());
        }

        match preflight {
            Some(preflight) => settings.answer_preflight(&preflight, headers),
            // The wildcard already exposes all headers.
            None if settings.expose.as_ref().is_some_and(|names| names == "*") => {}
            None => expose_generated_headers(headers, policy_headers),
        }
    }
}

/// False for the CORS headers, which are meant for the browser, and for `Set-Cookie`, which pages
/// can never read.
fn is_exposable(name: &HeaderName) -> bool {
    !CORS_HEADERS.contains(name) && name != header::SET_COOKIE
}

/// Lets pages read the headers that the gateway has added, and the `names` that policies write.
fn expose_generated_headers(response: &mut HeaderMap, mut names: Vec<HeaderName>) {
    for name in &GATEWAY_HEADERS {
        // A look-up would hash the name, which takes longer.
        if response.keys().any(|present| present == name) {
            names.push(name.clone());
        }
    }
    extend_list(response, header::ACCESS_CONTROL_EXPOSE_HEADERS, &names);
}

impl Allowed {
    /// Sets `response_header` in the answer to a preflight, whose `request_header` has the value
    /// `requested`.
    fn answer(
        &self,
        request_header: &HeaderName,
        requested: Option<&HeaderValue>,
        response_header: HeaderName,
        response: &mut HeaderMap,
    ) {
        match self {
            Self::None => {}
            Self::Listed(names) => {
                response.insert(response_header, names.clone());
            }
            Self::Requested => {
                vary::add(response, request_header);
                if let Some(requested) = requested
                    && is_list_of_tokens(requested)
                {
                    response.insert(response_header, requested.clone());
                }
            }
        }
    }
}

impl CorsSettings {
    /// Adds the headers that answer a preflight request.
    fn answer_preflight(&self, preflight: &Preflight, response: &mut HeaderMap) {
        if preflight.is_for_other_route() {
            return;
        }
        self.methods.answer(
            &header::ACCESS_CONTROL_REQUEST_METHOD,
            Some(&preflight.method),
            header::ACCESS_CONTROL_ALLOW_METHODS,
            response,
        );
        self.headers.answer(
            &header::ACCESS_CONTROL_REQUEST_HEADERS,
            preflight.headers.as_ref(),
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            response,
        );

        if !matches!(self.headers, Allowed::Requested) {
            // Name the headers that policies read even next to `*`, because `*` does not include
            // `Authorization` (Fetch standard, section 3.2.3).
            extend_list(
                response,
                header::ACCESS_CONTROL_ALLOW_HEADERS,
                &preflight.policy_headers,
            );
        }
        response.insert(header::ACCESS_CONTROL_MAX_AGE, self.max_age.clone());
        preflight.restrict(response);
    }
}

/// Adds names to a response header that lists header names.
fn extend_list(response: &mut HeaderMap, list: HeaderName, added: &[HeaderName]) {
    if added.is_empty() {
        return;
    }

    let current = response.get(&list).and_then(|value| value.to_str().ok());
    let mut names: Vec<&str> = current
        .into_iter()
        .flat_map(|names| names.split(", "))
        .collect();
    for name in added.iter().map(HeaderName::as_str) {
        if !names.iter().any(|listed| listed.eq_ignore_ascii_case(name)) {
            names.push(name);
        }
    }

    if let Ok(names) = base::header_value::from_text(names.join(", "))
        && !names.is_empty()
    {
        response.insert(list, names);
    }
}

/// True if the value is a list of header names that every parser reads in the same way.
fn is_list_of_tokens(value: &HeaderValue) -> bool {
    let mut tokens = value
        .as_bytes()
        .split(|byte| *byte == b',')
        .map(<[u8]>::trim_ascii);
    tokens.all(|token| HeaderName::from_bytes(token).is_ok())
}

#[cfg(test)]
mod tests;
