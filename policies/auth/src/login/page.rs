//! Error pages for failed logins. Each shows the reason and a next step.

use base::html;
use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode, header};
use model::Code;
use policy::{Form, Reason, Refusal, ResponseBody};

use super::{SessionProblem, session::Session};
use crate::reasons;

const HTML: HeaderValue = HeaderValue::from_static("text/html; charset=utf-8");
const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");
/// The maximum number of session parts listed on the "too large" page.
const PARTS_MAX: usize = 3;

/// Returns a page with a link by which people can log in again.
fn html(title: &str, text: &str, retry_url: &str) -> Bytes {
    html_with_markup(title, text, &link(retry_url, "Log in again"))
}

/// Returns a paragraph with a link.
fn link(url: &str, label: &'static str) -> String {
    format!("<p><a href=\"{}\">{label}</a></p>", html::escape(url))
}

/// Returns a page that ends with this markup.
fn html_with_markup(title: &str, text: &str, markup: &str) -> Bytes {
    let title = html::escape(title);
    let text = html::escape(text);
    Bytes::from(format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><meta name=\"viewport\" \
         content=\"width=device-width, initial-scale=1\"><title>{title}</title>\n\
         <h1>{title}</h1>\n<p>{text}</p>\n{markup}\n"
    ))
}

/// Gives a refusal this HTML page as its body.
fn with_page(mut refusal: Refusal, page: Bytes) -> Refusal {
    refusal.headers.push((header::CACHE_CONTROL, NO_STORE));
    refusal.form = Some(Box::new(Form {
        body: Some((HTML, page)),
        ..Form::default()
    }));
    refusal
}

fn denied(reason: Reason, title: &str, text: &str, retry_url: &str) -> Refusal {
    with_page(
        Refusal::new(Code::Denied, reason, "The login has failed."),
        html(title, text, retry_url),
    )
}

/// The page for an unavailable provider or session key.
pub(super) fn unavailable() -> Refusal {
    let text = "The identity provider can't be reached. Try again in a moment.";
    with_page(
        Refusal::unverifiable(Reason::KeysUnavailable, text),
        html("Logging in is not possible now", text, "/"),
    )
}

/// The page for a failed login.
pub(super) fn failed(text: &str, retry_url: &str) -> Refusal {
    denied(
        reasons::LOGIN_FAILED,
        "The login has failed",
        text,
        retry_url,
    )
}

/// The page for a host to which browsers would not send the session.
pub(super) fn outside_domain() -> Refusal {
    failed(
        "This host is not in session.domain of the login policy. Tell the people who run this \
         site.",
        "/",
    )
}

/// The page after a login whose return URL was not stored. `path` is its beginning.
pub(super) fn link_lost(path: &str) -> Response<ResponseBody> {
    let text =
        "The link that you have opened was too long to keep during the login. Open it again.";
    let markup = link(path, "Continue without the link");
    let page = html_with_markup("You are logged in", text, &markup);
    let mut response = uncached(ResponseBody::full(page));
    response.headers_mut().insert(header::CONTENT_TYPE, HTML);
    response
}

/// The page for a login loop. `problem` is why the last session was rejected, or `None` if the
/// browser did not even store the login cookie.
pub(super) fn looping(problem: Option<SessionProblem>, retry_url: &str) -> Refusal {
    let text = match problem {
        None | Some(SessionProblem::Missing) => {
            "Your browser does not send back the cookies of this site. Allow cookies for it. If \
             this page is inside another site, open it in a tab of its own."
        }
        Some(SessionProblem::Unreadable) => {
            "The gateway can't read the session that it has just created. Its log has more about \
             this."
        }
        Some(SessionProblem::Ended) => {
            "Your session expires immediately. Perhaps a clock of the gateway is wrong, or the \
             access tokens of the identity provider expire too early."
        }
        Some(SessionProblem::Revoked) => {
            "Your access was taken away. Ask the people who run this site."
        }
    };
    denied(
        reasons::LOGIN_LOOP,
        "The login does not get any further",
        text,
        retry_url,
    )
}

/// The page for a session that is too large for cookies.
pub(super) fn too_large(session: &Session, retry_url: &str) -> Refusal {
    let sizes = session.sizes();
    let total_kib = sizes
        .iter()
        .map(|(_, size)| size)
        .sum::<usize>()
        .div_ceil(1_024);
    let largest: Vec<String> = sizes
        .iter()
        .take(PARTS_MAX)
        .map(|(name, size)| format!("{name} ({size} bytes)"))
        .collect();
    let text = format!(
        "The identity provider says {total_kib} KiB about you, and a browser can store some 8 KiB. \
         The largest parts are: {}. The people who run this site can choose what is stored, with \
         session.claims of the policy, or let the provider send less.",
        largest.join(", ")
    );
    denied(
        reasons::SESSION_TOO_LARGE,
        "Your session is too large",
        &text,
        retry_url,
    )
}

/// The page that asks the user to confirm a cross-origin logout request.
pub(super) fn confirm_logout() -> Refusal {
    let text = "Another site has led you here. You are not logged out yet.";
    let page = html_with_markup(
        "Do you want to log out?",
        text,
        "<form method=\"post\"><button>Log out</button></form>",
    );
    // The header prevents clickjacking.
    with_page(Refusal::new(Code::Denied, Reason::OriginDenied, text), page)
        .with_header(header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY"))
}

/// The page for a logout that the cluster failed to store. `provider` is the provider's logout URL.
pub(super) fn logout_not_stored(provider: Option<&str>) -> Refusal {
    let text = "This browser has forgotten your session, but the gateway could not store the \
                logout. A copy of your cookies may still work. Tell the people who run this site.";
    let markup = provider
        .map(|url| link(url, "Log out at the identity provider"))
        .unwrap_or_default();
    let page = html_with_markup("The logout is not complete", text, &markup);
    with_page(Refusal::unverifiable(Reason::KeysUnavailable, text), page)
}

/// Returns a response that caches must not store.
pub(super) fn uncached(body: ResponseBody) -> Response<ResponseBody> {
    let mut response = Response::new(body);
    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, NO_STORE);
    response
}

/// The page after a logout.
pub(super) fn logged_out() -> Response<ResponseBody> {
    let body = html(
        "You are logged out",
        "Close the browser if others use it, too.",
        "/",
    );
    let mut response = uncached(ResponseBody::full(body));
    response.headers_mut().insert(header::CONTENT_TYPE, HTML);
    response
}

/// Returns a redirect to another page.
pub(super) fn redirect(to: &str) -> Option<Response<ResponseBody>> {
    let mut response = uncached(ResponseBody::empty());
    *response.status_mut() = StatusCode::SEE_OTHER;
    response
        .headers_mut()
        .insert(header::LOCATION, base::header_value::from_text(to).ok()?);
    Some(response)
}

/// The refusal for an unsupported method.
pub(super) fn wrong_method(supported: &Method) -> Refusal {
    let mut refusal = Refusal::new(
        Code::Invalid,
        Reason::Invalid,
        "This path does not support the method.",
    );
    if let Ok(value) = base::header_value::from_text(supported.as_str()) {
        refusal.headers.push((header::ALLOW, value));
    }
    refusal.with_status(StatusCode::METHOD_NOT_ALLOWED)
}
