//! A self-signed certificate, with a client that trusts it and a server that presents it.

use std::{
    io::{self, BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::Arc,
    thread,
};

use phalanx_tests::http;
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned,
    crypto::aws_lc_rs::default_provider,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject};

type ClientStream = BufReader<StreamOwned<ClientConnection, TcpStream>>;

pub(crate) struct Certificate {
    /// The DNS name or IP address for which it is valid.
    pub(crate) name: &'static str,
    pub(crate) pem: String,
    pub(crate) key: String,
}

impl Certificate {
    pub(crate) fn new(name: &'static str) -> Self {
        let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        Self {
            name,
            pem: made.cert.pem(),
            key: made.signing_key.serialize_pem(),
        }
    }

    fn der(&self) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(self.pem.as_bytes()).unwrap()
    }

    /// Connects to a server. The first request fails unless the server presents this certificate.
    pub(crate) fn connect(&self, server: SocketAddr) -> io::Result<ClientStream> {
        let mut roots = RootCertStore::empty();
        roots.add(self.der()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let config = Arc::new(builder.with_root_certificates(roots).with_no_client_auth());
        let client =
            ClientConnection::new(config, ServerName::try_from(self.name).unwrap()).unwrap();
        Ok(BufReader::new(StreamOwned::new(
            client,
            http::connect(server)?.into_inner(),
        )))
    }

    /// Starts an HTTPS server that answers each request with the name of this certificate.
    pub(crate) fn serve(&self, address: SocketAddr) {
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).unwrap();
        let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()));
        let builder = builder
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let config = Arc::new(builder.with_single_cert(vec![self.der()], key).unwrap());
        let listener = TcpListener::bind(address).unwrap();
        let name = self.name;
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let server = ServerConnection::new(config.clone()).unwrap();
                thread::spawn(move || respond(StreamOwned::new(server, stream), name));
            }
        });
    }
}

/// Answers requests without bodies until the connection ends.
fn respond(stream: StreamOwned<ServerConnection, TcpStream>, body: &str) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    while stream.read_line(&mut line)? > 0 {
        if line == "\r\n" {
            write!(
                stream.get_mut(),
                "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            )?;
            stream.get_mut().flush()?;
        }
        line.clear();
    }
    Ok(())
}
