//! People who log in at one node, and use all of them.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use phalanx_tests::{Cluster, http, until_true};
use serde_json::{Value, json};

/// An identity provider. Its codes contain the nonce of the login.
pub(crate) struct Provider {
    address: SocketAddr,
    key: EcdsaKeyPair,
    /// The number of refreshes.
    refreshes: AtomicUsize,
    /// The number of requests for the keys.
    pub(crate) key_fetches: AtomicUsize,
    /// The form of the last request for tokens.
    pub(crate) last_form: Mutex<String>,
}

impl Provider {
    pub(crate) fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let key = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
        let address = listener.local_addr().unwrap();
        let provider = Arc::new(Self {
            address,
            key,
            refreshes: AtomicUsize::new(0),
            key_fetches: AtomicUsize::new(0),
            last_form: Mutex::default(),
        });
        let serving = provider.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let provider = serving.clone();
                thread::spawn(move || provider.serve(BufReader::new(stream)));
            }
        });
        provider
    }

    pub(crate) fn issuer(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns a JWT with these claims.
    pub(crate) fn sign(&self, claims: &Value) -> String {
        let head = json!({"alg": "ES256", "kid": "k", "typ": "JWT"}).to_string();
        let message = format!("{}.{}", encode(head), encode(claims.to_string()));
        let signature = self
            .key
            .sign(&SystemRandom::new(), message.as_bytes())
            .unwrap();
        format!("{message}.{}", encode(signature))
    }

    fn serve(&self, mut stream: BufReader<TcpStream>) {
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if stream.read_line(&mut head).is_ok_and(|length| length > 0) {
                    continue;
                }
                return;
            }

            let length = head
                .to_lowercase()
                .split_once("content-length: ")
                .map_or(0, |(_, rest)| rest.lines().next().unwrap().parse().unwrap());
            let mut form = vec![0; length];
            stream.read_exact(&mut form).unwrap();

            let body = self
                .answer(&head, std::str::from_utf8(&form).unwrap())
                .to_string();
            let answer = format!(
                "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
            stream.get_mut().write_all(answer.as_bytes()).unwrap();
        }
    }

    fn answer(&self, head: &str, form: &str) -> Value {
        let issuer = self.issuer();
        if head.starts_with("GET /.well-known/") {
            return json!({
                "issuer": issuer,
                "jwks_uri": format!("{issuer}/keys"),
                "authorization_endpoint": format!("{issuer}/authorize"),
                "token_endpoint": format!("{issuer}/token"),
            });
        }

        if head.starts_with("GET /keys ") {
            self.key_fetches.fetch_add(1, Relaxed);
            let (x, y) = self.key.public_key().as_ref()[1..].split_at(32);
            return json!({
                "keys": [{"kty": "EC", "crv": "P-256", "kid": "k", "x": encode(x), "y": encode(y)}],
            });
        }

        let now_s = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_secs();
        let mut claims = json!({
            "iss": issuer,
            "aud": "shop",
            "sub": "7f",
            "email": "ann@shop.example",
            "iat": now_s,
            "exp": now_s + 60,
        });

        *self.last_form.lock().unwrap() = form.to_owned();
        // The first tokens must be refreshed at once.
        let (expires_in, number) = match parameter(form, "code") {
            Some(nonce) => {
                claims["nonce"] = nonce.into();
                (0, 0)
            }
            None => (300, self.refreshes.fetch_add(1, Relaxed) + 1),
        };
        json!({
            "id_token": self.sign(&claims),
            "expires_in": expires_in,
            "access_token": format!("access-{number}"),
            "refresh_token": format!("refresh-{number}"),
        })
    }
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Returns a parameter of a query or form whose value needs no decoding.
pub(crate) fn parameter<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    text.split(['?', '&'])
        .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// A browser that is logged in.
struct Browser {
    cookies: BTreeMap<String, String>,
}

impl Browser {
    /// Sends a request to a node. Stores the cookies of the response if it is a redirect.
    fn send(&mut self, node: SocketAddr, path: &str, mode: &str) -> http::Answer {
        let cookies: Vec<String> = self
            .cookies
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let cookies = cookies.join("; ");
        let headers = [
            ("host", "shop.example"),
            ("sec-fetch-mode", mode),
            ("cookie", &cookies),
        ];
        let answer = http::get(node, path, &headers).unwrap();
        if answer.status == 303 {
            for (_, cookie) in answer
                .headers
                .iter()
                .filter(|(name, _)| name == "set-cookie")
            {
                let (name, value) = cookie.split(';').next().unwrap().split_once('=').unwrap();
                self.cookies.insert(name.to_owned(), value.to_owned());
            }
        }
        answer
    }

    fn log_in(provider: &Provider, node: SocketAddr) -> Self {
        let mut browser = Self {
            cookies: BTreeMap::new(),
        };
        let answer = browser.send(node, "/", "navigate");
        assert_eq!(answer.status, 303);

        let to_provider = answer.header("location").unwrap().to_owned();
        let (nonce, state) = ["nonce", "state"]
            .map(|name| parameter(&to_provider, name).unwrap())
            .into();
        let callback = format!(
            "/.auth/shop/callback?code={nonce}&state={state}&iss={}",
            provider.issuer()
        );
        assert_eq!(browser.send(node, &callback, "navigate").status, 303);
        browser
    }
}

#[test]
fn a_session_is_refreshed_once_for_all_nodes_and_ends_on_all_nodes() {
    let cluster = Cluster::form(3);
    let provider = Provider::start();
    let admin = cluster.admin(0);
    admin.must("PUT", "/v1/secrets/idp?wait=all", &json!({"value": "hush"}));

    let document = json!({
        "version": 1,
        "policies": {"shop": {
            "type": "login", "issuer": provider.issuer(), "client": {"id": "shop", "secret": "idp"},
            "forward": "access_token",
        }},
        "routes": {"pages": {"policies": ["shop"], "respond": {"status": 200}}},
    });
    admin.must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );

    let nodes = cluster.proxies(&[0, 1, 2]);
    for node in &nodes {
        // `wait=all` includes the first key for sessions.
        assert_eq!(
            Browser {
                cookies: BTreeMap::new()
            }
            .send(*node, "/", "navigate")
            .status,
            303
        );
    }
    let mut browser = Browser::log_in(&provider, nodes[0]);

    // Many providers end the session if they see a refresh token twice.
    let requests = nodes.iter().cycle().take(300).copied().map(|node| {
        let mut tab = Browser {
            cookies: browser.cookies.clone(),
        };
        thread::spawn(move || tab.send(node, "/", "cors").status)
    });
    let requests: Vec<_> = requests.collect();
    for request in requests {
        assert_eq!(request.join().unwrap(), 200);
    }
    assert_eq!(provider.refreshes.load(Relaxed), 1);

    // A freeze refuses only changes that can give access.
    admin.must("PUT", "/v1/consumers/acme", &json!({}));
    let key = admin.must("POST", "/v1/keys", &json!({"consumer": "acme"}));
    admin.must(
        "PUT",
        "/v1/policies/blocked",
        &json!({"type": "ip", "deny": ["192.0.2.1"]}),
    );
    admin.must("PUT", "/v1/cluster/freeze", &json!({"reason": "incident"}));
    admin.must(
        "PUT",
        "/v1/policies/blocked",
        &json!({"type": "ip", "deny": ["192.0.2.1", "192.0.2.2"]}),
    );
    admin.must(
        "DELETE",
        &format!("/v1/keys/{}", key["id"].as_str().unwrap()),
        &Value::Null,
    );
    admin.must("PUT", "/v1/consumers/acme", &json!({"disabled": true}));
    assert_eq!(
        admin
            .ask("PUT", "/v1/consumers/acme", &json!({"disabled": false}))
            .unwrap()
            .status,
        503
    );

    let cookies = browser.cookies.clone();
    // The provider has no page for logouts, so the gateway shows one.
    assert_eq!(
        browser
            .send(nodes[1], "/.auth/shop/logout", "navigate")
            .status,
        200
    );
    let mut copy = Browser { cookies };
    for &node in &nodes {
        until_true("the node refuses a copy of the cookies", || {
            copy.send(node, "/", "cors").status == 401
        });
    }

    // A logout ends one session, and a rotation of the secrets ends all.
    let mut other = Browser::log_in(&provider, nodes[0]);
    assert_eq!(other.send(nodes[0], "/", "cors").status, 200);
    admin.must("DELETE", "/v1/cluster/freeze", &Value::Null);
    admin.must("POST", "/v1/cluster/rotate-secrets", &Value::Null);
    for node in nodes {
        until_true("the node refuses the session", || {
            other.send(node, "/", "cors").status == 401
        });
    }
}
