//! Policy `request-id`: sends the request id to the client, and to the target in a configurable
//! header.

use std::{slice, sync::Arc};

use http::{HeaderName, HeaderValue, Response};
use policy::{
    BuildContext, BuildResult, Declaration, Exchange, Policy, PolicyType, Refusal, ResponseBody,
    ResponseFacts, ResponseHook, Shadow, Stage, Verdict, Violations,
    message::{X_REQUEST_ID, changes, forwarded},
    notes::AcceptedIds,
};
use schemars::JsonSchema;
use serde::Deserialize;

/// Shows clients the id of their request, or takes over an id.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// The header with the id. Upstreams also get the id in `X-Request-Id`.
    #[serde(default = "header_default")]
    #[schemars(extend("x-text" = "plain"))]
    header: String,
    /// Keep the id that a client sends in this header, if it has 1 to 128 visible ASCII characters.
    /// Not possible for `X-Request-Id`.
    #[serde(default)]
    accept: bool,
    /// Send the id to the client, too.
    #[serde(default = "response_default")]
    response: bool,
}

fn header_default() -> String {
    X_REQUEST_ID.as_str().to_owned()
}

fn response_default() -> bool {
    true
}

#[derive(Debug)]
pub(crate) struct RequestId {
    header: HeaderName,
    /// True if an id that the client sends is kept.
    accept: bool,
    /// True if the response gets the id.
    response: bool,
}

impl PolicyType for RequestId {
    const NAME: &'static str = "request-id";
    const EXAMPLE: &'static str = "{header: x-request-id}";
    const STAGE: Stage = Stage::Edge;
    const IS_FOR_TEAMS: bool = true;
    const SHADOW: Shadow = Shadow::Absent;
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        let Spec {
            header,
            accept,
            response,
        } = spec;
        let mut violations = Violations::default();
        let header = changes::header_name(&header, "header".to_owned(), &mut violations);
        let is_default = header.as_ref() == Some(&X_REQUEST_ID);
        if accept && is_default {
            let message =
                "needs another header: X-Request-Id is only accepted from trusted proxies";
            violations.add("accept", message.to_owned());
        }
        if !is_default && context.owner().team().is_some() {
            let message = "a team can only use X-Request-Id, because the id replaces the header \
                           before required policies read it";
            violations.add("header", message.to_owned());
        }
        if !response && is_default {
            let message = "the policy would do nothing: targets always get X-Request-Id";
            violations.add("response", message.to_owned());
        }
        Ok(Arc::new(RequestId {
            header: violations.require(header)?,
            accept,
            response,
        }))
    }
}

impl RequestId {
    /// Returns the id that the client has sent, if the policy accepts it.
    fn accepted_id(&self, exchange: &Exchange<'_>) -> Option<HeaderValue> {
        if !self.accept {
            return None;
        }
        let id = exchange.headers.get(&self.header)?;
        forwarded::is_id(id).then(|| id.clone())
    }
}

impl Policy for RequestId {
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let accepted = self.accepted_id(exchange);
        if let Some(accepted) = &accepted {
            let ids = exchange.hooks.notes.get_or_insert_default::<AcceptedIds>();
            ids.0.push(accepted.clone());
        }

        let id = accepted.unwrap_or_else(|| exchange.id.clone());
        if self.response {
            exchange.hooks.on_response(AddRequestId {
                header: self.header.clone(),
                id: id.clone(),
            });
        }
        exchange.remove_headers(slice::from_ref(&self.header));
        exchange.headers.insert(self.header.clone(), id);
        Ok(Verdict::Pass)
    }

    fn declare(&self) -> Declaration {
        let mut declaration = Declaration::complete();
        declaration.written_request_headers = vec![self.header.clone()];
        if self.accept {
            declaration.reads = vec![self.header.clone()];
        }
        if self.response {
            declaration.response_headers = vec![self.header.clone()];
        }
        declaration
    }
}

/// Adds the request id to the response.
#[derive(Debug)]
struct AddRequestId {
    header: HeaderName,
    id: HeaderValue,
}

impl ResponseHook for AddRequestId {
    fn respond(self: Box<Self>, response: &mut Response<ResponseBody>, _: &ResponseFacts<'_>) {
        response.headers_mut().insert(self.header, self.id);
    }
}

#[cfg(test)]
mod tests {
    use testkit::{config, respond, run_in};

    use super::*;
    use crate::KIT;

    /// Runs the policy on a request with this header. Returns the ids that the target and the
    /// client get.
    fn ids(doc: &str, header: &'static str, sends: Option<&'static str>) -> [Option<String>; 2] {
        let policy = KIT.policy(doc).unwrap();
        let prepare = |exchange: &mut Exchange<'_>| {
            if let Some(id) = sends {
                exchange
                    .headers
                    .insert(header, HeaderValue::from_static(id));
            }
        };
        let text =
            |value: Option<&HeaderValue>| value.map(|value| value.to_str().unwrap().to_owned());
        let mut target = None;
        let compiled = KIT.compiled_config().install(&config(&[])).unwrap();
        run_in(&compiled, &policy, prepare, |exchange| {
            target = text(exchange.headers.get(header))
        })
        .unwrap();
        let response = respond(&policy, prepare, Response::new(ResponseBody::empty()));
        [target, text(response.headers().get(header))]
    }

    fn both(id: &str) -> [Option<String>; 2] {
        [Some(id.to_owned()), Some(id.to_owned())]
    }

    #[test]
    fn the_client_and_the_target_get_the_same_id() {
        assert_eq!(
            ids(r#"{"type": "request-id"}"#, "x-request-id", None),
            both("id")
        );
        let own = r#"{"type": "request-id", "header": "X-Correlation-Id"}"#;
        assert_eq!(ids(own, "x-correlation-id", None), both("id"));
        assert_eq!(ids(own, "x-correlation-id", Some("mine")), both("id"));
        let quiet = r#"{"type": "request-id", "header": "x-trace", "response": false}"#;
        assert_eq!(ids(quiet, "x-trace", None), [Some("id".to_owned()), None]);
    }

    #[test]
    fn a_valid_id_of_the_client_is_accepted_if_configured() {
        let open = r#"{"type": "request-id", "header": "x-correlation-id", "accept": true}"#;
        assert_eq!(
            ids(open, "x-correlation-id", Some("mine-7")),
            both("mine-7")
        );
        assert_eq!(ids(open, "x-correlation-id", Some("")), both("id"));
        assert_eq!(ids(open, "x-correlation-id", Some("two words")), both("id"));
        assert_eq!(ids(open, "x-correlation-id", None), both("id"));
    }

    #[test]
    fn errors_name_their_field() {
        for (doc, path) in [
            (
                r#"{"type": "request-id", "header": "a b"}"#,
                "policies.p.header",
            ),
            (
                r#"{"type": "request-id", "header": "connection"}"#,
                "policies.p.header",
            ),
            (
                r#"{"type": "request-id", "accept": true}"#,
                "policies.p.accept",
            ),
            (
                r#"{"type": "request-id", "response": false}"#,
                "policies.p.response",
            ),
        ] {
            assert_eq!(KIT.policy(doc).unwrap_err()[0].path, path, "{doc}");
        }
    }
}
