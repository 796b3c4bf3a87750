//! Keys, tokens, logins and secrets: who a caller is, and which credentials a target gets.

mod account;
pub(crate) mod any_of;
mod introspect;
pub(crate) mod jwt;
pub(crate) mod login;
mod logins;
mod open_streams;
mod policy_owners;
mod profiles;
mod protected_headers;
mod provider_tokens;
mod secrets;
mod token_issuer;
