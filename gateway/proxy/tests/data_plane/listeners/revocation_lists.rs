//! Revocation lists for client certificates: in handshakes, resumed sessions and open connections.

use std::sync::Arc;

use hyper_util::rt::{TokioExecutor, TokioIo};
use model::Kind;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, IsCa, Issuer,
    KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};
use rustls::{ClientConfig, HandshakeKind};
use rustls_pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpListener,
};

use crate::{
    client::{
        TestCertificate, client_config_with_certificate, connect_with, get, read_response,
        self_signed,
    },
    support::{TestGateway, settings, start, status, with_timeout},
};

/// The serial number that the list revokes, and one that stays valid.
const SERIALS: [u64; 2] = [7, 8];

/// A gateway whose hosts `shop.example` and `blog.example` trust the same CA.
struct Rig {
    gateway: TestGateway,
    server: TestCertificate,
    ca: String,
    issuer: Issuer<'static, KeyPair>,
    /// The target of the path `/events`.
    target: TcpListener,
}

impl Rig {
    async fn start() -> Self {
        let mut params = CertificateParams::default();
        let key = KeyPair::generate().unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = params.self_signed(&key).unwrap().pem();
        let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut settings = settings();
        settings.listen_tls = vec!["127.0.0.1:0".parse().unwrap()];

        let objects = [
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": target.local_addr().unwrap().to_string()}]}),
            ),
            (
                Kind::Route,
                "events",
                json!({"match": [{"path": {"prefix": "/events"}}], "upstream": "u"}),
            ),
            (
                Kind::Route,
                "all",
                json!({"match": [{"path": {"prefix": "/"}}], "respond": {"status": 204}}),
            ),
        ];
        let gateway = start(settings, &objects);
        gateway.config.send_modify(|config| {
            let config = Arc::make_mut(config);
            config.cluster_secrets = Some(Arc::new(model::config::Secrets::single([7; 32])));
            config.revision = config.revision.next();
        });

        let server = self_signed(&["shop.example", "blog.example"]);
        let rig = Self {
            gateway,
            server,
            ca,
            issuer: Issuer::new(params, key),
            target,
        };
        rig.gateway
            .put(&[rig.certificate("shop", ""), rig.certificate("blog", "")])
            .await;
        rig
    }

    fn certificate(&self, name: &'static str, crl: &str) -> (Kind, &'static str, Value) {
        let mut spec = self.server.spec();
        spec["hosts"] = json!([format!("{name}.example")]);
        spec["client"] = json!({"ca": self.ca, "crl": crl});
        (Kind::Certificate, name, spec)
    }

    fn client(&self, serial: u64, protocol: &str) -> Arc<ClientConfig> {
        let mut params = CertificateParams::default();
        let key = KeyPair::generate().unwrap();
        params.serial_number = Some(serial.into());
        let own = params.signed_by(&key, &self.issuer).unwrap().der().clone();
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let mut config = client_config_with_certificate(&self.server, (own, key));
        config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
        Arc::new(config)
    }

    /// Gives only this certificate a list with the first serial number.
    async fn revoke(&self, name: &'static str) {
        let entry = RevokedCertParams {
            serial_number: SERIALS[0].into(),
            revocation_time: date_time_ymd(2000, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2000, 1, 1),
            next_update: date_time_ymd(2000, 1, 2),
            crl_number: 1_u64.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![entry],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).unwrap().pem().unwrap();
        self.gateway.put(&[self.certificate(name, &list)]).await;
    }
}

/// Reads up to and including `end`. Returns `None` if the connection ends first.
async fn read_until(stream: &mut (impl AsyncRead + Unpin), end: &str) -> Option<String> {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(char::from(with_timeout(stream.read_u8()).await.ok()?));
    }
    Some(text)
}

/// Returns the status of a request, or an empty text if the connection fails.
async fn ask(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), host: &str) -> String {
    let _ = stream
        .write_all(format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n").as_bytes())
        .await;
    status(&read_until(stream, "\r\n\r\n").await.unwrap_or_default()).to_owned()
}

#[tokio::test]
async fn only_the_revoked_client_loses_its_connections_and_sessions() {
    for (serial, open_status, new_status) in [(SERIALS[0], 421_u16, ""), (SERIALS[1], 204, "204")] {
        let rig = Rig::start().await;
        let http1 = rig.client(serial, "http/1.1");
        let http2 = rig.client(serial, "h2");
        let connect = |host: &'static str| connect_with(rig.gateway.tls(), host, http1.clone());
        let mut full = connect("shop.example").await.unwrap();
        assert_eq!(ask(&mut full, "shop.example").await, "204");

        let mut resumed = connect("shop.example").await.unwrap();
        assert_eq!(ask(&mut resumed, "shop.example").await, "204");
        assert_eq!(
            resumed.get_ref().1.handshake_kind(),
            Some(HandshakeKind::Resumed)
        );

        let stream = TokioIo::new(
            connect_with(rig.gateway.tls(), "shop.example", http2)
                .await
                .unwrap(),
        );
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), stream)
                .await
                .unwrap();
        tokio::spawn(connection);
        assert_eq!(
            read_response(sender.send_request(get("https://shop.example/")))
                .await
                .0
                .status,
            204
        );

        rig.revoke("shop").await;
        assert_eq!(
            ask(&mut full, "shop.example").await,
            open_status.to_string()
        );
        assert_eq!(
            ask(&mut resumed, "blog.example").await,
            open_status.to_string()
        );

        let (head, _) = read_response(sender.send_request(get("https://shop.example/"))).await;
        assert_eq!(head.status, open_status);
        assert_eq!(
            ask(&mut connect("shop.example").await.unwrap(), "shop.example").await,
            new_status
        );

        let mut other = connect("blog.example").await.unwrap();
        assert_eq!(
            ask(&mut other, "blog.example").await,
            open_status.to_string(),
            "the CA is the same"
        );
    }
}

#[tokio::test]
async fn only_the_stream_of_the_revoked_client_ends() {
    let rig = Rig::start().await;
    let mut streams = Vec::new();
    for serial in SERIALS {
        let config = rig.client(serial, "http/1.1");
        let mut client = connect_with(rig.gateway.tls(), "shop.example", config)
            .await
            .unwrap();
        client
            .write_all(b"GET /events HTTP/1.1\r\nHost: shop.example\r\n\r\n")
            .await
            .unwrap();
        let (mut target, _) = with_timeout(rig.target.accept()).await.unwrap();
        read_until(&mut target, "\r\n\r\n").await.unwrap();
        let response = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n";
        target.write_all(response).await.unwrap();
        read_until(&mut client, "first").await.unwrap();
        streams.push((client, target));
    }

    // The streams have never used this certificate, as after a replacement of `shop`.
    rig.revoke("blog").await;
    assert_eq!(read_until(&mut streams[0].0, "second").await, None);
    streams[1].1.write_all(b"6\r\nsecond\r\n").await.unwrap();
    assert!(read_until(&mut streams[1].0, "second").await.is_some());
}
