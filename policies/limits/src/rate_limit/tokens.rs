//! Limits of `tokens`: the reservation and the final cost of a call to an LLM server.
//!
//! Nothing that the client says lowers the final cost. Its body and its path only decide the
//! reservation.
//!
//! - The most expensive reading of the body counts. A maximum lowers the reservation only in a
//!   field that the endpoint obeys. A document reserves as much as text of its size, unless it
//!   is declared as an image or a PDF.
//! - The estimate counts text, and not bytes, because an event is many times larger than its token.
//!   It misses hidden reasoning, stored context, and files that the server fetches.
//! - A usage that the client may have shaped only raises the cost: one in plain text, which the
//!   model may have printed, and one behind a field mask of Google's APIs.
//! - The policy sets `include_usage`, also in shadow mode, which could not measure otherwise.
//! - Free calls pass a used-up budget only by their exact path. A path that only ends like one may
//!   be a disguise. It reserves 0, and needs a budget that is not overdrawn.
//! - A policy has one unit, because a group shares the policy's counter, and a request has one
//!   cost.
//! - The reader knows the final events of OpenAI, Anthropic and Ollama. Their clients may close
//!   before the last chunk, and would otherwise pay the reservation for a complete response.
//!
//! Limits of tokens are built in, because a client can evade a hand-written expression and
//! `transform`, as with `"stream": "true"`. The gateway must therefore follow the field names of
//! several APIs.
//!
//! The usage is read before all other hooks (`Hooks::on_target_response`), so no cache or
//! transformation hides it. Dropping the reservation settles it, which covers every end of an
//! exchange.
//!
//! Why not write a maximum into each request: that cuts answers off, and servers disagree about the
//! field.
//!
//! Why not read on after the client has left: the server would generate tokens that nobody wants.
//!
//! A request reserves a token for every 4 bytes of text, about 30 bytes of an inline PDF, or 256
//! bytes of inline media.
//!
//! Targets get `Accept-Encoding: identity`. A compressed response costs the reservation.

mod endpoint;
mod reported;
mod request_body;

use http::header::{SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION};
use model::Code;
use policy::{Exchange, Reason, Refusal, message::matcher};

pub(super) use self::{endpoint::Endpoint, reported::SOURCES};
use self::{reported::Reported, request_body::RequestBody};
use crate::usage::{BYTES_PER_TOKEN, OutputCounter, Usage};

/// The output to reserve for a request without a maximum, unless the limit is small.
const OUTPUT_DEFAULT: u32 = 4_096;
/// Such a request reserves at most this fraction of the smallest limit, so that several fit.
const OUTPUTS_PER_LIMIT: u32 = 4;
/// Images and audio have far fewer tokens than text of the same size.
const MEDIA_BYTES_PER_TOKEN: u64 = 256;
/// The parts of paths, in lower case, that show a batch of OpenAI, Anthropic or Gemini.
const BATCH_PATHS: [&str; 4] = [
    "/batches",
    "/batchpredictionjobs",
    "batchgeneratecontent",
    "asyncbatchembedcontent",
];

/// The expected cost of a request, before it is forwarded.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Estimate {
    /// The amount to reserve.
    pub(super) amount: u32,
    /// The tokens of the prompt.
    prompt: u32,
    /// True if the request asks for several outputs.
    has_choices: bool,
    /// True if a response of plain text may be the output of the model.
    may_get_plain_text: bool,
    /// True if the client may have shaped the usage in the response.
    distrusts_usage: bool,
    /// True if the gateway has asked for the event with the usage, and the client has not.
    pub(super) hides_usage: bool,
    /// True if the request passes also when the limit is used up.
    pub(super) is_free: bool,
}

impl Estimate {
    /// Returns an estimate that an expression has calculated.
    pub(super) fn from_amount(amount: u32) -> Self {
        Self {
            amount,
            ..Self::default()
        }
    }

    /// Estimates the tokens of a request, and makes a stream report its usage. The body must be
    /// loaded as [`Endpoint::body_use`] says. Returns `None` if the request can't contain a prompt.
    ///
    /// # Errors
    /// 400 if the tokens of the request can't be counted.
    pub(super) fn prepare(
        endpoint: Endpoint,
        smallest_limit: u32,
        exchange: &mut Exchange<'_>,
    ) -> Result<Option<Self>, Refusal> {
        let is_websocket = exchange.headers.contains_key(SEC_WEBSOCKET_KEY)
            || exchange.headers.contains_key(SEC_WEBSOCKET_VERSION);
        if is_websocket {
            return Err(uncountable("a WebSocket"));
        }

        let length = match exchange.raw_body() {
            Some(body) => Some(body.len() as u64),
            None => exchange.content_length(),
        };
        let is_empty = length == Some(0);
        let is_read = exchange.method.is_safe() && is_empty;
        let is_free = Endpoint::is_surely_free(exchange.path, is_read);
        // Reading a response that the server has stored would report an earlier request's usage
        // again.
        if is_read && is_free {
            return Ok(None);
        }
        if endpoint == Endpoint::Other
            && Endpoint::is_updatable(exchange.path)
            && RequestBody::new(exchange)?.is_update()
        {
            return Ok(None);
        }
        if endpoint == Endpoint::Other && is_empty && exchange.query.is_none() {
            return Ok(None);
        }

        let body_tokens = saturate(length.unwrap_or_default() / BYTES_PER_TOKEN);
        let default_output = (smallest_limit / OUTPUTS_PER_LIMIT).clamp(1, OUTPUT_DEFAULT);
        let estimate = if endpoint == Endpoint::Free || is_empty {
            Self {
                prompt: body_tokens,
                is_free,
                ..Self::default()
            }
        } else if endpoint == Endpoint::Media {
            Self::from_amount(default_output)
        } else {
            Self::prepare_json(endpoint, body_tokens, default_output, exchange)?
        };
        Ok(Some(Self {
            may_get_plain_text: endpoint.may_return_plain_text(),
            distrusts_usage: has_field_mask(exchange),
            ..estimate
        }))
    }

    /// Prepares a request with a JSON body. `body_tokens` counts the whole body as text.
    fn prepare_json(
        endpoint: Endpoint,
        body_tokens: u32,
        default_output: u32,
        exchange: &mut Exchange<'_>,
    ) -> Result<Self, Refusal> {
        let body = RequestBody::new(exchange)?;
        let path = exchange.path.to_ascii_lowercase();
        let is_batch = BATCH_PATHS.into_iter().any(|part| path.contains(part));
        if is_batch || body.is_truthy("background") {
            return Err(uncountable("a batch or a background response"));
        }

        // `body_tokens` has counted images and audio as text, so subtract the difference.
        let media_bytes = body.media_bytes();
        let media_discount =
            saturate(media_bytes / BYTES_PER_TOKEN - media_bytes / MEDIA_BYTES_PER_TOKEN);
        let prompt = body_tokens.saturating_sub(media_discount);

        let output = body.output(endpoint, default_output)?;
        let output_tokens = if endpoint == Endpoint::Embeddings {
            0
        } else {
            output.tokens_max.saturating_mul(output.choices)
        };

        // Streams of OpenAI's completion APIs report their usage only if `stream_options` asks for
        // it.
        let has_stream_options = match endpoint {
            Endpoint::Chat | Endpoint::Completions => true,
            Endpoint::Other if path.contains("/completions") => true,
            Endpoint::Other | Endpoint::Ollama => {
                body.is_truthy("messages") && !exchange.headers.contains_key("anthropic-version")
            }
            _ => false,
        };
        let hides_usage = if has_stream_options && body.is_truthy("stream") {
            body.ask_for_usage(exchange)?
        } else {
            false
        };

        Ok(Self {
            amount: prompt.saturating_add(output_tokens),
            prompt,
            has_choices: output.choices > 1,
            hides_usage,
            ..Self::default()
        })
    }

    /// Notes that the response is declared as text, and not as JSON or events.
    pub(super) fn note_plain_text(&mut self) {
        self.distrusts_usage |= self.may_get_plain_text;
    }

    /// Returns the final cost. `is_final` says that `usage` is from a whole response.
    ///
    /// The usage that the server reports counts if it is final and includes the output. Otherwise
    /// the cost is estimated from the output in `counter`, and is at least the reservation.
    pub(super) fn settle(self, usage: &Usage, counter: &OutputCounter, is_final: bool) -> u32 {
        let reported = Reported::from_usage(usage);
        let has_final_usage =
            reported.is_some() && is_final && !usage.is_initial && !self.distrusts_usage;
        let Reported {
            input,
            total,
            is_for_one_choice,
        } = reported.unwrap_or_default();
        let counted = counter.tokens();
        let estimated = total.max(input.max(self.prompt.into()) + counted);

        let covers_output = counted == 0 || total > input;
        if has_final_usage && covers_output {
            // Some servers report only one of several choices or prompts. The gateway's own count
            // is rough, so it shows this only if it is more than 50% above the reported output.
            let reported_output = total.saturating_sub(input);
            let is_incomplete =
                self.has_choices && (is_for_one_choice || counted > reported_output * 3 / 2);
            return saturate(if is_incomplete { estimated } else { total });
        }

        // No cost was expected, and no output was seen.
        if self.amount == 0 && counted == 0 {
            return saturate(total);
        }
        saturate(estimated).max(self.amount)
    }
}

/// True if the client selects the fields of the response, as Google's APIs allow.
fn has_field_mask(exchange: &Exchange<'_>) -> bool {
    let query = exchange.query.as_deref();
    exchange.headers.contains_key("x-goog-fieldmask")
        || matcher::parameter(query, "fields").is_some()
        || matcher::parameter(query, "$fields").is_some()
}

fn saturate(tokens: u64) -> u32 {
    u32::try_from(tokens).unwrap_or(u32::MAX)
}

fn uncountable(subject: &str) -> Refusal {
    let text =
        format!("This route has a budget of tokens, and can't count the tokens of {subject}.");
    Refusal::new(Code::Invalid, Reason::Invalid, text)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use testkit::MEMORY;

    use super::*;
    use crate::usage::{Format, UsageReader};

    const ESTIMATE: Estimate = Estimate {
        amount: 100,
        prompt: 20,
        has_choices: false,
        may_get_plain_text: false,
        distrusts_usage: false,
        hides_usage: false,
        is_free: false,
    };

    /// Parses the members of a usage.
    fn usage(members: &str) -> Usage {
        let sources = Arc::clone(&SOURCES);
        let permit = MEMORY.reserve(None);
        let mut reader = UsageReader::new(sources, Format::Json, permit, Arc::clone(&MEMORY));
        reader.read(format!(r#"{{"usage":{{{members}}}}}"#).as_bytes());
        reader.finish()
    }

    /// Returns a counter that has seen this many tokens in a member with this name.
    fn output(name: &str, tokens: usize) -> OutputCounter {
        let mut counter = OutputCounter::default();
        counter.read(format!(r#""{name}":"{}""#, "word".repeat(tokens)).as_bytes());
        counter
    }

    #[test]
    fn a_final_usage_costs_its_total_or_its_largest_input_and_output() {
        for (members, cost) in [
            (
                r#""total_tokens":9,"prompt_tokens":3,"completion_tokens":4"#,
                9,
            ),
            (
                r#""total_tokens":0,"prompt_tokens":3,"completion_tokens":4"#,
                7,
            ),
            (
                r#""input_tokens":1,"cache_read_input_tokens":2,"output_tokens":8"#,
                11,
            ),
            (r#""input_tokens":1,"cache_creation_input_tokens":4"#, 5),
            (
                r#""prompt_tokens":3,"input_tokens":5,"completion_tokens":4,"output_tokens":1"#,
                9,
            ),
            (r#""prompt_tokens":3,"completion_tokens":-4"#, 3),
            (
                r#""prompt_tokens":3,"completion_tokens":4294967297"#,
                u32::MAX,
            ),
            (r#""total_tokens":0"#, 0),
            (r#""seconds":9"#, 100),
        ] {
            let counter = OutputCounter::default();
            assert_eq!(
                ESTIMATE.settle(&usage(members), &counter, true),
                cost,
                "{members}"
            );
        }
    }

    #[test]
    fn a_usage_that_is_not_final_only_raises_the_cost() {
        for (members, tokens, cost) in [
            (r#""total_tokens":7"#, 1, 100),
            (r#""total_tokens":500"#, 1, 500),
            (r#""prompt_tokens":300"#, 5, 305),
            (r#""prompt_tokens":3"#, 200, 220),
        ] {
            let counter = output("content", tokens);
            assert_eq!(
                ESTIMATE.settle(&usage(members), &counter, false),
                cost,
                "{members}"
            );
        }
    }

    #[test]
    fn the_counted_output_of_choices_wins_only_if_it_is_half_above_the_reported_output() {
        let usage = usage(r#""prompt_tokens":10,"completion_tokens":100"#);
        for (has_choices, tokens, cost) in [(true, 150, 110), (true, 151, 171), (false, 151, 110)] {
            let estimate = Estimate {
                has_choices,
                ..ESTIMATE
            };
            assert_eq!(
                estimate.settle(&usage, &output("content", tokens), true),
                cost
            );
        }
    }

    #[test]
    fn a_usage_of_zero_does_not_count_if_text_has_passed() {
        let usage = usage(r#""prompt_tokens":0,"completion_tokens":0,"total_tokens":0"#);
        assert_eq!(ESTIMATE.settle(&usage, &output("content", 1), true), 100);
    }

    #[test]
    fn output_in_an_unknown_form_costs_the_reservation() {
        let counter = output("abc", 500);
        for amount in [21, 20, 0] {
            let estimate = Estimate { amount, ..ESTIMATE };
            assert_eq!(estimate.settle(&Usage::default(), &counter, true), amount);
        }
    }
}
