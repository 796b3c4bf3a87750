//! The responses for refused access tokens (RFC 6750, section 3).

use http::{HeaderValue, header};
use model::Code;
use policy::{Reason, Refusal};

use crate::{identity, reasons};

/// Returns the refusal for a reason. All invalid tokens get the same response, so that attackers
/// learn nothing. The log has the reason.
pub(crate) fn refusal(reason: Reason) -> Refusal {
    let (code, text, challenge) = match reason {
        reasons::TOKEN_MISSING => (
            Code::Unauthenticated,
            "The request needs an access token.",
            "Bearer",
        ),
        reasons::TOKEN_REPEATED => {
            let text = "The request has more than one access token. Send one.";
            (Code::Invalid, text, r#"Bearer error="invalid_request""#)
        }
        Reason::KeysUnavailable | Reason::OverBudget | reasons::TOKEN_KEY_NEW => {
            let text = "Access tokens can't be checked at the moment. Try again later.";
            return identity::unavailable(reason, text);
        }
        reasons::CONSUMER_UNKNOWN
        | Reason::ConsumerDisabled
        | Reason::ConsumerDiffers
        | reasons::GROUPS_OMITTED => return identity::denied(reason),
        _ => {
            let text = "The access token is not valid, or has expired.";
            (
                Code::Unauthenticated,
                text,
                r#"Bearer error="invalid_token""#,
            )
        }
    };
    Refusal::new(code, reason, text).with_header(
        header::WWW_AUTHENTICATE,
        HeaderValue::from_static(challenge),
    )
}
