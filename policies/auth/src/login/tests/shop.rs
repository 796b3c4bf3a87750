//! A `login` policy with a browser, a simulated provider, and a clock that the test sets.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use base::clock::Timestamp;
use gateway_proxy::CompiledConfig;
use http::{HeaderMap, HeaderValue, Method, Response, header};
use model::{Config, Kind, Name, Revocation};
use policy::{
    CompiledPolicy, Exchange, PolicyType, Reason, Refusal, ResponseBody, StateMap, Upload, Verdict,
    caller::AccessToken,
    host::{Compiler, HookQueue, take_private_cookies},
    message::matcher,
};
use serde_json::{Value, json};
use testkit::World;
use tokio::runtime::{Builder, Runtime};

use crate::{
    KIT,
    login::{
        LoginPolicy,
        seal::{Purpose, Sealer},
        session::{Rules, Session},
    },
    provider::simulated::{ISSUER, SimulatedProvider, TOKEN_URL, changed},
    reasons,
};

pub(super) const HOST: &str = "shop.example";
pub(super) const SESSION_COOKIE: &str = "__Host-auth-p.1";
pub(super) const NO_SESSION: Outcome = Outcome::Refused(reasons::SESSION_MISSING);
pub(super) const FAILED: Outcome = Outcome::Refused(reasons::LOGIN_FAILED);
pub(super) const UNAVAILABLE: Outcome = Outcome::Refused(Reason::KeysUnavailable);
/// A time that no test reaches.
const FUTURE_S: u64 = 9_000_000_000;

/// What the policy does with a request.
#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    Passed,
    /// A redirect that begins a login.
    ToProvider,
    Redirect(String),
    /// A response with the status 200.
    Answered,
    Refused(Reason),
}

pub(super) struct Shop {
    pub(super) idp: SimulatedProvider,
    pub(super) world: World,
    /// The time of requests. It begins at the real time.
    pub(super) now_s: u64,
    /// The host of requests.
    pub(super) host: &'static str,
    /// The body of the next request.
    pub(super) body: Option<String>,
    /// The cookies of the browser. They never expire, like those that a thief has copied.
    pub(super) cookies: BTreeMap<String, String>,
    /// The headers of the last response.
    pub(super) response: HeaderMap,
    /// The last error page.
    pub(super) page: String,
    /// The headers of the last request, as a target gets them.
    pub(super) forwarded: HeaderMap,
    /// The caller of the last request.
    pub(super) caller: Option<Arc<AccessToken>>,
    policy: Arc<CompiledPolicy>,
    /// Opens only what the active key has sealed.
    sealer: Sealer,
    compiled: CompiledConfig,
    runtime: Runtime,
}

/// Returns the claims of a valid ID token, with these changes.
pub(super) fn claims(changes: &Value) -> Value {
    let valid = json!({
        "iss": ISSUER, "aud": "shop", "exp": FUTURE_S,
        "sub": "ann", "sid": "s1", "email": "ann@shop.example",
    });
    changed(valid, changes)
}

/// Returns a token response without an ID token. A refresh is due after 80 s.
pub(super) fn tokens(name: &str) -> Value {
    json!({
        "access_token": format!("access-{name}"),
        "refresh_token": format!("refresh-{name}"),
        "expires_in": 100,
    })
}

/// Returns a parameter of a URL or a form.
pub(super) fn parameter(text: &str, name: &str) -> String {
    let query = text.split_once('?').map_or(text, |(_, query)| query);
    let value = matcher::parameter(Some(query), name).unwrap();
    String::from_utf8(value.into_owned()).unwrap()
}

fn session_key(policy: &str, used_from_s: u64) -> String {
    let value = format!("{used_from_s:064}");
    json!({"policy": policy, "algorithm": "session", "value": value, "used_from_s": used_from_s})
        .to_string()
}

fn config() -> Config {
    testkit::config(&[
        (Kind::Secret, "idp", r#"{"value": "hush"}"#),
        (Kind::RotatingKey, "active", &session_key("p", 2)),
        (Kind::RotatingKey, "coming", &session_key("p", FUTURE_S)),
        (Kind::RotatingKey, "foreign", &session_key("q", 3)),
        (Kind::RotatingKey, "retired", &session_key("p", 1)),
    ])
}

impl Shop {
    /// Compiles the policy `p` with these additional fields.
    pub(super) fn new(fields: &Value) -> Self {
        let idp = SimulatedProvider::new();
        let mut state = StateMap::default();
        state.insert(idp.providers.clone());

        let config = config();
        let compiler = Compiler {
            node: Some(&state),
            ..Compiler::check(KIT.catalog(), &config)
        };
        let client = json!({"id": "shop", "secret": "idp"});
        let spec = json!({"type": "login", "issuer": ISSUER, "client": client});
        let spec: model::Policy = serde_json::from_str(&changed(spec, fields).to_string()).unwrap();
        let policy = compiler.build(&Name::new("p").unwrap(), &spec).unwrap();

        let key: model::RotatingKey = serde_json::from_str(&session_key("p", 2)).unwrap();
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        Self {
            idp,
            world: World::default(),
            now_s: Timestamp::now().as_secs(),
            host: HOST,
            body: None,
            cookies: BTreeMap::new(),
            response: HeaderMap::new(),
            page: String::new(),
            forwarded: HeaderMap::new(),
            caller: None,
            policy,
            sealer: Sealer::new([&key], ISSUER, "shop"),
            compiled: KIT.compiled_config(),
            runtime: runtime.unwrap(),
        }
    }

    /// Makes this the only revocation of the config.
    pub(super) fn revoke(&mut self, revocation: &Revocation) {
        let doc = serde_json::to_string(revocation).unwrap();
        let config = testkit::config(&[(Kind::Revocation, "v1", &doc)]);
        self.compiled = KIT.compiled_config().install(&config).unwrap();
    }

    /// Gives the browser the session `id`, which begins now. It has the tokens of this response.
    pub(super) fn give_session(&mut self, tokens: &Value) {
        let rules = Rules {
            idle_s: 0,
            max_s: 0,
            claims: None,
            forwards_token: true,
            refreshes: true,
        };
        let id_token = self.idp.sign(&claims(&json!({})));
        let grant = serde_json::from_value(changed(json!({"id_token": id_token}), tokens)).unwrap();
        let session = Session::new("id".to_owned(), grant, &rules, self.now_s).unwrap();

        let json = serde_json::to_vec(&session).unwrap();
        let sealed = self.sealer.seal(Purpose::Session, HOST, self.now_s, &json);
        let value = format!("1{}", sealed.unwrap());
        self.cookies.insert(SESSION_COOKIE.to_owned(), value);
    }

    /// Decrypts the session of the browser, which must fit into one cookie.
    pub(super) fn session(&self) -> Session {
        let sealed = &self.cookies[SESSION_COOKIE][1..];
        let json = self.sealer.open(Purpose::Session, HOST, sealed).unwrap();
        serde_json::from_slice(&json).unwrap()
    }

    /// Returns a claim of the last request's caller.
    pub(super) fn claim(&self, name: &str) -> Option<String> {
        let claim = self.caller.as_ref().unwrap().claims.member(name)?;
        Some(claim.to_text()?.into_owned())
    }

    /// Returns the `Max-Age` with which the last response sets this cookie.
    pub(super) fn max_age_s(&self, name: &str) -> Option<u64> {
        let lines = self.response.get_all(header::SET_COOKIE).iter();
        let line = lines
            .map(|line| line.to_str().unwrap())
            .find(|line| line.starts_with(name))?;
        line.rsplit_once("Max-Age=")?.1.parse().ok()
    }

    /// Returns where the last response redirects to.
    pub(super) fn location(&self) -> String {
        self.response[header::LOCATION].to_str().unwrap().to_owned()
    }

    /// Sends the request of a script.
    pub(super) fn fetch(&mut self) -> Outcome {
        self.send(&Method::GET, "/a", None, &[])
    }

    /// Opens a page.
    pub(super) fn navigate(&mut self, query: Option<&str>) -> Outcome {
        self.send(&Method::GET, "/a", query, &[("sec-fetch-mode", "navigate")])
    }

    /// Begins a login, and returns the URL of the provider's login page.
    pub(super) fn begin_login(&mut self) -> String {
        assert_eq!(self.navigate(None), Outcome::ToProvider);
        self.location()
    }

    /// Lets the provider grant tokens for the login at this URL, with these changes of the claims.
    pub(super) fn grant(&mut self, url: &str, changes: &Value) {
        let valid = claims(&json!({"nonce": parameter(url, "nonce")}));
        let id_token = self.idp.sign(&changed(valid, changes));
        self.grant_id_token(&id_token);
    }

    /// Lets the provider grant this ID token, and the tokens with the name `new`.
    pub(super) fn grant_id_token(&mut self, id_token: &str) {
        let response = changed(tokens("new"), &json!({"id_token": id_token}));
        self.idp.set_response(TOKEN_URL, 200, &response);
    }

    /// Returns from the login page with this URL.
    pub(super) fn call_back(&mut self, url: &str, parameters: &str) -> Outcome {
        let query = format!("state={}&{parameters}", parameter(url, "state"));
        self.send(&Method::GET, "/.auth/p/callback", Some(&query), &[])
    }

    /// Logs in, with these changes of the claims.
    pub(super) fn log_in(&mut self, changes: &Value) {
        let url = self.begin_login();
        self.grant(&url, changes);
        let outcome = self.call_back(&url, "code=c");
        assert_eq!(outcome, Outcome::Redirect("/a".to_owned()));
    }

    pub(super) fn send(
        &mut self,
        method: &'static Method,
        path: &'static str,
        query: Option<&str>,
        headers: &[(&'static str, &'static str)],
    ) -> Outcome {
        let mut hooks = HookQueue::default();
        let request_headers = self.request_headers(headers);
        let run = |exchange: &mut Exchange<'_>| {
            exchange.now = Timestamp::from_secs(self.now_s);
            exchange.method = method;
            exchange.host = self.host;
            exchange.path = path;
            exchange.query = query.map(|query| Cow::Owned(query.to_owned()));
            *exchange.body = self.body.take().map(|body| Upload::from_bytes(body.into()));
            *exchange.headers = request_headers;
            let cookies = take_private_cookies(exchange.headers, LoginPolicy::PRIVATE_COOKIES);
            if let Some(cookies) = cookies {
                exchange.hooks.notes.insert(cookies);
            }

            let mut verdict = self.policy.inner().request(exchange);
            while let Ok(Verdict::Wait(wait)) = verdict {
                let resume = self.runtime.block_on(self.idp.serve(wait));
                verdict = resume(exchange);
            }

            self.forwarded.clone_from(exchange.headers);
            self.caller = exchange.caller.take().and_then(|caller| caller.token);
            std::mem::swap(exchange.hooks, &mut hooks);
            verdict
        };
        let verdict = testkit::with_exchange(&self.world, &self.compiled, run);
        self.receive(verdict, hooks)
    }

    fn request_headers(&self, others: &[(&'static str, &'static str)]) -> HeaderMap {
        let pairs: Vec<String> = self
            .cookies
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, HeaderValue::from_static(self.host));
        let line = base::header_value::from_text(pairs.join("; ")).unwrap();
        headers.insert(header::COOKIE, line);
        for &(name, value) in others {
            headers.insert(name, HeaderValue::from_static(value));
        }
        headers
    }

    /// Stores the response and its cookies.
    fn receive(&mut self, verdict: Result<Verdict, Refusal>, mut hooks: HookQueue) -> Outcome {
        let outcome = match verdict {
            Ok(Verdict::Pass) => {
                let mut response = Response::new(ResponseBody::empty());
                assert!(hooks.next(&mut response).is_none());
                self.response.clone_from(response.headers());
                Outcome::Passed
            }
            Ok(Verdict::Deny(_, response)) => {
                self.response.clone_from(response.headers());
                Outcome::ToProvider
            }
            Ok(Verdict::Respond(response)) => {
                self.response.clone_from(response.headers());
                if response.status().is_redirection() {
                    Outcome::Redirect(self.location())
                } else {
                    Outcome::Answered
                }
            }
            Ok(_) => panic!("the policy asks for a body that it has"),
            Err(refusal) => {
                self.response = refusal.headers.into_iter().collect();
                let (_, page) = refusal.form.and_then(|form| form.body).unzip();
                self.page = String::from_utf8_lossy(&page.unwrap_or_default()).into_owned();
                Outcome::Refused(refusal.reason)
            }
        };

        for line in self.response.get_all(header::SET_COOKIE) {
            let (pair, _) = line.to_str().unwrap().split_once(';').unwrap();
            let (name, value) = pair.split_once('=').unwrap();
            if value.is_empty() {
                self.cookies.remove(name);
            } else {
                self.cookies.insert(name.to_owned(), value.to_owned());
            }
        }
        outcome
    }
}
