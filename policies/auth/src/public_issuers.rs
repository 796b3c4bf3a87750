//! Knows the identity providers at which anybody can get a valid token for any application.

use expression::{ParsedExpression, Program, Scope};

/// The issuers that sign tokens for the pipelines of all their customers, with any audience.
pub(crate) const SHARED_ISSUERS: [&str; 2] = [
    "https://token.actions.githubusercontent.com",
    "https://gitlab.com",
];
/// The claims of these issuers that another customer can't get with the same value.
pub(crate) const OWNER_CLAIMS: [&str; 12] = [
    "sub",
    "repository",
    "repository_id",
    "repository_owner",
    "repository_owner_id",
    "workflow_ref",
    "enterprise",
    "enterprise_id",
    "project_id",
    "project_path",
    "namespace_id",
    "namespace_path",
];

/// The further issuers at which anybody can create an account.
const ACCOUNT_ISSUERS: [&str; 7] = [
    "https://accounts.google.com",
    "accounts.google.com",
    "https://appleid.apple.com",
    "https://www.facebook.com",
    "https://agent.buildkite.com",
    "https://app.terraform.io",
    // The tenant of all personal Microsoft accounts.
    "https://login.microsoftonline.com/9188040d-6c67-4c5b-b112-36a304b66dad/v2.0",
];
/// The claims that name a person or an organization, and that a stranger can't choose.
const ACCOUNT_CLAIMS: [&str; 9] = [
    "email",
    "hd",
    "oid",
    "groups",
    "groups_direct",
    "organization_id",
    "organization_slug",
    "terraform_organization_id",
    "terraform_organization_name",
];

/// True if anybody can get a token of this issuer.
pub(crate) fn is_public(issuer: &str) -> bool {
    let issuer = issuer.trim_end_matches('/');
    SHARED_ISSUERS.contains(&issuer) || ACCOUNT_ISSUERS.contains(&issuer)
}

/// True if a condition only holds together with a test of who the caller is.
pub(crate) fn requires_identity(condition: &str, scope: &Scope) -> bool {
    let reads_identity = |test: &str| {
        Program::compile(test, scope).is_ok_and(|program| {
            let mut variables = program.names().iter();
            variables.any(|variable| identifies_caller(variable, test))
        })
    };
    (condition.contains("caller") || condition.contains("claims"))
        && ParsedExpression::new(condition).is_some_and(|parsed| parsed.requires(&reads_identity))
}

/// True if a stranger can't choose a value of this variable that passes the test.
fn identifies_caller(variable: &expression::Name, test: &str) -> bool {
    let is_identity =
        |claim: &str| OWNER_CLAIMS.contains(&claim) || ACCOUNT_CLAIMS.contains(&claim);
    match variable.as_str() {
        "caller.consumer" | "caller.groups" => true,
        "caller.subject" => compares_whole_owner(test),
        "caller.claims" | "claims" => {
            variable.members().any(is_identity) && compares_whole_owner(test)
        }
        _ => false,
    }
}

/// False if a test compares only a part of the owner's name. The owner is at the beginning of a
/// subject, but at the end of an email address.
fn compares_whole_owner(test: &str) -> bool {
    if let Some((_, prefix)) = test.split_once(".startsWith(") {
        return includes_whole_owner(prefix);
    }
    if let Some((value, suffix)) = test.split_once(".endsWith(") {
        let is_subdomain = suffix.trim_start_matches([' ', '\'', '"']).starts_with('.');
        return value.contains("email") && (suffix.contains('@') || is_subdomain);
    }
    !test.contains(".contains(")
}

/// True if a prefix has the separator after the owner, as `repo:acme/` and `organization:acme:` do.
/// `repo:acme` would also match `repo:acme-evil/app`.
pub(crate) fn includes_whole_owner(prefix: &str) -> bool {
    prefix.contains('/') || prefix.matches(':').count() >= 2
}
