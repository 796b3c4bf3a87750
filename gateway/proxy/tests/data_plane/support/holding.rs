//! Targets that keep requests open for as long as a test wants.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use bytes::Bytes;
use h2::{RecvStream, server::SendResponse};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    sync::{mpsc, watch},
};

use super::{Client, ok, read_request, with_timeout};

/// The beginning of a response that has no end.
pub const EVENT_STREAM: &str =
    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nevent\r\n";

/// Returns an upstream without retries, whose timeouts are longer than any test.
pub fn patient_upstream(target: SocketAddr, protocol: &str) -> Value {
    json!({
        "targets": [{"address": target.to_string()}],
        "protocol": protocol,
        "timeout": {"connect": "5m", "response": "5m"},
        "retry": {"attempts": 0},
    })
}

/// An HTTP/1.1 target. Paths that begin with `/held` get their response after `release`. `/events`
/// gets [`EVENT_STREAM`], which `release` breaks off. All other paths get `hello` at once.
#[derive(Clone)]
pub struct HoldingOrigin {
    address: SocketAddr,
    requests: Arc<AtomicUsize>,
    held: Arc<AtomicUsize>,
    released: watch::Sender<bool>,
}

impl HoldingOrigin {
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let origin = Self {
            address: listener.local_addr().unwrap(),
            requests: Arc::default(),
            held: Arc::default(),
            released: watch::channel(false).0,
        };
        let serving = origin.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serving.clone().serve(stream));
            }
        });
        origin
    }

    pub fn upstream(&self) -> Value {
        patient_upstream(self.address, "http1")
    }

    /// Returns the number of all requests so far.
    pub fn requests(&self) -> usize {
        self.requests.load(SeqCst)
    }

    /// Returns the number of requests that wait for `release`.
    pub fn held(&self) -> usize {
        self.held.load(SeqCst)
    }

    pub fn release(&self) {
        self.released.send_replace(true);
    }

    async fn serve(self, stream: TcpStream) {
        let mut client = Client(BufReader::new(stream));
        while let Some(request) = read_request(&mut client).await {
            self.requests.fetch_add(1, SeqCst);
            let path = request.head.split(' ').nth(1).unwrap_or_default();
            if path == "/events" {
                let _ = client.0.write_all(EVENT_STREAM.as_bytes()).await;
                self.hold(&mut client).await;
                return;
            }
            if path.starts_with("/held") {
                self.hold(&mut client).await;
            }
            let _ = client.0.write_all(ok("hello").as_bytes()).await;
        }
    }

    /// Waits for `release`, or until the gateway closes the connection.
    async fn hold(&self, client: &mut Client) {
        self.held.fetch_add(1, SeqCst);
        let mut released = self.released.subscribe();
        tokio::select! {
            () = async { drop(released.wait_for(|released| *released).await) } => {}
            _ = client.0.read_u8() => {}
        }
        self.held.fetch_sub(1, SeqCst);
    }
}

/// An HTTP/2 target that hands its requests to the test. It takes 64 KiB of a body that is not
/// read.
pub struct ManualOrigin {
    address: SocketAddr,
    requests: mpsc::UnboundedReceiver<ManualRequest>,
}

pub struct ManualRequest {
    body: RecvStream,
    respond: SendResponse<Bytes>,
}

impl ManualOrigin {
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, requests) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Self::serve(stream, sender.clone()));
            }
        });
        Self { address, requests }
    }

    pub fn upstream(&self) -> Value {
        patient_upstream(self.address, "http2")
    }

    /// Waits for the head of the next request.
    pub async fn request(&mut self) -> ManualRequest {
        with_timeout(self.requests.recv()).await.unwrap()
    }

    async fn serve(stream: TcpStream, requests: mpsc::UnboundedSender<ManualRequest>) {
        stream.set_nodelay(true).unwrap();
        let mut server = h2::server::Builder::new();
        server.initial_connection_window_size(1 << 30);
        let Ok(mut connection) = server.handshake::<_, Bytes>(stream).await else {
            return;
        };
        while let Some(Ok((request, respond))) = connection.accept().await {
            let _ = requests.send(ManualRequest {
                body: request.into_body(),
                respond,
            });
        }
    }
}

impl ManualRequest {
    /// Reads the body. Fails unless END_STREAM completes it.
    pub async fn read(&mut self) -> Result<Vec<u8>, h2::Error> {
        let mut all = Vec::new();
        while let Some(data) = with_timeout(self.body.data()).await {
            let data = data?;
            let _ = self.body.flow_control().release_capacity(data.len());
            all.extend_from_slice(&data);
        }
        Ok(all)
    }

    /// Responds with status 200 and this body, without its length. Does nothing after a reset.
    pub fn respond(mut self, body: Bytes) {
        if let Ok(mut sender) = self.respond.send_response(http::Response::new(()), false) {
            let _ = sender.send_data(body, true);
        }
    }
}
