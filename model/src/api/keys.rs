//! Operations on API keys and on the tokens of clients.

use super::{
    CONFIG_WRITE, Created, KeyRequest, NewKey, RevocationRequest, RotateIssuerRequest,
    RotateKeyRequest, WriteResult,
};
use crate::Name;

crate::operations! {
    /// Issue an API key, or import one. A new key is shown only once. If the consumer already has
    /// the imported key, the status is 200.
    IssueKey: POST "/v1/keys", Operator, KeyRequest => 201 | 200 NewKey,
        common = CONFIG_WRITE, creates_secret = true, admits_teams = true;

    /// Rotate an API key. The old key expires after an overlap.
    RotateKey {
        /// The id of the old key.
        pub id: Name,
    }: POST "/v1/keys/{id}/rotate", Operator, RotateKeyRequest => 201 NewKey,
        common = CONFIG_WRITE, creates_secret = true, admits_teams = true;

    /// Revoke tokens that were issued until now.
    RevokeTokens: POST "/v1/revocations", Operator, RevocationRequest => 201 Created,
        common = CONFIG_WRITE;

    /// Rotate the signing key of a token issuer.
    RotateIssuer {
        /// The name of the policy that issues the tokens.
        pub name: Name,
    }: POST "/v1/issuers/{name}/rotate", Admin, RotateIssuerRequest => 200 WriteResult,
        common = CONFIG_WRITE;
}
