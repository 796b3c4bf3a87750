//! Policy `body-limit`: refuses requests whose body is too large with 413. A `Content-Length` is
//! checked before the body is read.

use std::sync::Arc;

use policy::{
    BuildContext, BuildResult, Declaration, Exchange, Policy, PolicyType, Refusal, Review, Stage,
    Verdict,
};
use schemars::JsonSchema;
use serde::Deserialize;

/// Refuses requests with larger bodies with 413.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// The maximum size of a request body, such as `1MiB`.
    #[serde(with = "model::size::Text")]
    max: u64,
}

#[derive(Debug)]
pub(crate) struct BodyLimit {
    bytes_max: u64,
    is_shadow: bool,
}

impl PolicyType for BodyLimit {
    const NAME: &'static str = "body-limit";
    const EXAMPLE: &'static str = "{max: 1MiB}";
    const STAGE: Stage = Stage::Limit;
    const IS_FOR_TEAMS: bool = true;
    const OVERRIDABLE: &'static [&'static str] = &["max"];
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        Ok(Arc::new(BodyLimit {
            bytes_max: spec.max,
            is_shadow: context.is_shadow,
        }))
    }

    fn review(spec: &Spec, review: &mut Review) {
        // In nginx and Traefik, 0 turns the limit off.
        if spec.max == 0 {
            review.warn(
                "max",
                "0 refuses every request with a body: for no limit, remove the policy",
            );
        }
    }
}

impl Policy for BodyLimit {
    fn declare(&self) -> Declaration {
        Declaration {
            body_bytes_max: Some(self.bytes_max),
            ..Declaration::complete()
        }
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let length = exchange.content_length();
        if length.is_some_and(|length| length > self.bytes_max) {
            return Err(Refusal::body_too_large(self.bytes_max));
        }

        // A body of unknown length is counted while it is forwarded, and is aborted at the limit.
        if !self.is_shadow
            && let Some(body) = exchange.body.as_ref()
        {
            body.limit(self.bytes_max)
                .map_err(|error| Refusal::body_too_large(error.bytes_max))?;
        }
        Ok(Verdict::Pass)
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderValue, StatusCode, header};
    use policy::Upload;
    use testkit::{config, run, run_in};

    use crate::KIT;

    #[test]
    fn a_content_length_above_the_limit_is_refused_at_once() {
        let limit = KIT
            .policy(r#"{"type": "body-limit", "max": "1KiB"}"#)
            .unwrap();
        let send_with_length = |length: &'static str| {
            run(&limit, |exchange| {
                exchange
                    .headers
                    .insert(header::CONTENT_LENGTH, HeaderValue::from_static(length));
            })
        };
        assert_eq!(send_with_length("1024"), Ok(()));

        let refusal = send_with_length("1025").unwrap_err();
        assert_eq!(
            refusal.form.unwrap().status,
            Some(StatusCode::PAYLOAD_TOO_LARGE)
        );
        assert_eq!(refusal.detail, "The request body may have at most 1KiB.");
        assert!(send_with_length("18446744073709551615").is_err());

        let [admitted, refused, would_refuse] = limit.stats().sums();
        assert_eq!(admitted, 1);
        assert_eq!(refused, 2);
        assert_eq!(would_refuse, 0);
    }

    #[test]
    fn a_body_without_a_content_length_is_limited_unless_in_shadow_mode() {
        let compiled = KIT.compiled_config().install(&config(&[])).unwrap();
        for (is_shadow, bytes_max) in [(false, Some(1_024)), (true, None)] {
            let spec = format!(r#"{{"type": "body-limit", "max": "1KiB", "shadow": {is_shadow}}}"#);
            let limit = KIT.policy(&spec).unwrap();
            run_in(
                &compiled,
                &limit,
                |exchange| *exchange.body = Some(Upload::from_bytes("a".into())),
                |exchange| assert_eq!(exchange.body.as_ref().unwrap().bytes_max(), bytes_max),
            )
            .unwrap();
            assert_eq!(limit.declaration().body_bytes_max, bytes_max);

            let large = Upload::from_bytes(vec![0_u8; 1_025].into());
            let ran = run(&limit, |exchange| *exchange.body = Some(large));
            assert_eq!(ran.is_ok(), is_shadow);
        }
    }

    #[test]
    fn a_misspelled_shadow_gets_a_hint() {
        let violations = KIT
            .policy(r#"{"type": "body-limit", "max": "1KiB", "shadwo": true}"#)
            .unwrap_err();
        assert_eq!(
            violations[0].message,
            "there is no such field: did you mean shadow?"
        );
    }

    #[test]
    fn the_limit_must_be_a_size() {
        assert_eq!(
            KIT.policy(r#"{"type": "body-limit"}"#).unwrap_err()[0].path,
            "policies.p"
        );
        assert_eq!(
            KIT.policy(r#"{"type": "body-limit", "max": "1MB"}"#)
                .unwrap_err()[0]
                .path,
            "policies.p.max"
        );
    }
}
