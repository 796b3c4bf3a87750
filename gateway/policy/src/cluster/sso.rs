//! Single sign-on for admins. A type that talks to identity providers checks the proofs, and the
//! node creates the tokens (docs/design/operations.md#single-sign-on).

use std::net::IpAddr;

use futures::future::BoxFuture;
use model::{Code, Config, Name, Owner, Sso, cluster::Role, sso::SsoGrant};

/// Checks logins against the `sso` objects of a config. `client` is the sender's address, for
/// limits.
pub trait SingleSignOn: Send + Sync {
    /// Keeps the keys and endpoints of the providers in this config fresh, and forgets all others.
    fn watch(&self, config: &Config);

    /// Returns the login page of a provider, or `None` if its discovery fails.
    fn authorization_url<'a>(
        &'a self,
        sso: &'a Sso,
        client: Option<IpAddr>,
    ) -> BoxFuture<'a, Option<String>>;

    /// Checks a proof, and evaluates the grants. Calls `admit_code` just before a code goes to a
    /// provider.
    ///
    /// # Errors
    /// [`Code::Unauthenticated`] if the proof is refused, and [`Code::Unavailable`] if the provider
    /// fails. [`Code::Exhausted`] if `admit_code` returns false.
    fn verify<'a>(
        &'a self,
        config: &'a Config,
        proof: &'a Proof,
        client: Option<IpAddr>,
        admit_code: &'a (dyn Fn() -> bool + Sync),
    ) -> BoxFuture<'a, Result<Verified, LoginError>>;
}

/// Why a login has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct LoginError {
    /// The class of the error: see [`SingleSignOn::verify`].
    pub code: Code,
    /// The text for unauthenticated clients and the audit log, so it repeats no input.
    pub detail: String,
}

/// What a client shows to log in.
pub enum Proof {
    /// The JWT of a pipeline.
    Jwt {
        /// The name of the `sso`. Without it, `iss` and `aud` select one.
        sso: Option<Name>,
        /// The JWT.
        jwt: String,
    },
    /// The authorization code of a person.
    Code {
        /// The name of the `sso`.
        sso: Name,
        /// The code.
        code: String,
        /// The PKCE verifier.
        verifier: String,
        /// The nonce that the ID token must have.
        nonce: String,
        /// The `redirect_uri` of the authorization request.
        redirect_uri: String,
        /// The parameter `iss` that came with the code (RFC 9207).
        iss: Option<String>,
    },
}

/// A person or pipeline for which a provider has vouched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verified {
    /// The name of the `sso`.
    pub sso: Name,
    /// The claim `email`, or else `sub`. It can have any length and any characters.
    pub who: String,
    /// The grants whose condition is true.
    pub grants: Vec<SsoGrant>,
}

impl Verified {
    /// Returns the highest role that the grants give to a login for this team or for the platform.
    pub fn role(&self, owner: Owner<'_>) -> Option<Role> {
        self.grants
            .iter()
            .filter_map(|grant| grant.role_for(owner))
            .max()
    }
}
