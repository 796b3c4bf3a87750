//! `gwctl console`: opens the web console. A small proxy on this machine adds the admin token and
//! checks the certificates of the nodes, so the browser sees neither.

use bytes::Bytes;
use clap::Args;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use model::api::{Explain, GetCluster, GetConsole, GetSession, Operation, ROLE_HEADER, Session};

use crate::{
    client::{Client, RawCall, random_hex},
    command::browser::{self, text_response},
    failure::Failure,
    global::Global,
    output,
};

/// The maximum size of a request body in bytes. Large enough for a config document.
const BODY_BYTES_MAX: usize = 64 << 20;
/// The request headers that are forwarded to the nodes.
const FORWARDED_HEADERS: [header::HeaderName; 5] = [
    header::ACCEPT_ENCODING,
    header::CONTENT_TYPE,
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    // The audit log recognises the console by this header.
    header::HeaderName::from_static("sec-fetch-site"),
];
/// The response to other users of this machine.
const OTHER_USER: &str =
    "another user has opened this console. To share one: gwctl console --no-browser";

/// The options of the command.
#[derive(Debug, Args)]
#[command(before_help = "\
Examples:
  gwctl console
  gwctl console --read-only")]
pub(crate) struct Console {
    /// Use the viewer role: change nothing, and show no credentials.
    #[arg(long)]
    read_only: bool,
    /// Only print the address, and open no browser.
    #[arg(long)]
    no_browser: bool,
}

/// The proxy between a browser and the nodes.
struct Proxy {
    client: Client,
    /// The allowed values of `Host`. This prevents DNS rebinding attacks.
    hosts: [String; 2],
    /// The secret, random prefix of all paths.
    prefix: String,
    is_read_only: bool,
    /// The name of the context, for the page header.
    context: Option<String>,
}

impl Console {
    /// Runs the command until Ctrl-C.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let client = global.client()?;
        // Fail early, instead of in the browser, if no node is reachable.
        client.download(&GetConsole {}).await?;
        client.call(&GetCluster {}).await?;

        let (listener, port) = browser::listen().await?;
        let proxy = Proxy {
            client,
            hosts: [format!("127.0.0.1:{port}"), format!("localhost:{port}")],
            prefix: format!("/{}", random_hex()?),
            is_read_only: self.read_only,
            context: global.context_name(),
        };
        let address = format!("http://127.0.0.1:{port}{}/console/", proxy.prefix);
        output::write(&format!("{address}\n"))?;

        let has_browser = !self.no_browser && browser::open(&address);
        output::note(match has_browser {
            true => "Press Ctrl-C to stop the console.",
            false => "Open this address in a browser. Press Ctrl-C to stop the console.",
        });

        let handle = async move |request: Request<Incoming>| proxy.handle_request(request).await;
        browser::serve(listener, has_browser.then_some(OTHER_USER), handle).await;
        Ok(())
    }
}

impl Proxy {
    async fn handle_request(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let host = request
            .headers()
            .get(header::HOST)
            .and_then(|host| host.to_str().ok());
        if !host.is_some_and(|host| self.hosts.iter().any(|known| known == host)) {
            return text_response(
                StatusCode::MISDIRECTED_REQUEST,
                "this address belongs to gwctl console",
            );
        }

        let target = request
            .uri()
            .path_and_query()
            .map_or("", |target| target.as_str());
        let Some(target) = target
            .strip_prefix(&self.prefix)
            .filter(|target| target.starts_with('/'))
        else {
            return text_response(
                StatusCode::NOT_FOUND,
                "open the whole address that gwctl console has printed",
            );
        };

        let method = request.method().clone();
        let path = target.split('?').next().unwrap_or_default();
        // `Explain` is the only POST operation without side effects.
        let is_read =
            matches!(method, Method::GET | Method::HEAD) || path == Explain::declaration().path;
        if self.is_read_only && !is_read {
            return text_response(
                StatusCode::FORBIDDEN,
                "the console was opened with --read-only",
            );
        }

        // Cross-site links may open the page, but cross-site API requests are refused.
        let site = request.headers().get("sec-fetch-site");
        if !path.starts_with("/console")
            && site.is_some_and(|site| site != "same-origin" && site != "none")
        {
            return text_response(
                StatusCode::FORBIDDEN,
                "only the console itself may use this address",
            );
        }

        let is_session = path == GetSession::declaration().path;
        if is_session && !is_read {
            return text_response(StatusCode::FORBIDDEN, "gwctl console does not use cookies");
        }

        let path = target.to_owned();
        let mut headers = Vec::new();
        if self.is_read_only {
            // Some GET requests return secrets, such as a backup, so the node must check the role.
            headers.push((
                header::HeaderName::from_static(ROLE_HEADER),
                "viewer".to_owned(),
            ));
        }
        for name in FORWARDED_HEADERS {
            if let Some(value) = request
                .headers()
                .get(&name)
                .and_then(|value| value.to_str().ok())
            {
                headers.push((name.clone(), value.to_owned()));
            }
        }

        let Ok(body) = Limited::new(request.into_body(), BODY_BYTES_MAX)
            .collect()
            .await
        else {
            return text_response(
                StatusCode::PAYLOAD_TOO_LARGE,
                "the body is too large, or the connection broke",
            );
        };
        match self
            .client
            .forward(RawCall {
                method,
                path,
                headers,
                body: body.to_bytes(),
            })
            .await
        {
            Ok(response) if is_session => self.add_context_name(response).map(Full::new),
            Ok(response) => response.map(Full::new),
            Err(failure) => text_response(StatusCode::BAD_GATEWAY, &failure.to_string()),
        }
    }

    /// Adds the context name to the session description.
    fn add_context_name(&self, mut response: Response<Bytes>) -> Response<Bytes> {
        let session = serde_json::from_slice::<Session>(response.body());
        let named = session.map(|session| Session {
            context: self.context.clone(),
            ..session
        });
        if let Ok(body) = named.and_then(|session| serde_json::to_vec(&session)) {
            response.headers_mut().remove(header::CONTENT_LENGTH);
            *response.body_mut() = body.into();
        }
        response
    }
}
