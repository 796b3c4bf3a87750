//! Shared code of the data plane's tests: a gateway, a target that records requests, and a client
//! that sends arbitrary bytes.

// Each test binary uses a part of it.
#![allow(dead_code, unreachable_pub)]

pub mod frame_client;
pub mod frames;
pub mod holding;
pub mod http2;
pub mod recorder;
pub mod tcp;
pub mod tls;

use std::{
    net::{Ipv4Addr, SocketAddr},
    os::fd::IntoRawFd,
    sync::{
        Arc, Mutex, Once,
        atomic::{AtomicU16, Ordering::Relaxed},
    },
    time::Duration,
};

use gateway_proxy::{Gateway, Settings};
use model::{Change, Config, Kind, Name, Op, Outcome, document};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpSocket, TcpStream},
    sync::watch,
};
use tracing::subscriber::NoSubscriber;

/// Much longer than anything in the tests takes. A test that waits this long has failed.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A running gateway.
pub struct TestGateway {
    pub inner: Gateway,
    pub registry: gateway_proxy::Registry,
    pub config: watch::Sender<Arc<Config>>,
}

/// Adds these objects to a config, as `[(Kind::Upstream, "a", {..}), ..]`.
pub fn with(config: &Config, objects: &[(Kind, &str, Value)]) -> Config {
    let config = with_any(config, objects);
    assert!(config.unreadable.is_empty(), "{:?}", config.unreadable);
    config
}

/// Like [`with`], but the objects may be unreadable.
pub fn with_any(config: &Config, objects: &[(Kind, &str, Value)]) -> Config {
    let mut config = config.clone();
    let ops = objects.iter().map(|(kind, name, spec)| Op::Put {
        kind: *kind,
        name: Name::new(name).unwrap(),
        doc: document::canonical(spec),
    });
    let change = Change {
        base: config.revision,
        ops: ops.collect(),
    };
    assert!(matches!(
        config.apply(&change),
        Outcome::Applied(_) | Outcome::Unchanged(_)
    ));
    config
}

/// Prepares this process for many tests at once, as `gwnode` prepares its own.
fn prepare_process() {
    // The soft limit of a login shell is often 1,024.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    setrlimit(Resource::Nofile, raised).unwrap();

    // Without a global subscriber, another test can disable an event that a trial listens to.
    tracing::subscriber::set_global_default(NoSubscriber::new()).unwrap();
}

/// Returns the settings of a gateway with one worker. `PHALANX_IO_URING` works as for a node.
pub fn settings() -> Settings {
    static PREPARED: Once = Once::new();
    PREPARED.call_once(prepare_process);

    let mut settings = Settings::new("127.0.0.1:0".parse().unwrap());
    settings.options.workers = 1;
    settings.options.io_uring = match std::env::var("PHALANX_IO_URING").as_deref() {
        Ok("on") => Some(true),
        Ok("off") => Some(false),
        Ok("auto") | Err(_) => None,
        Ok(other) => panic!("PHALANX_IO_URING is `{other}`, but must be `on`, `off` or `auto`"),
    };
    settings
}

pub fn start(settings: Settings, objects: &[(Kind, &str, Value)]) -> TestGateway {
    start_config(settings, with(&Config::default(), objects))
}

pub fn start_config(settings: Settings, config: Config) -> TestGateway {
    let (sender, receiver) = watch::channel(Arc::new(config));
    let registry = gateway_proxy::Registry::new();
    let inner =
        Gateway::start(settings, policies_standard::standard(), receiver, &registry).unwrap();
    TestGateway {
        inner,
        registry,
        config: sender,
    }
}

/// Starts a gateway whose only route forwards everything to this target.
pub fn start_with_target(target: SocketAddr) -> TestGateway {
    start_with_upstream(
        settings(),
        serde_json::json!({"targets": [{"address": target.to_string()}]}),
    )
}

pub fn start_with_upstream(settings: Settings, upstream: Value) -> TestGateway {
    let route = serde_json::json!({"upstream": "u"});
    start(
        settings,
        &[(Kind::Upstream, "u", upstream), (Kind::Route, "r", route)],
    )
}

impl TestGateway {
    pub fn cache(&self) -> Arc<policies_cache::NodeCache> {
        self.inner.policy_state().get().unwrap()
    }

    pub fn attacks(&self) -> Arc<policies_waf::AttackLog> {
        self.inner.policy_state().get().unwrap()
    }

    /// Changes these objects, and waits until the gateway uses them.
    pub async fn put(&self, objects: &[(Kind, &str, Value)]) {
        let config = with(&self.config.borrow().clone(), objects);
        self.install(config).await;
    }

    /// Replaces the config, and waits until the gateway uses it.
    pub async fn install(&self, config: Config) {
        let revision = config.revision;
        self.config.send_replace(Arc::new(config));
        let installed = self.inner.installed();
        wait_until(|| installed.borrow().revision == revision).await;
    }

    pub async fn client(&self) -> Client {
        Client::connect(self.inner.address()).await
    }

    /// Sends the bytes on a new connection and reads until its end.
    pub async fn send(&self, bytes: impl AsRef<[u8]>) -> String {
        let mut client = self.client().await;
        client.write(bytes).await;
        client.rest().await
    }

    pub fn metric(&self, line: &str) -> Option<f64> {
        let text = prometheus::TextEncoder::new()
            .encode_to_string(&self.registry.gather())
            .unwrap();
        text.lines()
            .find_map(|found| found.strip_prefix(line)?.trim().parse().ok())
    }
}

/// A client that sends arbitrary bytes.
pub struct Client(pub BufReader<TcpStream>);

/// A received response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceivedResponse {
    pub status: u16,
    pub head: String,
    pub body: String,
}

impl Client {
    pub async fn connect(address: SocketAddr) -> Self {
        Self(BufReader::new(TcpStream::connect(address).await.unwrap()))
    }

    pub async fn write(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.get_mut().write_all(bytes.as_ref()).await.unwrap();
    }

    /// Reads until the connection ends, with or without an error.
    pub async fn rest(&mut self) -> String {
        String::from_utf8(self.rest_bytes().await).unwrap()
    }

    pub async fn rest_bytes(&mut self) -> Vec<u8> {
        let mut all = Vec::new();
        let _ = with_timeout(self.0.read_to_end(&mut all)).await;
        all
    }

    pub async fn line(&mut self) -> String {
        let mut line = String::new();
        with_timeout(self.0.read_line(&mut line)).await.unwrap();
        line
    }

    pub async fn head(&mut self) -> String {
        let mut head = String::new();
        loop {
            let line = self.line().await;
            head.push_str(&line);
            if line.is_empty() || line == "\r\n" {
                return head;
            }
        }
    }

    /// Reads a response that has a Content-Length or no body.
    pub async fn response(&mut self) -> ReceivedResponse {
        let head = self.head().await;
        let status = head
            .split(' ')
            .nth(1)
            .and_then(|status| status.parse().ok());
        let length = header(&head, "content-length").map_or(0, |length| length.parse().unwrap());
        let mut body = vec![0; length];
        with_timeout(self.0.read_exact(&mut body)).await.unwrap();
        let status = status.unwrap_or_else(|| panic!("no response: {head:?}"));
        ReceivedResponse {
            status,
            head,
            body: String::from_utf8(body).unwrap(),
        }
    }

    pub async fn exact(&mut self, text: &str) {
        let mut bytes = vec![0; text.len()];
        with_timeout(self.0.read_exact(&mut bytes)).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&bytes), text);
    }
}

pub async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future)
        .await
        .expect("nothing came in a long time")
}

/// Returns an address on which nothing listens. The socket stays open until the test program ends,
/// so that no other test gets the port.
pub fn unused_address() -> SocketAddr {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    let _open = socket.into_raw_fd();
    address
}

/// Returns a loopback address that no other origin has had. A gateway stops only some time after
/// its test, and may send health checks and retries to a port that Linux has given out again.
fn own_loopback_address() -> Ipv4Addr {
    static NEXT: AtomicU16 = AtomicU16::new(1);
    let [high, low] = NEXT.fetch_add(1, Relaxed).to_be_bytes();
    let [process, ..] = std::process::id().to_le_bytes();
    Ipv4Addr::new(127, process | 0x80, high, low)
}

/// Waits until the condition is true.
pub async fn wait_until(mut condition: impl FnMut() -> bool) {
    with_timeout(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

/// Returns the first value of this header, whose name can be in any case.
pub fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| {
        let (found, value) = line.split_once(':')?;
        found.eq_ignore_ascii_case(name).then(|| value.trim())
    })
}

pub fn status(response: &str) -> &str {
    response.split(' ').nth(1).unwrap_or_default()
}

/// A request that an origin has received.
#[derive(Debug, Clone, Default)]
pub struct ReceivedRequest {
    pub head: String,
    pub body: String,
}

/// A server that records requests and sends configurable responses.
#[derive(Clone)]
pub struct Origin {
    pub address: SocketAddr,
    pub requests: Arc<Mutex<Vec<ReceivedRequest>>>,
}

impl Origin {
    /// Responds to all requests with status 200 and this body.
    pub async fn with_body(body: &'static str) -> Self {
        Self::with_response(move |_| ok(body)).await
    }

    /// Responds with the bytes that `respond` returns. If there are none, closes the connection.
    pub async fn with_response(
        respond: impl Fn(&ReceivedRequest) -> String + Send + Sync + 'static,
    ) -> Self {
        Self::at(own_loopback_address(), respond).await
    }

    /// Like [`Self::with_response`], at this IP address.
    pub async fn at(
        host: Ipv4Addr,
        respond: impl Fn(&ReceivedRequest) -> String + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind((host, 0)).await.unwrap();
        let origin = Self {
            address: listener.local_addr().unwrap(),
            requests: Arc::default(),
        };
        let requests = origin.requests.clone();
        let respond = Arc::new(respond);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let requests = requests.clone();
                let respond = respond.clone();
                tokio::spawn(async move {
                    let mut client = Client(BufReader::new(stream));
                    while let Some(request) = read_request(&mut client).await {
                        let response = respond(&request);
                        requests.lock().unwrap().push(request);
                        if response.is_empty()
                            || client
                                .0
                                .get_mut()
                                .write_all(response.as_bytes())
                                .await
                                .is_err()
                        {
                            return;
                        }
                    }
                });
            }
        });
        origin
    }

    pub fn count(&self) -> usize {
        self.requests.lock().unwrap().len()
    }

    pub fn last(&self) -> ReceivedRequest {
        self.requests
            .lock()
            .unwrap()
            .last()
            .cloned()
            .unwrap_or_default()
    }
}

pub fn ok(body: &str) -> String {
    format!(
        "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Reads a request. Chunked bodies keep their framing.
async fn read_request(client: &mut Client) -> Option<ReceivedRequest> {
    let mut head = String::new();
    loop {
        let mut line = String::new();
        if client.0.read_line(&mut line).await.ok()? == 0 {
            return None;
        }
        head.push_str(&line);
        if line == "\r\n" {
            break;
        }
    }

    let mut body = String::new();
    if header(&head, "transfer-encoding").is_some() {
        while !(body.ends_with("\r\n\r\n")
            && (body.starts_with("0\r\n") || body.contains("\r\n0\r\n")))
        {
            if client.0.read_line(&mut body).await.ok()? == 0 {
                return None;
            }
        }
    } else if let Some(length) = header(&head, "content-length") {
        let mut bytes = vec![0; length.parse().ok()?];
        client.0.read_exact(&mut bytes).await.ok()?;
        body = String::from_utf8_lossy(&bytes).into_owned();
    }
    Some(ReceivedRequest { head, body })
}
