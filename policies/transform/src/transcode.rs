//! Policy `transcode`: offers a gRPC service as a JSON API.

mod addresses;
mod budget;
mod reply;

use std::sync::Arc;

use base::accept;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use model::{Code, Config, Kind, Name, files::Texts, policy::Reference};
use policy::{
    BuildContext, BuildResult, Content, Declaration, Exchange, Mismatch, Operations, Policy,
    PolicyType, Reason, Refusal, Review, Stage, Upload, Verdict, Violations,
    helper::{self, Waiter},
    message::{
        decoding::BodyEncoding,
        grpc::{self, GRPC_ACCEPT_ENCODING, GRPC_ENCODING},
        new_body::correct_request,
    },
};
use schemars::JsonSchema;
use serde::Deserialize;
use transcode::{
    Call, Exceeded, Format, InvalidRequest, Match, Options, Schema, Style, UnknownNames,
};

use self::{
    addresses::Addresses,
    budget::Limits,
    reply::{Decompress, ToJson},
};
use crate::{reasons, refusals::undecodable, schemas};

/// Offers a gRPC service as a JSON API, at the paths that its `google.api.http` options name.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// The name of a schema with the `.proto` files of the service. Common imports are
    /// built in.
    schema: Name,
    /// The path before the paths of the service, such as `/v1`.
    #[serde(default)]
    #[schemars(extend("x-text" = "plain"))]
    base: String,
    /// Also pass gRPC calls on, for the methods whose JSON paths all belong to the same route.
    /// Other policies don't see the JSON form of these calls.
    #[serde(default)]
    grpc: bool,
    /// What happens to query parameters that the method lacks: `refuse` the request, or `ignore`
    /// them. System parameters such as `$alt` are always ignored. The default is `refuse`.
    #[serde(default)]
    unknown_query: UnknownNamesSpec,
    /// What happens to members of the body that the message lacks: `refuse` the request, or
    /// `ignore` them. The default is `refuse`.
    #[serde(default)]
    unknown_members: UnknownNamesSpec,
    /// Accept only the JSON names of fields (`pageSize`), and not their names in the `.proto` file
    /// (`page_size`).
    #[serde(default)]
    strict_names: bool,
    /// Write the names of fields as in the `.proto` file (`page_size`), and not their JSON names
    /// (`pageSize`).
    #[serde(default)]
    proto_names: bool,
    /// Also write members that have their default value, such as 0.
    #[serde(default)]
    defaults: bool,
    /// The maximum size of a request body and of a response message.
    #[serde(default = "max_default", with = "model::size::Text")]
    #[schemars(extend("x-maximum" = "16MiB"))]
    max: u64,
}

#[derive(Deserialize, JsonSchema, Default, Clone, Copy)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum UnknownNamesSpec {
    /// The request is refused.
    #[default]
    Refuse,
    /// The values are left out.
    Ignore,
}

impl From<UnknownNamesSpec> for UnknownNames {
    fn from(spec: UnknownNamesSpec) -> Self {
        match spec {
            UnknownNamesSpec::Refuse => Self::Refuse,
            UnknownNamesSpec::Ignore => Self::Ignore,
        }
    }
}

fn max_default() -> u64 {
    4 << 20
}

#[derive(Debug, Clone)]
pub(crate) struct Transcode {
    name: Name,
    schema: Arc<Schema>,
    /// The prefix of all JSON paths. It may be empty.
    base: String,
    addresses: Arc<Addresses>,
    allows_grpc: bool,
    options: Options,
    style: Style,
    bytes_max: usize,
}

impl PolicyType for Transcode {
    const NAME: &'static str = "transcode";
    const EXAMPLE: &'static str = "{schema: shop}";
    const STAGE: Stage = Stage::Transform;
    const IS_FOR_TEAMS: bool = true;
    const IS_FOR_STEPS: bool = true;
    const ONE_PER_ROUTE: Option<&'static str> = Some("that converts requests to another protocol");
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let is_valid_prefix = spec.base.starts_with('/') && !spec.base.ends_with('/');
        if !spec.base.is_empty() && !is_valid_prefix {
            violations.add(
                "base",
                "must begin with a slash, and not end with one".to_owned(),
            );
        }

        let style = Style {
            has_defaults: spec.defaults,
            has_proto_names: spec.proto_names,
        };
        let compiled = schemas::load(&spec.schema, context, &mut violations, |files, _| {
            Schema::compile(&sources(files)).map_err(|error| error.problems)
        });
        let schema = violations.require(compiled)?;
        Ok(Arc::new(Transcode {
            name: context.name.clone(),
            addresses: Arc::new(addresses::collect(&schema, &spec.base)),
            allows_grpc: spec.grpc,
            schema: Arc::new(schema),
            base: spec.base,
            options: Options {
                unknown_query: spec.unknown_query.into(),
                unknown_members: spec.unknown_members.into(),
                has_strict_names: spec.strict_names,
            },
            style,
            bytes_max: usize::try_from(spec.max).unwrap_or(usize::MAX),
        }))
    }

    fn review(spec: &Spec, review: &mut Review) {
        if spec.base.contains('*') {
            review.refuse(
                "base",
                "`*` is not a wildcard here: write only the prefix, such as /v1",
            );
        }
    }

    fn references(spec: &Spec) -> Vec<Reference> {
        vec![Reference::new("schema", Kind::Schema, &spec.schema)]
    }

    fn check_object(kind: Kind, name: &Name, config: &Config, violations: &mut Violations) {
        schemas::check(kind, name, config, violations, |files| {
            let sources = sources(files);
            if sources.is_empty() {
                return Ok(Vec::new());
            }
            let schema = Schema::compile(&sources).map_err(|error| error.problems)?;
            Ok(schema.unsupported().to_vec())
        });
    }
}

/// Returns the `.proto` files with their names. A folder may have other files too, such as
/// `buf.yaml`.
fn sources(files: &Texts) -> Vec<(&str, &str)> {
    let protos = files
        .iter()
        .filter(|(name, _)| name.to_ascii_lowercase().ends_with(".proto"));
    protos
        .map(|(name, source)| (name.as_str(), source.as_str()))
        .collect()
}

/// The outcome of converting a request.
enum Converted {
    /// The messages for the gRPC service.
    Messages(Vec<u8>),
    /// The conversion exceeds the work budget of its thread.
    TooMuchWork,
}

impl Policy for Transcode {
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        if grpc::Call::from_request(exchange.method, exchange.headers).is_some() {
            self.check_grpc_call(exchange)?;
            // A rewrite must not change which method is called.
            exchange.new_path = Some(exchange.path.to_owned());
            return Ok(Verdict::Pass);
        }

        let call = self.find_call(exchange.method, exchange.path)?;
        let body = match exchange.body_content(self.bytes_max) {
            Content::Unread => return Ok(Verdict::ReadBody(self.bytes_max)),
            Content::TooLarge(_) => return Err(Refusal::body_too_large(self.bytes_max as u64)),
            Content::Whole(body) => body,
        };

        let encoding = BodyEncoding::from_headers(exchange.headers);
        let is_long = encoding.is_long(body.len());
        let convert = self.conversion(exchange, call.clone(), encoding, body);
        // Try a small body on this thread first. If that is too much work, start again on a helper
        // thread.
        if !is_long {
            match convert(None) {
                Ok(Converted::TooMuchWork) => {}
                converted => return self.finish(exchange, call, converted),
            }
        }

        // Clone the policy, because the config may change during the conversion.
        let policy = self.clone();
        let converting = helper::run_for(move |waiter| convert(Some(waiter)));
        Ok(Verdict::wait(async move {
            let converted = converting.await.unwrap_or_else(|| {
                let text = "The gateway could not convert the request. Try again later.";
                Err(Refusal::new(Code::Unavailable, Reason::Internal, text))
            });
            move |exchange: &mut Exchange<'_>| policy.finish(exchange, call, converted)
        }))
    }

    fn declare(&self) -> Declaration {
        Declaration {
            needs_http2: true,
            ..Declaration::complete()
        }
    }

    fn operations(&self) -> Option<&dyn Operations> {
        Some(self)
    }

    fn find_mismatch(&self, method: &Method, path: &str) -> Option<Mismatch> {
        let is_known = self.may_be_grpc_call(method, path) || self.find_call(method, path).is_ok();
        (!is_known).then_some(Mismatch::UnknownOperation)
    }
}

impl Transcode {
    /// Finds the gRPC method for a request.
    fn find_call(&self, method: &Method, path: &str) -> Result<Call, Refusal> {
        let path = path
            .strip_prefix(&*self.base)
            .filter(|path| path.starts_with('/'))
            .ok_or_else(unknown_method)?;
        // The server omits the body of a response to HEAD.
        let method = if *method == Method::HEAD {
            &Method::GET
        } else {
            method
        };
        match self.schema.find(method.as_str(), path) {
            Match::Call(call) => Ok(call),
            Match::None => Err(unknown_method()),
            Match::OtherMethods(allowed) => {
                let text = "This path has other methods: see the header Allow.";
                let mut refusal = Refusal::new(Code::NotFound, reasons::OPERATION_UNKNOWN, text);
                if let Ok(allow) = base::header_value::from_text(allowed.join(", ")) {
                    refusal.headers.push((header::ALLOW, allow));
                }
                Err(refusal.with_status(StatusCode::METHOD_NOT_ALLOWED))
            }
        }
    }

    /// Returns a closure that converts the request to gRPC messages. Its argument is the waiter of
    /// a helper thread, or `None` on a worker thread, which has a smaller budget.
    fn conversion(
        &self,
        exchange: &Exchange<'_>,
        call: Call,
        encoding: BodyEncoding,
        body: Bytes,
    ) -> impl Fn(Option<&Waiter>) -> Result<Converted, Refusal> + Send + 'static {
        // Leave out the secrets that the gateway has added to the query. As a part of the message,
        // they would reach mirrors and expressions.
        let query = exchange.query.as_deref().unwrap_or_default();
        let query = exchange.hooks.secrets.visible_query(query).into_owned();
        let content_type = exchange
            .headers
            .get(header::CONTENT_TYPE)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
            .to_owned();
        let options = self.options;
        let bytes_max = self.bytes_max;
        let limits = Limits::for_request(bytes_max, exchange.memory);

        move |waiter: Option<&Waiter>| {
            let body = encoding
                .decode(body.clone(), bytes_max)
                .map_err(|error| undecodable(error, bytes_max))?;
            // Budget for two copies: the decoded body, and an unescaped string.
            let converted = limits.run(waiter, 2 * body.len(), |budget| {
                call.request(&query, &content_type, &body, options, budget)
            });
            match converted {
                Ok(messages) => Ok(Converted::Messages(messages)),
                Err(InvalidRequest::Exceeded(Exceeded::Work)) => Ok(Converted::TooMuchWork),
                Err(error) => Err(refusal(&error, bytes_max)),
            }
        }
    }

    /// Turns the request into a call of the service.
    fn finish(
        &self,
        exchange: &mut Exchange<'_>,
        call: Call,
        converted: Result<Converted, Refusal>,
    ) -> Result<Verdict, Refusal> {
        let Converted::Messages(messages) = converted? else {
            return Err(refusal(&Exceeded::Work.into(), self.bytes_max));
        };

        let format = negotiate_format(exchange.headers);
        let reply = call.reply(format, self.style, self.bytes_max);
        // Hooks run in reverse order, so the response is decompressed first.
        exchange.hooks.on_response(ToJson::new(self, &call, reply));
        exchange.hooks.on_response(Decompress {
            bytes_max: self.bytes_max,
        });

        exchange.new_method = Some(Method::POST);
        exchange.new_path = Some(call.path().to_owned());
        exchange.query = None;
        correct_request(exchange.headers, messages.len());
        set_grpc_headers(exchange.headers);
        match exchange.body {
            Some(upload) => upload
                .replace(messages.into())
                .map_err(|_| refusal(&Exceeded::Meter.into(), self.bytes_max))?,
            None => *exchange.body = Some(Upload::from_bytes(messages.into())),
        }
        Ok(Verdict::Pass)
    }
}

/// Chooses the format of a stream by `Accept`. A JSON list wins a tie.
fn negotiate_format(headers: &HeaderMap) -> Format {
    let weight = |media_type| accept::weight(headers.get_all(header::ACCEPT).iter(), media_type);
    let json_weight = weight(("application", "json"));
    if weight(("text", "event-stream")) > json_weight {
        Format::Events
    } else if weight(("application", "x-ndjson")) > json_weight {
        Format::Lines
    } else {
        Format::List
    }
}

/// Turns the headers of a JSON request into the headers of a gRPC call.
fn set_grpc_headers(headers: &mut HeaderMap) {
    headers.remove(header::ACCEPT);
    headers.remove(header::ACCEPT_ENCODING);
    // The gateway sends no compressed messages, and asks for none.
    headers.remove(GRPC_ENCODING);
    headers.remove(GRPC_ACCEPT_ENCODING);

    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/grpc"),
    );
    // gRPC servers require this header.
    headers.insert(header::TE, HeaderValue::from_static("trailers"));
}

fn unknown_method() -> Refusal {
    Refusal::new(
        Code::NotFound,
        reasons::OPERATION_UNKNOWN,
        "The service has no method at this path.",
    )
}

/// The refusal of a request that can't be converted.
fn refusal(error: &InvalidRequest, bytes_max: usize) -> Refusal {
    match error {
        InvalidRequest::Exceeded(Exceeded::Meter) => Refusal::no_memory("to convert the request"),
        InvalidRequest::Exceeded(Exceeded::Size | Exceeded::Work) => {
            let detail = format!("{error} Send fewer values.");
            Refusal {
                detail: detail.into(),
                ..Refusal::body_too_large(bytes_max as u64)
            }
        }
        InvalidRequest::Exceeded(Exceeded::Depth) | InvalidRequest::Content(_) => {
            invalid(error.to_string())
        }
    }
}

/// The refusal of a request that is invalid for its method.
fn invalid(detail: String) -> Refusal {
    Refusal::new(Code::Invalid, reasons::CONTRACT_BROKEN, detail)
}

#[cfg(test)]
mod tests;
