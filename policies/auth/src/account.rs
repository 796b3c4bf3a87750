//! Policy `account`: lets customers see their usage and their API keys, and rotate a key.
//!
//! A route that names the policy also gets the requests below `/.auth/NAME`
//! (`gateway/routes/src/compiled/endpoints.rs`). Its other policies identify the caller. Nothing
//! but that caller selects the data: the endpoints read no query, header or body.

pub(crate) mod rotations;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode, header};
use model::{Code, Name, key::StoredKey, policy::CredentialUse};
use policy::{
    BuildContext, BuildResult, Declaration, Error, Exchange, Policy, PolicyType, Reason, Refusal,
    ResponseBody, Review, Shadow, Stage, StartContext, StateMap, Timestamp, Verdict,
    caller::CallerFact,
    cluster::{
        Cluster, ControlPlane,
        key_rotation::{RotatedKey, RotationError, RotationRequest},
    },
    split_endpoint_path,
};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use self::rotations::Rotations;
use crate::reasons;

const OVERLAP_DEFAULT: Duration = Duration::from_hours(24);
const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");

/// Lets customers see their usage and rotate their API keys.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("x-level" = 4))]
pub(crate) struct Spec {
    /// What customers may do: `usage`, `rotate`, or both. The default is `[usage]`.
    #[serde(default = "allow_default")]
    #[schemars(length(min = 1, max = 2))]
    allow: Vec<Permission>,
    /// How long a rotated key stays valid. The default is `24h`.
    #[serde(default, with = "model::duration::OptionalText")]
    #[schemars(extend("x-minimum" = "1s", "x-maximum" = "30d"))]
    overlap: Option<Duration>,
}

/// What customers may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum Permission {
    /// See their quotas and the list of their keys.
    Usage,
    /// Replace the key that they send.
    Rotate,
}

fn allow_default() -> Vec<Permission> {
    vec![Permission::Usage]
}

/// A path below `/.auth/NAME`.
#[derive(Clone, Copy)]
enum Endpoint {
    Usage,
    Keys,
    Rotate,
}

impl Endpoint {
    /// Reads the path below `/.auth/NAME`, and checks the method.
    fn read(method: &Method, path: &str) -> Result<Self, Refusal> {
        let endpoint = match path {
            "/usage" => Self::Usage,
            "/keys" => Self::Keys,
            "/rotate" => Self::Rotate,
            _ => {
                let text = "The paths here are usage, keys and rotate.";
                return Err(Refusal::new(Code::NotFound, reasons::ACCOUNT_PATH, text));
            }
        };

        let methods = match endpoint {
            Self::Usage | Self::Keys => "GET, HEAD",
            Self::Rotate => "POST",
        };
        if !methods.split(", ").any(|name| name == method.as_str()) {
            let text = format!("This path accepts only {methods}.");
            return Err(Refusal::new(Code::Invalid, Reason::Invalid, text)
                .with_status(StatusCode::METHOD_NOT_ALLOWED)
                .with_header(header::ALLOW, HeaderValue::from_static(methods)));
        }
        Ok(endpoint)
    }

    fn permission(self) -> Permission {
        match self {
            Self::Usage | Self::Keys => Permission::Usage,
            Self::Rotate => Permission::Rotate,
        }
    }
}

/// A compiled `account` policy.
#[derive(Debug)]
pub(crate) struct Account {
    name: Name,
    allow: Vec<Permission>,
    overlap: Duration,
    rotations: Arc<Rotations>,
}

impl PolicyType for Account {
    const NAME: &'static str = "account";
    const EXAMPLE: &'static str = "{allow: [usage, rotate]}";
    const STAGE: Stage = Stage::Endpoint;
    const SHADOW: Shadow = Shadow::Absent;
    const IS_FOR_TEAMS: bool = true;
    const PATHS: &'static [&'static str] = &["/.auth/"];
    const HAS_ROUTE_ENDPOINTS: bool = true;
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        Ok(Arc::new(Account {
            name: context.name.clone(),
            allow: spec.allow,
            overlap: spec.overlap.unwrap_or(OVERLAP_DEFAULT),
            rotations: context.state(),
        }))
    }

    fn review(spec: &Spec, review: &mut Review) {
        if spec.overlap.is_some() && !spec.allow.contains(&Permission::Rotate) {
            review.refuse("overlap", "has no effect: add rotate to `allow`");
        }
    }

    fn credentials(_: &Name, spec: &Spec) -> CredentialUse {
        CredentialUse {
            rotates_api_keys: spec.allow.contains(&Permission::Rotate),
            ..CredentialUse::default()
        }
    }

    fn start(node: &mut StartContext<'_>) -> Result<(), Error> {
        node.state.insert(Arc::new(Rotations::default()));
        Ok(())
    }

    fn connect(state: &StateMap, cluster: &Arc<dyn Cluster>, control: &mut ControlPlane) {
        if let Some(queue) = state.get::<Rotations>() {
            let task = rotations::commit_until_shutdown(cluster.clone(), queue.receive());
            control.tasks.push(Box::pin(task));
        }
    }
}

impl Policy for Account {
    fn declare(&self) -> Declaration {
        Declaration {
            needs: vec![CallerFact::Consumer],
            is_transparent: true,
            ..Declaration::complete()
        }
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        match split_endpoint_path(exchange.path) {
            Some((name, path))
                if name == self.name.as_str() && exchange.remaining.is_for_endpoint() =>
            {
                self.answer(path, exchange).map_err(uncached)
            }
            _ => Ok(Verdict::Pass),
        }
    }
}

impl Account {
    fn answer(&self, path: &str, exchange: &Exchange<'_>) -> Result<Verdict, Refusal> {
        let consumer = self.find_consumer(exchange)?;
        let endpoint = Endpoint::read(exchange.method, path)?;
        if !self.allow.contains(&endpoint.permission()) {
            return Err(denied("This API does not offer this call."));
        }

        match endpoint {
            Endpoint::Usage => Ok(respond(&self.describe_usage(consumer, exchange))),
            Endpoint::Keys => Ok(respond(&describe_keys(consumer, exchange))),
            Endpoint::Rotate => self.rotate(consumer, exchange),
        }
    }

    /// Returns the caller's consumer. A policy of the platform can identify the platform's
    /// consumers on a team's route, so the consumer must belong to the owner of this policy.
    fn find_consumer<'e>(&self, exchange: &'e Exchange<'_>) -> Result<&'e Name, Refusal> {
        let caller = exchange.caller.as_ref();
        caller
            .and_then(|caller| caller.consumer.as_ref())
            .filter(|consumer| self.has_owner_of(consumer, exchange))
            .ok_or_else(|| denied("The caller has no account here."))
    }

    fn has_owner_of(&self, object: &Name, exchange: &Exchange<'_>) -> bool {
        exchange.directory.owner_of(object) == exchange.directory.owner_of(&self.name)
    }

    fn describe_usage(&self, consumer: &Name, exchange: &Exchange<'_>) -> Value {
        let groups: Vec<&Name> = exchange
            .groups()
            .iter()
            .filter(|group| self.has_owner_of(group, exchange))
            .collect();

        let mut quotas = Vec::new();
        for status in exchange.remaining.quotas(&self.name, exchange) {
            let mut quota = json!({
                "name": status.name,
                "unit": status.unit,
                "used": status.used,
                "limit": status.limit,
                "ends_at_s": status.ends_at.as_secs(),
            });
            if let Some(route) = status.route {
                quota["route"] = route.as_str().into();
            }
            quotas.push(quota);
        }
        json!({"consumer": consumer, "groups": groups, "quotas": quotas})
    }

    fn rotate(&self, consumer: &Name, exchange: &Exchange<'_>) -> Result<Verdict, Refusal> {
        // A token that was issued for a key expires soon, so it must not yield a new key.
        let caller = exchange.caller.as_ref();
        let key = caller
            .filter(|caller| caller.has_sent_key)
            .and_then(|caller| exchange.directory.key_named(caller.key.as_deref()?))
            .filter(|key| key.consumer == *consumer)
            .ok_or_else(|| denied("Send the API key that you want to replace."))?;

        let request = RotationRequest {
            key: key.id().to_owned(),
            overlap: self.overlap,
            request: format!("POST {}", exchange.path),
            request_id: exchange.id.to_str().unwrap_or_default().to_owned(),
        };
        let rotation = self.rotations.clone().rotate(consumer.clone(), request);
        Ok(Verdict::wait(async move {
            let result = rotation.await;
            move |_: &mut Exchange<'_>| match result {
                Ok(rotated) => Ok(respond(&describe_rotation(&rotated))),
                Err(error) => Err(uncached(refuse_rotation(error))),
            }
        }))
    }
}

fn describe_keys(consumer: &Name, exchange: &Exchange<'_>) -> Value {
    let describe = |key: &StoredKey| {
        let expires_at_s = key.expires_at().map(Timestamp::as_secs);
        json!({"id": key.id(), "hint": key.hint(), "expires_at_s": expires_at_s})
    };
    let keys = exchange.directory.keys_of(consumer);
    let keys: Vec<Value> = keys.into_iter().map(describe).collect();
    json!({"keys": keys})
}

fn describe_rotation(rotated: &RotatedKey) -> Value {
    json!({
        "id": rotated.id,
        "key": rotated.credential.0,
        "expires_at_s": rotated.expires_at.map(Timestamp::as_secs),
        "old_expires_at_s": rotated.old_expires_at.map(Timestamp::as_secs),
    })
}

fn refuse_rotation(error: RotationError) -> Refusal {
    let refusal = |code, reason| Refusal::new(code, reason, error.to_string());
    match error {
        RotationError::Invalid => refusal(Code::Denied, reasons::ACCOUNT_DENIED),
        RotationError::Rotated => refusal(Code::Conflict, reasons::KEY_ROTATED),
        RotationError::Limited(wait) => refusal(Code::Exhausted, reasons::ROTATION_LIMITED)
            .with_header(header::RETRY_AFTER, HeaderValue::from(wait.as_secs() + 1)),
        RotationError::Unavailable => refusal(Code::Unavailable, reasons::ROTATION_UNAVAILABLE)
            .with_header(header::RETRY_AFTER, HeaderValue::from_static("5")),
    }
}

fn denied(text: &'static str) -> Refusal {
    Refusal::new(Code::Denied, reasons::ACCOUNT_DENIED, text)
}

fn uncached(refusal: Refusal) -> Refusal {
    refusal.with_header(header::CACHE_CONTROL, NO_STORE)
}

fn respond(document: &Value) -> Verdict {
    let mut response = Response::new(ResponseBody::full(Bytes::from(document.to_string())));
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    headers.insert(header::CACHE_CONTROL, NO_STORE);
    Verdict::respond(response)
}
