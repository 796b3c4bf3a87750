//! TLS: certificates of the gateway, session tickets, and the certificates of clients and targets.

pub(crate) mod certificate;
pub(crate) mod certificates;
pub(crate) mod challenges;
pub(crate) mod client;
pub(crate) mod distinguished_name;
pub(crate) mod roots;
pub(crate) mod tickets;
pub(crate) mod verify;

use tickets::ClientAuthContext;

pub use certificate::CertificateInfo;
pub use challenges::{ChallengeAnswer, Challenges};
pub use client::ClientCertificate;

/// The result of a TLS handshake.
#[derive(Debug)]
pub(crate) struct Handshake {
    /// The requirements for client certificates that applied to the handshake.
    pub(crate) context: ClientAuthContext,
    /// The client's certificate, if it sent one.
    pub(crate) client: Option<Box<ClientCertificate>>,
}
