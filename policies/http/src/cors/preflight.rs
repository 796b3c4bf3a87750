//! Reads a preflight, and predicts whether the browser will accept its answer (Fetch standard,
//! "CORS-preflight fetch").

use http::{HeaderMap, HeaderName, HeaderValue, header};
use policy::{Exchange, Reason, message::preflight::requested_method, notes::PreflightScope};

use super::CorsSettings;
use crate::reasons;

/// A CORS preflight request.
#[derive(Debug)]
pub(super) struct Preflight {
    pub(super) method: HeaderValue,
    pub(super) headers: Option<HeaderValue>,
    /// The headers that other policies of the route read, such as `x-api-key`.
    pub(super) policy_headers: Vec<HeaderName>,
    /// What the routes of the URL let the answer allow. `None` sets no limit.
    scope: Option<PreflightScope>,
}

/// The part of a preflight that the policy does not allow.
pub(super) enum Objection {
    Origin,
    /// The request would take a route without the policy.
    OtherRoute,
    Method(String),
    Header(String),
}

impl Preflight {
    /// Returns `None` if the request is not a preflight.
    pub(super) fn read(exchange: &Exchange<'_>) -> Option<Self> {
        let request = &*exchange.headers;
        let method = requested_method(exchange.method, request)?.clone();
        let headers = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS).cloned();

        let mut policy_headers = Vec::new();
        exchange
            .remaining
            .for_each_declaration(&mut |policy| policy_headers.extend(policy.read_headers()));
        // Pages can't set these headers.
        policy_headers.retain(|name| name != header::COOKIE && !name.as_str().starts_with("sec-"));
        Some(Self {
            method,
            headers,
            policy_headers,
            scope: exchange.hooks.notes.get::<PreflightScope>().cloned(),
        })
    }

    /// True if the announced request would take a route without the policy.
    pub(super) fn is_for_other_route(&self) -> bool {
        !self.may_allow(self.method.as_bytes())
    }

    fn may_allow(&self, method: &[u8]) -> bool {
        self.scope.as_ref().is_none_or(|scope| {
            let mut methods = scope.methods.iter();
            methods.any(|own| own.as_str().as_bytes() == method)
        })
    }

    /// Takes out of an answer what browsers would apply to the requests of other routes.
    pub(super) fn restrict(&self, answer: &mut HeaderMap) {
        let Some(scope) = &self.scope else { return };
        if scope.is_url_shared && answer.contains_key(header::ACCESS_CONTROL_ALLOW_HEADERS) {
            answer.insert(
                header::ACCESS_CONTROL_MAX_AGE,
                HeaderValue::from_static("0"),
            );
        }

        let listed = answer.remove(header::ACCESS_CONTROL_ALLOW_METHODS);
        let mut methods: Vec<&[u8]> = split_list(listed.as_ref()).collect();
        if methods.contains(&b"*".as_slice()) {
            methods = vec![self.method.as_bytes()];
        }
        methods.retain(|method| self.may_allow(method));
        if let Ok(methods) = HeaderValue::from_bytes(&methods.join(b", ".as_slice()))
            && !methods.is_empty()
        {
            answer.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
        }
    }

    /// Returns why the browser will not send its request, or `None` if it will.
    pub(super) fn find_objection(
        &self,
        settings: &CorsSettings,
        is_origin_allowed: bool,
    ) -> Option<Objection> {
        if !is_origin_allowed {
            return Some(Objection::Origin);
        }
        if self.is_for_other_route() {
            return Some(Objection::OtherRoute);
        }
        let mut answer = HeaderMap::new();
        settings.answer_preflight(self, &mut answer);

        let method = self.method.as_bytes();
        let is_method_allowed = matches!(method, b"GET" | b"HEAD" | b"POST")
            || split_list(answer.get(header::ACCESS_CONTROL_ALLOW_METHODS))
                .any(|allowed| allowed == method || allowed == b"*");
        if !is_method_allowed {
            return Some(Objection::Method(
                String::from_utf8_lossy(method).into_owned(),
            ));
        }

        let allowed_headers = answer.get(header::ACCESS_CONTROL_ALLOW_HEADERS);
        // An echoed list allows itself. Comparing its names would take quadratic time.
        if allowed_headers == self.headers.as_ref() {
            return None;
        }
        let name = split_list(self.headers.as_ref())
            .find(|name| !is_header_allowed(name, allowed_headers))?;
        Some(Objection::Header(
            String::from_utf8_lossy(name).into_owned(),
        ))
    }
}

impl Objection {
    pub(super) fn reason(&self) -> Reason {
        match self {
            Self::Origin => Reason::OriginDenied,
            Self::OtherRoute | Self::Method(_) => reasons::CORS_METHOD_DENIED,
            Self::Header(_) => reasons::CORS_HEADER_DENIED,
        }
    }

    pub(super) fn describe(&self) -> String {
        let cause = match self {
            Self::Origin => "its origin is not in `origins`".to_owned(),
            Self::OtherRoute => "its route has no `cors` policy".to_owned(),
            Self::Method(method) => format!("{method} is not in `methods`"),
            Self::Header(name) => format!("{name} is not in `headers`"),
        };
        format!("the browser will not send the request, because {cause}")
    }
}

/// True if this value of `Access-Control-Allow-Headers` allows a header. `*` does not include
/// `Authorization`.
fn is_header_allowed(name: &[u8], allowed: Option<&HeaderValue>) -> bool {
    let fits_wildcard = !name.eq_ignore_ascii_case(b"authorization");
    split_list(allowed)
        .any(|listed| listed.eq_ignore_ascii_case(name) || (fits_wildcard && listed == b"*"))
}

/// Returns the elements of a comma-separated list.
fn split_list(list: Option<&HeaderValue>) -> impl Iterator<Item = &[u8]> {
    list.map(HeaderValue::as_bytes)
        .unwrap_or_default()
        .split(|byte| *byte == b',')
        .map(<[u8]>::trim_ascii)
        .filter(|element| !element.is_empty())
}
