//! The policies for authentication and authorization.
//!
//! Each policy type is a module with its name. The types build on these modules, from top to
//! bottom:
//!
//! - `provider`: identity providers, and the thread that sends requests to them.
//! - `token`: JSON Web Tokens and key sets.
//! - `identity`: the shared config fields, and the caller that a credential names.
//! - `credential_source` and `csrf`: where a request has its credential, and whether it may use it.
//! - `public_issuers`: the providers at which anybody can get a token.
//! - `digest_cache`: the cache for tokens and for the answers of other servers.
//! - `routes` and `sentence`: routes for the endpoints of policies, and texts for `route explain`.

#![warn(clippy::too_many_lines)]

mod account;
mod any_of;
mod api_key;
mod authorize;
mod basic;
mod client_certificate;
mod credential_source;
mod csrf;
mod digest_cache;
mod forward_auth;
#[doc(hidden)]
pub mod fuzzing;
mod identity;
mod introspect;
mod jwt;
mod login;
mod provider;
mod public_issuers;
mod reasons;
mod routes;
mod sentence;
#[cfg(test)]
mod testing;
mod token;
mod token_issuer;

use policy::Catalog;

pub use self::{
    account::rotations::{Rotation, Rotations},
    provider::{Providers, logouts::Logout},
};

/// Adds the policy types of this crate to a catalog.
pub fn register(catalog: Catalog) -> Catalog {
    policy::Reason::add(reasons::ALL);
    catalog
        .with::<client_certificate::ClientCertificatePolicy>()
        .with::<api_key::ApiKey>()
        .with::<token_issuer::TokenIssuer>()
        .with::<basic::Basic>()
        .with::<jwt::JwtPolicy>()
        .with::<introspect::IntrospectPolicy>()
        .with::<login::LoginPolicy>()
        .with::<any_of::AnyOf>()
        .with::<forward_auth::ForwardAuthPolicy>()
        .with::<authorize::Authorize>()
        .with::<account::Account>()
}

#[cfg(test)]
static KIT: testkit::Kit = testkit::Kit::new(register);
