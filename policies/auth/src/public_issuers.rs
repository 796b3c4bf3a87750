//! Knows the identity providers at which anybody can get a valid token for any application.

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

/// True if a stranger can't get a token of a public issuer with a chosen value of this claim.
pub(crate) fn identifies_caller(claim: &str) -> bool {
    OWNER_CLAIMS.contains(&claim) || ACCOUNT_CLAIMS.contains(&claim)
}
