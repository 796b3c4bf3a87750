//! The caller of a request, which expressions see as `caller`.

use std::{borrow::Cow, sync::Arc};

use base::clock::Timestamp;
use compact_str::CompactString;
use expression::Value;
use gateway_core::message::reason::Reason;
use model::{Consumer, Name};

use super::revocations;
pub use super::{
    hidden::HiddenCredentials,
    revocations::{TokenGroup, token_group},
};

/// The claims that a provider may mark as unverified, each with the claim that has the mark.
const VERIFIABLE_CLAIMS: [(&str, &str); 2] = [
    ("email", "email_verified"),
    ("phone_number", "phone_number_verified"),
];

/// The claims that can have the id of the client, in the order of preference.
pub(super) const CLIENT_CLAIMS: [&str; 3] = ["client_id", "azp", "appid"];
/// The claims that can have the scopes, in the order of preference.
const SCOPE_CLAIMS: [&str; 2] = ["scope", "scp"];

/// Returns the claims that determine the members of `caller`.
pub fn caller_claims() -> impl Iterator<Item = &'static str> {
    ["iss", "sub"]
        .into_iter()
        .chain(SCOPE_CLAIMS)
        .chain(CLIENT_CLAIMS)
        .chain(VERIFIABLE_CLAIMS.map(|(_, flag)| flag))
}

/// The identity behind a request. Authentication policies set it; limits, logs and later policies
/// read it.
#[derive(Debug, Clone, Default)]
pub struct Caller<'a> {
    /// The consumer in the config. `None` if the caller is identified only by a token.
    pub consumer: Option<Name>,
    /// The groups of the consumer in the order of its config, and then the groups of the token.
    /// All of them are in the config.
    pub groups: Cow<'a, [Name]>,
    /// The id of the API key in the request, or of the key for which its token was issued.
    pub key: Option<CompactString>,
    /// True if the request has that key itself, and not only a token for it.
    pub has_sent_key: bool,
    /// The verified access token of the request, if it has one.
    pub token: Option<Arc<AccessToken>>,
    /// The first policy that has accepted a credential of the request. This is a copy of its name,
    /// because all workers would contend on the reference count of a [`Name`]. Only a name of more
    /// than 24 bytes needs an allocation.
    pub found_by: Option<CompactString>,
    /// True if a policy has checked the credential in `Authorization`. Otherwise it is for the
    /// target.
    pub has_checked_authorization: bool,
    /// The verified credentials that the target does not get.
    pub hidden: HiddenCredentials,
}

/// The claims of a verified token.
#[derive(Debug)]
pub struct AccessToken {
    /// The permissions that the caller was given (`scope` or `scp`).
    pub scopes: Box<[Box<str>]>,
    /// When the token was issued (`iat`), in whole seconds. The epoch if that is not known.
    pub issued_at: Timestamp,
    /// The keys under which a revocation can match this token.
    pub groups: Box<[TokenGroup]>,
    /// The id of the cluster key that protects the token or session. Open streams end when the key
    /// is removed.
    pub rotating_key: Option<CompactString>,
    /// Identifies the password with which the caller was accepted, within this process. Open
    /// streams end when the password changes.
    pub password_version: Option<u64>,
    /// All claims, except [unverified ones](without_unverified).
    pub claims: Value,
}

/// A member of `caller` in expressions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallerFact {
    /// `caller.consumer`: the name of the consumer.
    Consumer,
    /// `caller.groups`: the names of the groups.
    Groups,
    /// `caller.key`: the id of the API key.
    Key,
    /// `caller.issuer`: the claim `iss` of the token.
    Issuer,
    /// `caller.subject`: the claim `sub` of the token.
    Subject,
    /// `caller.client`: the client for which the token was issued.
    Client,
    /// `caller.scopes`: the scopes of the token.
    Scopes,
    /// `caller.claims`: all claims of the token.
    Claims,
}

impl<'a> Caller<'a> {
    /// Records that the caller is this consumer. The groups of the consumer come first.
    ///
    /// # Errors
    /// If the consumer is disabled, or another policy has found a different one.
    pub fn identify(&mut self, name: &Name, consumer: &'a Consumer) -> Result<(), Reason> {
        if consumer.disabled {
            return Err(Reason::ConsumerDisabled);
        }
        if self
            .consumer
            .as_ref()
            .is_some_and(|earlier| earlier != name)
        {
            return Err(Reason::ConsumerDiffers);
        }

        self.consumer = Some(name.clone());
        let earlier_groups = std::mem::replace(&mut self.groups, Cow::Borrowed(&consumer.groups));
        self.add_groups(earlier_groups.iter());
        Ok(())
    }

    /// Adds groups of the config that the caller is in, besides the consumer's groups.
    pub fn add_groups<'n>(&mut self, groups: impl Iterator<Item = &'n Name>) {
        for group in groups {
            if !self.groups.contains(group) {
                self.groups.to_mut().push(group.clone());
            }
        }
    }

    /// Returns an owned copy.
    pub fn detached(&self) -> Caller<'static> {
        Caller {
            consumer: self.consumer.clone(),
            groups: Cow::Owned(self.groups.to_vec()),
            key: self.key.clone(),
            has_sent_key: self.has_sent_key,
            token: self.token.clone(),
            found_by: self.found_by.clone(),
            has_checked_authorization: self.has_checked_authorization,
            hidden: self.hidden.clone(),
        }
    }

    /// Returns the value of a member of `caller`, or `None` if it is unknown.
    pub fn fact(&self, fact: CallerFact) -> Option<Value> {
        let name_to_value = |name: &Name| Value::from(name.as_str());
        match fact {
            CallerFact::Consumer => self.consumer.as_ref().map(name_to_value),
            CallerFact::Groups => Some(self.groups.iter().map(name_to_value).collect()),
            CallerFact::Key => self.key.as_deref().map(Value::from),
            CallerFact::Issuer => self.claim("iss"),
            CallerFact::Subject => self.claim("sub"),
            CallerFact::Client => self.token.as_ref()?.client(),
            CallerFact::Scopes => {
                let scopes = &self.token.as_ref()?.scopes;
                Some(scopes.iter().map(|scope| &**scope).collect())
            }
            CallerFact::Claims => Some(self.token.as_ref()?.claims.clone()),
        }
    }

    fn claim(&self, name: &str) -> Option<Value> {
        self.token.as_ref()?.claims.member(name)
    }
}

impl AccessToken {
    /// Reads the claims of a token of this issuer.
    pub fn new(claims: Value, issuer: &str) -> Self {
        let claims = with_canonical_issuer(without_unverified(claims), issuer);
        let issued_s = claims
            .member("iat")
            .and_then(|value| value.as_double())
            .unwrap_or_default();
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "saturates"
        )]
        let issued_at = Timestamp::from_secs(issued_s as u64);
        let groups = revocations::groups(&claims, issuer);
        Self {
            scopes: read_scopes(&claims),
            issued_at,
            groups,
            rotating_key: None,
            password_version: None,
            claims,
        }
    }

    /// Returns the id of the client for which the token was issued (RFC 9068, section 2.2). Some
    /// providers have other names for it.
    fn client(&self) -> Option<Value> {
        CLIENT_CLAIMS
            .iter()
            .find_map(|name| self.claims.member(name))
    }
}

/// Returns the one name of an issuer. Google's tokens have its URL with or without the scheme.
pub fn canonical_issuer(issuer: &str) -> &str {
    match issuer {
        "accounts.google.com" => "https://accounts.google.com",
        other => other,
    }
}

/// Replaces another form of this issuer in `iss`, so that rules and limits see only one form.
fn with_canonical_issuer(claims: Value, issuer: &str) -> Value {
    let claim = claims.member("iss");
    let claim = claim.as_ref().and_then(Value::as_text);
    let is_other_form =
        claim.is_some_and(|claim| claim != issuer && canonical_issuer(&claim) == issuer);
    if !is_other_form {
        return claims;
    }

    let mut members = claims.members().unwrap_or_default();
    members.retain(|(name, _)| name != "iss");
    members.push(("iss".to_owned(), Value::from(issuer)));
    Value::object(members)
}

/// Removes the email address and the phone number if the provider marks them as unverified (OpenID
/// Connect Core, section 5.1). At many providers, a user can enter the address of somebody else.
pub fn without_unverified(mut claims: Value) -> Value {
    for (claim, flag) in VERIFIABLE_CLAIMS {
        let Some(flag) = claims.member(flag) else {
            continue;
        };
        // Cognito sends the boolean as a string.
        let is_verified = flag
            .to_text()
            .is_some_and(|text| text.eq_ignore_ascii_case("true"));
        if !is_verified {
            let members = claims.members().unwrap_or_default();
            claims = Value::object(members.into_iter().filter(|(name, _)| name != claim));
        }
    }
    claims
}

/// Returns the scopes: a space-separated string (RFC 8693, section 4.2), or a list for some
/// providers.
fn read_scopes(claims: &Value) -> Box<[Box<str>]> {
    let Some(value) = SCOPE_CLAIMS.iter().find_map(|name| claims.member(name)) else {
        return Box::default();
    };
    if let Some(text) = value.as_text() {
        return text.split_ascii_whitespace().map(Box::from).collect();
    }
    let Some(elements) = value.elements() else {
        return Box::default();
    };
    elements
        .iter()
        .filter_map(|scope| Some(scope.as_text()?.into()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_has_no_unverified_email_address_or_phone_number() {
        for claim in ["email", "phone_number"] {
            for (flag, is_kept) in [
                ("true", true),
                (r#""true""#, true),
                ("false", false),
                (r#""false""#, false),
                ("0", false),
                ("null", false),
            ] {
                let json = format!(r#"{{"sub":"7","{claim}":"a","{claim}_verified":{flag}}}"#);
                let token = AccessToken::new(Value::from_json(json).unwrap(), "");
                assert_eq!(
                    token.claims.member(claim).is_some(),
                    is_kept,
                    "{claim}: {flag}"
                );
                assert!(token.claims.member("sub").is_some());
            }
        }
    }

    #[test]
    fn both_forms_of_the_issuer_of_google_are_one_issuer() {
        let long = "https://accounts.google.com";
        let forms = [long, "accounts.google.com"];
        for form in forms {
            let claims = Value::from_json(format!(r#"{{"iss":"{form}"}}"#)).unwrap();
            let token = AccessToken::new(claims, long);
            let issuer = token.claims.member("iss").unwrap();
            assert_eq!(issuer.as_text().as_deref(), Some(long));

            for revoked in forms {
                let group = token_group(revoked, &model::revocation::RevokedTokens::All);
                assert!(token.groups.contains(&group), "{form} {revoked}");
            }
        }
    }

    #[test]
    fn the_scopes_of_a_token_come_from_one_claim() {
        for (claims, want) in [
            (r#"{"scope":"a  b,c"}"#, "a|b,c"),
            (r#"{"scp":["a b",7,"c"]}"#, "a b|c"),
            (r#"{"scope":"a","scp":"b"}"#, "a"),
            (r#"{"scope":{"a":true}}"#, ""),
            (r#"{"roles":["a"]}"#, ""),
        ] {
            let token = AccessToken::new(Value::from_json(claims).unwrap(), "");
            assert_eq!(token.scopes.join("|"), want, "{claims}");
        }
    }
}
