//! A gateway that gets one config after the other, and the server behind it.

use std::{
    convert::Infallible,
    net::SocketAddr,
    panic::{self, AssertUnwindSafe},
    sync::{Arc, Mutex, Once},
    time::Duration,
};

use aws_lc_rs::{
    hmac,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use bytes::Bytes;
use gateway_proxy::{Gateway, Registry, Settings};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use model::{
    Config, Kind, Name, Op, Violation,
    config::Secrets,
    document::{self, Document},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
};

use crate::fields::{Field, NAME};

const PEPPER: [u8; 32] = [7; 32];
const SECRET: &str = "0123456789abcdef0123456789abcdef";
/// Some configs delay requests for hours. The test continues without their responses.
const PATIENCE: Duration = Duration::from_secs(1);

/// The panics of all threads.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// A config that has passed the check.
pub(crate) struct Case {
    label: String,
    kind: Kind,
    config: Config,
}

pub(crate) struct Rig {
    gateway: Gateway,
    registry: Registry,
    configs: watch::Sender<Arc<Config>>,
    /// The shared objects, to which the examples refer.
    base: Config,
    examples: Value,
    requests: String,
    pub(crate) failures: Vec<String>,
}

impl Rig {
    pub(crate) async fn start() -> Self {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let print = panic::take_hook();
            panic::set_hook(Box::new(move |panic| {
                // The policy `fault` can inject a panic as a drill.
                if !panic.to_string().ends_with("on purpose") {
                    PANICS.lock().unwrap().push(panic.to_string());
                    print(panic);
                }
            }));
        });

        let (file, mut base, key) = load(start_origin().await);
        let mut examples = file["examples"].clone();
        add_files(&file, &mut base, &mut examples);
        let mut settings = Settings::new("127.0.0.1:0".parse().unwrap());
        settings.options.workers = 1;
        settings.listen_tcp = vec![(Name::new(NAME).unwrap(), settings.listen[0])];

        let (configs, receiver) = watch::channel(Arc::new(base.clone()));
        let registry = Registry::new();
        let gateway =
            Gateway::start(settings, policies_standard::standard(), receiver, &registry).unwrap();
        assert_eq!(gateway.installed().borrow().error, None);

        let requests = requests(&key);
        Self {
            gateway,
            registry,
            configs,
            base,
            examples,
            requests,
            failures: Vec::new(),
        }
    }

    /// Returns the objects in which the field can occur. The last one has no optional fields.
    pub(crate) fn examples(&self, field: &Field) -> Vec<Value> {
        let all = self.examples[field.kind.plural()]
            .as_array()
            .into_iter()
            .flatten()
            .cloned();
        match field.kind {
            Kind::Policy => {
                let of_type = all.filter(|example| example["type"] == field.policy_type);
                of_type
                    .chain([json!({"type": field.policy_type})])
                    .collect()
            }
            _ => all.chain([json!({})]).collect(),
        }
    }

    /// Checks a document with this object as `x`, like the admin API.
    pub(crate) fn check(&mut self, field: &Field, object: &Value) -> Result<Case, Vec<Violation>> {
        let route = match field.kind {
            Kind::Upstream => json!({"upstream": "x"}),
            Kind::Policy if field.policy_type == "account" => {
                json!({"upstream": NAME, "policies": [NAME, "x"]})
            }
            Kind::Policy if field.policy_type != "token-issuer" => {
                json!({"upstream": NAME, "policies": ["x"]})
            }
            _ => json!({"upstream": NAME, "policies": [NAME]}),
        };
        let mut text = json!({"version": 1, "routes": {"x": route}});
        text[field.kind.plural()]["x"] = object.clone();
        let text = text.to_string();
        let value = abbreviate(field.follow(object).last().unwrap());
        let label = format!("{field} = {value} (in a document of {} bytes)", text.len());

        let checked = panic::catch_unwind(AssertUnwindSafe(|| {
            // The valid parts of a document with errors are checked too.
            let (document, mut violations) =
                Document::read_leniently(&text, &self.base, &policies_standard::standard());
            let change = document.change(&self.base);
            violations.extend(model::check::check(
                &self.base,
                &change,
                &policies_standard::standard(),
            ));
            violations.extend(gateway_check::check(
                &policies_standard::standard(),
                &self.base,
                &change,
            ));
            if violations.is_empty() {
                Ok(change)
            } else {
                Err(violations)
            }
        }));
        self.collect_panics(&label);

        let change = checked.unwrap_or(Err(Vec::new()))?;
        let mut config = self.base.clone();
        config.apply(&change);
        Ok(Case {
            label,
            kind: field.kind,
            config,
        })
    }

    /// Like [`Rig::check`], in a config that also has these objects.
    pub(crate) fn check_beside(
        &mut self,
        objects: &[Op],
        field: &Field,
        object: &Value,
    ) -> Result<Case, Vec<Violation>> {
        let extended = self.base.with_ops(objects);
        let base = std::mem::replace(&mut self.base, extended);
        let checked = self.check(field, object);
        self.base = base;
        checked
    }

    /// Installs the config, and sends the requests.
    pub(crate) async fn serve(
        &mut self,
        Case {
            label,
            kind,
            mut config,
        }: Case,
    ) {
        config.revision = self.configs.borrow().revision.next();
        let mut installed = self.gateway.installed();
        installed.mark_unchanged();
        self.configs.send_replace(Arc::new(config));
        assert!(
            installed.changed().await.is_ok(),
            "{label}: the installer has ended"
        );

        if let Some(error) = &installed.borrow().error {
            self.failures
                .push(format!("{label}: passes the check, but {error:.300}"));
        }

        let address = if kind == Kind::TcpRoute {
            self.gateway.addresses_tcp()[0].1
        } else {
            self.gateway.address()
        };
        let exchange = async {
            let mut stream = TcpStream::connect(address).await?;
            stream.write_all(self.requests.as_bytes()).await?;
            stream.read_to_end(&mut Vec::new()).await
        };
        let _ = tokio::time::timeout(PATIENCE, exchange).await;
        self.collect_panics(&label);
    }

    /// Stops the gateway, and returns all failures.
    pub(crate) async fn finish(mut self) -> Vec<String> {
        self.registry.gather();
        self.gateway.drain(Duration::ZERO).await;
        self.failures.append(&mut PANICS.lock().unwrap());
        self.failures
    }

    /// A panic of a background task can also belong to an earlier case.
    fn collect_panics(&mut self, label: &str) {
        let panics = std::mem::take(&mut *PANICS.lock().unwrap());
        self.failures
            .extend(panics.iter().map(|panic| format!("{label}: {panic:.300}")));
    }
}

/// Describes a value in a few words. Printing all of a large value would take a sixth of the time.
fn abbreviate(value: &Value) -> String {
    match value {
        Value::String(text) => format!("\"{text:.60}\""),
        Value::Array(items) => format!("a list of {}", items.len()),
        Value::Object(fields) => format!("a map of {}", fields.len()),
        scalar => scalar.to_string(),
    }
}

/// Returns the content of `examples.yaml`, a config with its shared objects, and an API key.
pub(crate) fn load(origin: SocketAddr) -> (Value, Config, String) {
    let ca = rcgen::generate_simple_self_signed([NAME.to_owned()])
        .unwrap()
        .cert
        .pem();
    let text = std::fs::read_to_string("tests/extremes/examples.yaml").unwrap();
    let text = text.replace("$ORIGIN", &origin.to_string());
    let file = document::parse(&text.replace("$CA", &json!(ca).to_string())).unwrap();
    let key = model::key::generate(&[1; 40]).unwrap();
    let base = shared_objects(&file, &key);
    (file, base, key)
}

/// Returns a token for this subject, which is signed with the shared secret.
pub(crate) fn token(subject: &str) -> String {
    let claims =
        json!({"iss": NAME, "aud": NAME, "azp": NAME, "sub": subject, "exp": 4_000_000_000_u64});
    let [head, claims] =
        [json!({"alg": "HS256"}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let signature = URL_SAFE_NO_PAD.encode(sign(SECRET.as_bytes(), &format!("{head}.{claims}")));
    format!("{head}.{claims}.{signature}")
}

/// Returns GitHub's signature of this body with the shared secret.
pub(crate) fn webhook_signature(body: &str) -> String {
    format!("sha256={}", hex(sign(SECRET.as_bytes(), body).as_ref()))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn sign(key: &[u8], text: &str) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes())
}

/// Returns a config with the shared objects of the file, and with the objects that documents can't
/// have.
fn shared_objects(file: &Value, key: &str) -> Config {
    let mut config = Config::default();
    let mut change = Document::read(&file["shared"].to_string())
        .unwrap()
        .change(&config);
    let mut put = |kind: Kind, name: &str, spec: Value| {
        change.ops.push(Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: document::canonical(&spec),
        });
    };
    let digest = hex(sign(&PEPPER, key).as_ref());
    put(
        Kind::Key,
        NAME,
        json!({"consumer": NAME, "digest": digest, "hint": "abcd", "issued_at_s": 1}),
    );
    put(Kind::Secret, NAME, json!({"value": SECRET}));
    put(
        Kind::Secret,
        "users",
        json!({"value": format!("{NAME}:{key}")}),
    );

    let kubeconfig = json!({
        "current-context": NAME,
        "contexts": [{"name": NAME, "context": {"cluster": NAME}}],
        "clusters": [{"name": NAME, "cluster": {"server": "https://127.0.0.1:1"}}],
    });
    put(
        Kind::Secret,
        "kubeconfig",
        json!({"value": kubeconfig.to_string()}),
    );

    let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let value = hex(pair.to_pkcs8v1().unwrap().as_ref());
    put(
        Kind::RotatingKey,
        NAME,
        json!({"policy": "x", "algorithm": "ES256", "value": value, "used_from_s": 1}),
    );

    let served = rcgen::generate_simple_self_signed([NAME.to_owned()]).unwrap();
    let chain = served.cert.pem();
    let private = served.signing_key.serialize_pem();
    put(
        Kind::Certificate,
        NAME,
        json!({"chain": chain, "key": private}),
    );
    for kind in [Kind::Schema, Kind::RuleSet] {
        for (name, files) in file[kind.plural()].as_object().unwrap() {
            put(
                kind,
                name,
                json!(
                    model::PolicyFiles::pack(&serde_json::from_value(files.clone()).unwrap())
                        .unwrap()
                ),
            );
        }
    }

    config.apply(&change);
    config.cluster_secrets = Some(Secrets::single(PEPPER).into());
    config
}

/// Adds the examples that need a digest, an address list, and a site for the routes.
fn add_files(file: &Value, base: &mut Config, examples: &mut Value) {
    for kind in [Kind::Schema, Kind::RuleSet] {
        let texts = file[kind.plural()][NAME].as_object().unwrap().iter();
        let files =
            Vec::from_iter(texts.map(|(path, text)| (path.as_str(), text.as_str().unwrap())));
        examples[kind.plural()] = json!([testkit::site(base, NAME, json!({}), &files)]);
    }

    let networks = [("networks.txt", "192.0.2.0/24\n")];
    let list = testkit::site(base, NAME, json!({"countries": ["AT"]}), &networks);
    *base = base.with_ops(&[testkit::put(Kind::AddressList, NAME, &list)]);
    examples[Kind::AddressList.plural()] = json!([list]);

    let spec = json!({"fallback": "/index.html", "assets": "/assets", "keep": "1d"});
    let site = testkit::site(
        base,
        NAME,
        spec,
        &[("index.html", "a"), ("assets/a.js", "a")],
    );
    *base = base.with_ops(&[testkit::put(Kind::Site, NAME, &site)]);
    examples[Kind::Site.plural()] = json!([site]);
    let routes = examples[Kind::Route.plural()].as_array_mut().unwrap();
    routes.push(json!({"site": NAME}));
}

/// Returns pipelined requests, with the credentials for all policies.
fn requests(key: &str) -> String {
    let bearer = format!("Authorization: Bearer {}", token(NAME));
    let basic = format!(
        "Authorization: Basic {}",
        STANDARD.encode(format!("{NAME}:{key}"))
    );
    let common = format!(
        "HTTP/1.1\r\nHost: {NAME}\r\nX-Api-Key: {key}\r\nOrigin: https://{NAME}\r\n\
         Accept: text/html, */*\r\n\
         Accept-Encoding: gzip\r\n{NAME}: 1"
    );
    let post = |path: &str, last: &str, body: &str| {
        format!(
            "POST {path} {common}\r\n{basic}\r\nContent-Length: {}\r\n{last}\r\n\r\n{body}",
            body.len()
        )
    };
    let form = "Content-Type: application/x-www-form-urlencoded\r\nConnection: close";
    format!("GET /a?{NAME}=1 {common}\r\n{bearer}\r\n\r\n").repeat(2)
        + &post("/a", "Content-Type: application/json", r#"{"a1":"1"}"#)
        + &post("/.auth/x/token", form, "grant_type=client_credentials")
}

/// Starts a server that is target, sink and identity provider at once.
async fn start_origin() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let url = format!("http://{address}");
    let answer = json!({
        "issuer": url, "jwks_uri": url, "authorization_endpoint": url, "token_endpoint": url,
        "introspection_endpoint": url, "keys": [], "active": true, "sub": NAME, "aud": NAME,
        "access_token": NAME, "token_type": "Bearer", "expires_in": 3_600, "items": [{}, {}],
    });
    let answer = Bytes::from(answer.to_string());
    let respond = move |request: Request<Incoming>| {
        let response = Response::builder()
            .header("content-type", "application/json")
            .header(NAME, "1");
        let response = response.header("last-modified", "Thu, 01 Jan 2015 00:00:00 GMT");
        let response = response.body(Full::new(answer.clone())).unwrap();
        async move {
            let _ = request.into_body().collect().await;
            Ok::<_, Infallible>(response)
        }
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = stream.set_nodelay(true);
            let service = service_fn(respond.clone());
            tokio::spawn(async move {
                let server = auto::Builder::new(TokioExecutor::new());
                let _ = server.serve_connection(TokioIo::new(stream), service).await;
            });
        }
    });
    address
}
