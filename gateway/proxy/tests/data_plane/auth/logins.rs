//! Logins that authenticate a connection instead of a request, such as NTLM (RFC 4559). No client
//! may ever use the login of another client, and each client keeps its own.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use crate::support::{
    Client, Origin, ReceivedResponse, TestGateway, header,
    http2::Http2Origin,
    ok, settings, start, start_with_upstream,
    tls::{self, Ca, TlsOrigin},
    wait_until, with_timeout,
};
use http::{Request, Response, Version};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use model::Kind;
use rustls::version::TLS13;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncWriteExt, BufReader},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;

/// A target with logins as in NTLM: a message with the name of the user, a challenge, and a
/// response to the challenge, all on the same connection. Afterwards, every request on the
/// connection is a request of that user.
#[derive(Clone)]
struct LoginTarget {
    address: SocketAddr,
    /// The number of open connections.
    open: Arc<AtomicUsize>,
}

impl LoginTarget {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = Self {
            address: listener.local_addr().unwrap(),
            open: Arc::default(),
        };
        let open = target.open.clone();
        tokio::spawn(async move {
            let mut number = 0;
            while let Ok((stream, _)) = listener.accept().await {
                number += 1;
                let challenge = format!("c{number}");
                let open = open.clone();
                open.fetch_add(1, SeqCst);
                tokio::spawn(async move {
                    serve(Client(BufReader::new(stream)), &challenge).await;
                    open.fetch_sub(1, SeqCst);
                });
            }
        });
        target
    }

    fn spec(&self) -> Value {
        json!({"address": self.address.to_string()})
    }

    fn upstream(&self) -> Value {
        json!({"targets": [self.spec()]})
    }
}

async fn serve(mut client: Client, challenge: &str) {
    let mut user: Option<String> = None;
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            match tokio::io::AsyncBufReadExt::read_line(&mut client.0, &mut head).await {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }

        let login = header(&head, "authorization").and_then(|value| value.strip_prefix("NTLM "));
        let response = match (
            login
                .map(|login| login.split(' ').collect::<Vec<_>>())
                .as_deref(),
            &user,
        ) {
            (Some(["hello"]), _) => {
                format!(
                    "HTTP/1.1 401 No\r\nWWW-Authenticate: NTLM {challenge}\r\n\
                     Content-Length: 0\r\n\r\n"
                )
            }
            (Some([name, response]), _) if response == &challenge => {
                user = Some((*name).to_owned());
                ok(name)
            }
            (None, Some(user)) if header(&head, "upgrade").is_some() => {
                format!("HTTP/1.1 101 Yes\r\nConnection: upgrade\r\nUpgrade: chat\r\n\r\n{user}\n")
            }
            (None, Some(user)) => ok(user),
            _ => {
                "HTTP/1.1 401 No\r\nWWW-Authenticate: Negotiate, NTLM\r\nContent-Length: 0\r\n\r\n"
                    .to_owned()
            }
        };
        if client
            .0
            .get_mut()
            .write_all(response.as_bytes())
            .await
            .is_err()
        {
            return;
        }
    }
}

async fn ask(client: &mut Client, more: &str) -> ReceivedResponse {
    client
        .write(format!("GET / HTTP/1.1\r\nHost: a\r\n{more}\r\n"))
        .await;
    client.response().await
}

/// Logs in like a browser: a request without a login first, then two requests with messages.
async fn log_in(client: &mut Client, user: &str) {
    assert_eq!(ask(client, "").await.status, 401);
    let challenged = ask(client, "Authorization: NTLM hello\r\n").await;
    let challenge = header(&challenged.head, "www-authenticate")
        .unwrap()
        .strip_prefix("NTLM ")
        .unwrap();
    let response = ask(
        client,
        &format!("Authorization: NTLM {user} {challenge}\r\n"),
    )
    .await;
    assert_eq!((response.status, response.body.as_str()), (200, user));
}

/// Checks that several clients keep their logins, and that clients without a login get none.
async fn keeps_clients_apart(gateway: &TestGateway) {
    let mut clients = Vec::new();
    for user in ["alice", "bob", "carol", "dave"] {
        let mut client = gateway.client().await;
        log_in(&mut client, user).await;
        clients.push((client, user));
        for _ in 0..4 {
            let mut stranger = gateway.client().await;
            assert_eq!(ask(&mut stranger, "").await.status, 401);
            assert_eq!(ask(&mut stranger, "").await.status, 401);
            for (client, user) in &mut clients {
                assert_eq!(ask(client, "").await.body, *user);
            }
        }
    }
}

#[tokio::test]
async fn a_login_serves_only_its_own_client_until_it_disconnects() {
    let target = LoginTarget::start().await;
    let gateway = start_with_upstream(settings(), target.upstream());
    keeps_clients_apart(&gateway).await;
    wait_until(|| target.open.load(SeqCst) == 0).await;
}

#[tokio::test]
async fn a_login_stays_at_its_target_and_upstream() {
    let one = LoginTarget::start().await;
    let two = LoginTarget::start().await;
    let three = LoginTarget::start().await;
    let four = LoginTarget::start().await;
    let upstream = |one: &LoginTarget, two: &LoginTarget| {
        let hedge = json!({"after": "1ms"});
        json!({"targets": [one.spec(), two.spec()], "hedge": hedge, "retry": {"attempts": 2}})
    };
    let gateway = start(
        settings(),
        &[
            (Kind::Upstream, "u", upstream(&one, &two)),
            (Kind::Upstream, "v", upstream(&three, &four)),
            (
                Kind::Route,
                "r",
                json!({"upstreams": [{"upstream": "u"}, {"upstream": "v"}]}),
            ),
        ],
    );
    keeps_clients_apart(&gateway).await;
}

#[tokio::test]
async fn an_upgrade_uses_the_login_of_its_client() {
    let target = LoginTarget::start().await;
    let gateway = start_with_upstream(settings(), target.upstream());
    let mut client = gateway.client().await;
    log_in(&mut client, "alice").await;
    client
        .write("GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: chat\r\n\r\n")
        .await;
    assert!(client.head().await.starts_with("HTTP/1.1 101 "));
    assert_eq!(client.line().await, "alice\n");
}

#[tokio::test]
async fn a_login_without_requests_makes_room_where_connections_are_limited() {
    let target = LoginTarget::start().await;
    let mut upstream = target.upstream();
    upstream["limits"] = json!({"connections": 1});
    let gateway = start_with_upstream(settings(), upstream);
    let mut client = gateway.client().await;
    log_in(&mut client, "alice").await;

    let mut stranger = gateway.client().await;
    assert_eq!(with_timeout(ask(&mut stranger, "")).await.status, 401);
    drop(stranger);
    assert_eq!(
        with_timeout(ask(&mut client, "")).await.status,
        401,
        "the login has gone with its connection"
    );
    log_in(&mut client, "alice").await;
}

#[tokio::test]
async fn clients_that_keep_logging_in_leave_places_to_others() {
    let target = LoginTarget::start().await;
    let mut upstream = target.upstream();
    upstream["limits"] = json!({"connections": 4});
    let gateway = start_with_upstream(settings(), upstream);
    for _ in 0..4 {
        let mut client = gateway.client().await;
        assert_eq!(
            ask(&mut client, "Authorization: NTLM hello\r\n")
                .await
                .status,
            401
        );
        tokio::spawn(async move {
            loop {
                ask(&mut client, "Authorization: NTLM hello\r\n").await;
            }
        });
    }

    for _ in 0..10 {
        assert_eq!(ask(&mut gateway.client().await, "").await.status, 401);
    }
}

#[tokio::test]
async fn a_login_serves_one_client_of_a_proxy_that_shares_its_connections() {
    let target = LoginTarget::start().await;
    let mut settings = settings();
    settings.options.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    let gateway = start_with_upstream(settings, target.upstream());
    let mut proxy = gateway.client().await;
    let alice = "X-Forwarded-For: 192.0.2.1\r\n";
    let bob = "X-Forwarded-For: 192.0.2.2\r\n";
    let challenged = ask(&mut proxy, &format!("{alice}Authorization: NTLM hello\r\n")).await;
    let challenge = header(&challenged.head, "www-authenticate")
        .unwrap()
        .strip_prefix("NTLM ")
        .unwrap();
    let login = format!("{alice}Authorization: NTLM alice {challenge}\r\n");
    assert_eq!(ask(&mut proxy, &login).await.body, "alice");
    assert_eq!(ask(&mut proxy, bob).await.status, 401);
    assert_eq!(ask(&mut proxy, alice).await.body, "alice");
}

#[tokio::test]
async fn a_mirror_gets_no_logins() {
    let target = LoginTarget::start().await;
    let copies = Origin::with_body("").await;
    let gateway = start(
        settings(),
        &[
            (Kind::Upstream, "u", target.upstream()),
            (
                Kind::Upstream,
                "copies",
                json!({"targets": [{"address": copies.address.to_string()}]}),
            ),
            (
                Kind::Route,
                "r",
                json!({"upstream": "u", "mirror": [{"upstream": "copies"}]}),
            ),
        ],
    );
    let mut client = gateway.client().await;
    log_in(&mut client, "alice").await;
    assert_eq!(ask(&mut client, "").await.body, "alice");

    wait_until(|| copies.count() == 2).await;
    assert!(
        copies
            .requests
            .lock()
            .unwrap()
            .iter()
            .all(|got| header(&got.head, "authorization").is_none())
    );
}

#[tokio::test]
async fn a_login_over_http2_has_a_connection_of_its_own() {
    let target = Http2Origin::start(100).await;
    let upstream =
        json!({"targets": [{"address": target.address.to_string()}], "protocol": "http2"});
    let gateway = start_with_upstream(settings(), upstream);
    let mut alice = gateway.client().await;
    let mut bob = gateway.client().await;
    let mut stranger = gateway.client().await;
    let login = "Authorization: Negotiate YII=\r\n";
    for (client, more, connections) in [
        (&mut stranger, "", 1),
        (&mut alice, login, 2),
        (&mut bob, login, 3),
    ] {
        client
            .write(format!("GET / HTTP/1.1\r\nHost: a\r\n{more}\r\n"))
            .await;
        assert!(client.head().await.starts_with("HTTP/1.1 200 "));
        assert_eq!(target.connections.load(SeqCst), connections);
    }
}

#[tokio::test]
async fn a_login_uses_http1_if_the_target_speaks_both() {
    let ca = Ca::new();
    let mut config = tls::server(&ca, &["localhost"], &[&TLS13]);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let target = TlsOrigin::start(config).await;
    let upstream = json!({
        "targets": [{"address": target.address.to_string()}],
        "protocol": "auto",
        "tls": {"ca": ca.pem, "sni": "localhost"},
    });
    let gateway = start_with_upstream(settings(), upstream);
    let mut client = gateway.client().await;
    let spoken = |response: ReceivedResponse| response.body.lines().next().unwrap().to_owned();
    assert!(spoken(ask(&mut client, "").await).ends_with("HTTP/2.0"));
    assert!(
        spoken(ask(&mut client, "Authorization: Negotiate YII=\r\n").await).ends_with("HTTP/1.1")
    );
    assert!(spoken(ask(&mut client, "").await).ends_with("HTTP/1.1"));
    let mut stranger = gateway.client().await;
    assert!(spoken(ask(&mut stranger, "").await).ends_with("HTTP/2.0"));
}

#[tokio::test]
async fn a_request_that_needs_http1_is_sent_again_over_it() {
    let ca = Ca::new();
    let mut config = tls::server(&ca, &["localhost"], &[&TLS13]);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let stream = TokioIo::new(acceptor.accept(stream).await.unwrap());
                // IIS responds like this if a login is necessary.
                let service = service_fn(|request: Request<Incoming>| {
                    std::future::ready(match request.version() {
                        Version::HTTP_2 => Err(h2::Error::from(h2::Reason::HTTP_1_1_REQUIRED)),
                        _ => Ok(Response::new(request.into_body())),
                    })
                });
                let server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
                let _ = server.serve_connection(stream, service).await;
            });
        }
    });

    let tls = json!({"ca": ca.pem, "sni": "localhost"});
    let gateway = start_with_upstream(
        settings(),
        json!({"targets": [{"address": address}], "protocol": "auto", "tls": tls}),
    );
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello")
        .await;

    let head = client.head().await;
    assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    client
        .exact(if header(&head, "content-length").is_some() {
            "hello"
        } else {
            "5\r\nhello\r\n"
        })
        .await;
}
