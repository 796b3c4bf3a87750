//! Rate limit partitions: the request properties that select a counter.

use std::{borrow::Cow, net::IpAddr, num::NonZeroU64, slice};

use base64::{Engine, engine::general_purpose::STANDARD};
use expression::Program;
use http::HeaderName;
use model::Name;
use policy::{
    BodyUse, Declaration, Exchange, OneOrList, Violations,
    caller::CallerFact,
    facts::body_scope,
    message::reading::{Ambiguous, Reading},
};
use schemars::JsonSchema;
use serde::Deserialize;
use siphasher::sip128::SipHasher13;
use smallvec::SmallVec;

/// The maximum number of properties that a partition can combine.
const PROPERTIES_MAX: usize = 8;
/// Type bytes for IP networks in the hashed data. The prefix length is added to `NETWORK`; a full
/// IPv6 address has its own type byte, because 128 does not fit.
const NETWORK: u8 = 128;
const SINGLE_ADDRESS: u8 = 5;
/// Reports show at most this many characters of a header value.
const VALUE_CHARS_MAX: usize = 64;
/// The length of the partition key in responses, before it is encoded.
const LABEL_BYTES: usize = 6;
/// The length of the partition key in Base64.
pub(super) const LABEL_CHARS: usize = LABEL_BYTES / 3 * 4;

/// A request property by which requests are counted separately.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Property {
    Consumer,
    Group,
    Key,
    /// The client's network, with these prefix lengths for IPv4 and IPv6.
    Network {
        v4: u8,
        v6: u8,
    },
    Route,
    Header(HeaderName),
    Expression(Computed),
}

/// A property computed by an expression. Equality compares the source text.
#[derive(Debug, Clone)]
pub(super) struct Computed {
    text: Box<str>,
    program: Program,
}

impl PartialEq for Computed {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Computed {}

/// One part of a request that determines for whom it is counted.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[schemars(rename = "CountedBy")]
pub(super) enum Word {
    /// The consumer.
    Consumer,
    /// The first group of the consumer.
    Group,
    /// The API key.
    Key,
    /// The client's address.
    Address,
    /// The route.
    Route,
    /// The value of this header.
    Header(#[schemars(extend("x-text" = "plain"))] String),
    /// The value of this expression.
    Expression(#[schemars(extend("x-text" = "expression"))] String),
    /// The client's network.
    Network {
        /// How many bits of an IPv4 address count.
        #[serde(default = "v4_default")]
        #[schemars(range(max = 32))]
        v4: u8,
        /// How many bits of an IPv6 address count.
        #[schemars(range(max = 128))]
        #[serde(default = "v6_default")]
        v6: u8,
    },
}

fn v4_default() -> u8 {
    32
}

fn v6_default() -> u8 {
    64
}

/// The properties in the config: a single word, or a list of words.
pub(super) type By = OneOrList<Word, PROPERTIES_MAX>;

/// Compiles the properties. Errors are reported at this path.
pub(super) fn compile(by: By, path: &str, violations: &mut Violations) -> Box<[Property]> {
    let mut parts = Vec::with_capacity(by.0.len());
    for one in by.0 {
        let part = match one {
            Word::Consumer => Property::Consumer,
            Word::Group => Property::Group,
            Word::Key => Property::Key,
            Word::Route => Property::Route,
            Word::Address => Property::Network {
                v4: v4_default(),
                v6: v6_default(),
            },
            Word::Network { v4, v6 } => Property::Network { v4, v6 },
            Word::Expression(text) => match Program::compile(&text, body_scope()) {
                Ok(program) => Property::Expression(Computed {
                    text: text.into(),
                    program,
                }),
                Err(problems) => {
                    violations.add_problems(path, &problems);
                    continue;
                }
            },
            Word::Header(name) => match HeaderName::from_bytes(name.as_bytes()) {
                Ok(name) => Property::Header(name),
                Err(_) => {
                    violations.add(path.to_owned(), format!("{name:?} is not a header name"));
                    continue;
                }
            },
        };
        if parts.contains(&part) {
            violations.add(path.to_owned(), "has the same property twice".to_owned());
        }
        parts.push(part);
    }
    parts.into()
}

/// The value of a property for a request.
enum Value<'e> {
    Text(&'static str, &'e [u8]),
    Header(&'e HeaderName, Cow<'e, [u8]>),
    Computed(&'e str, String),
    Network(IpAddr, u8),
}

impl Property {
    /// Returns the value for this request. If it has none, the client's address is used. So clients
    /// that omit a header or an API key are still counted separately.
    ///
    /// # Errors
    /// If targets can read several values. A client could get a new counter for each request.
    fn value<'e>(&'e self, exchange: &'e Exchange<'_>) -> Result<Value<'e>, Ambiguous> {
        let name =
            |what, name: Option<&'e Name>| Some(Value::Text(what, name?.as_str().as_bytes()));
        let found = match self {
            Self::Consumer => name(
                "consumer",
                exchange
                    .caller
                    .as_ref()
                    .and_then(|caller| caller.consumer.as_ref()),
            ),
            Self::Group => name("group", exchange.groups().first()),
            Self::Key => {
                let id = exchange
                    .caller
                    .as_ref()
                    .and_then(|caller| caller.key.as_deref());
                id.map(|id| Value::Text("key", id.as_bytes()))
            }
            Self::Route => name("route", Some(exchange.route)),
            Self::Header(name) => {
                let mut reading = Reading::default();
                let value = reading.header(exchange.headers, name.as_str());
                if reading.advance()? {
                    return Err(reading.ambiguous());
                }
                if let Some(body) = &*exchange.body {
                    body.withhold_trailers(slice::from_ref(name));
                }

                // Only the last word counts, because a scheme such as `Bearer` has many spellings.
                let hidden = || {
                    let line = exchange.caller.as_ref()?.hidden.header(name.as_str())?;
                    line.rsplit(u8::is_ascii_whitespace)
                        .next()
                        .map(Cow::Borrowed)
                };
                value
                    .or_else(hidden)
                    .map(|value| Value::Header(name, value))
            }
            Self::Expression(Computed { text, program }) => {
                let value =
                    exchange.measure(program, |value| value.to_text().map(Cow::into_owned))?;
                value.map(|value| Value::Computed(text, value))
            }
            Self::Network { v4, v6 } => Some(network(exchange.client.nearest(), *v4, *v6)),
        };
        Ok(found.unwrap_or_else(|| network(exchange.client.nearest(), 32, 64)))
    }
}

fn network(address: IpAddr, v4: u8, v6: u8) -> Value<'static> {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            let bits = u32::from(address) & u32::MAX.checked_shl(32 - u32::from(v4)).unwrap_or(0);
            Value::Network(IpAddr::V4(bits.into()), v4)
        }
        IpAddr::V6(address) => {
            let bits =
                u128::from(address) & u128::MAX.checked_shl(128 - u32::from(v6)).unwrap_or(0);
            Value::Network(IpAddr::V6(bits.into()), v6)
        }
    }
}

/// Identifies the counter for a request: a keyed hash of the policy and the request's properties.
/// The key is a secret of the cluster, so that clients can't choose values that share a counter
/// with others (SipHash-1-3: J.-P. Aumasson and D. J. Bernstein, "SipHash: a fast short-input PRF",
/// 2012).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Partition {
    counter: u64,
    label: u64,
}

impl Partition {
    /// Computes the partition of a request. `group` separates the counters of a group's variant of
    /// the policy.
    ///
    /// # Errors
    /// If targets can read several values of a property.
    pub(super) fn new(
        policy: &Name,
        group: Option<&Name>,
        by: &[Property],
        exchange: &Exchange<'_>,
    ) -> Result<Self, Ambiguous> {
        let secret = exchange.directory.rate_secret();
        // The data is collected first, because hashing once is faster than many small updates. Each
        // item starts with its type and length, so that different partitions never result in the
        // same bytes.
        let mut bytes = SmallVec::<[u8; 128]>::new();
        let mut text = |kind: u8, text: &[u8]| {
            bytes.push(kind);
            bytes.extend_from_slice(&(text.len() as u64).to_le_bytes());
            bytes.extend_from_slice(text);
        };
        text(0, policy.as_str().as_bytes());
        if let Some(group) = group {
            text(4, group.as_str().as_bytes());
        }
        for property in by {
            match property.value(exchange)? {
                Value::Text(_, bytes) => text(1, bytes),
                Value::Header(_, value) => text(2, &value),
                Value::Computed(_, value) => text(6, value.as_bytes()),
                Value::Network(IpAddr::V4(address), bits) => {
                    text(NETWORK | bits, &address.octets())
                }
                Value::Network(IpAddr::V6(address), bits) => text(
                    if bits == 128 {
                        SINGLE_ADDRESS
                    } else {
                        NETWORK | bits
                    },
                    &address.octets(),
                ),
            }
        }

        let digest = SipHasher13::new_with_keys(secret.key0, secret.key1).hash(&bytes);
        Ok(Self {
            counter: digest.h1,
            label: digest.h2,
        })
    }

    /// Returns the key of the counter for a kind of limit: the length of its window in
    /// milliseconds, a number for calendar periods, or 0 for concurrent requests. The key does not
    /// depend on the limit, so counts are kept when the limit changes.
    pub(super) fn key(&self, kind: u32) -> NonZeroU64 {
        let bits = self.counter ^ u64::from(kind).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        NonZeroU64::new(base::random::mix_bits(bits)).unwrap_or(NonZeroU64::MIN)
    }

    /// Returns the partition key that responses show, as a number.
    pub(super) fn label_number(&self) -> u64 {
        self.label
    }

    /// Returns the partition key that responses show, in Base64. It distinguishes partitions, but
    /// reveals nothing about the counter's key.
    pub(super) fn label(&self) -> [u8; LABEL_CHARS] {
        let mut text = [b'A'; LABEL_CHARS];
        // Always fits: 6 bytes are 8 characters.
        let _ = STANDARD.encode_slice(&self.label.to_be_bytes()[..LABEL_BYTES], &mut text);
        text
    }
}

/// Returns the group if its variant of the policy needs separate counters. If each consumer or key
/// has its own counter, this returns `None`: the count then stays valid when a consumer moves to
/// another group. Otherwise one counter would have two limits.
pub(super) fn group_with_own_counters(by: &[Property], group: Option<&Name>) -> Option<Name> {
    let has_own_counters = by
        .iter()
        .any(|part| matches!(part, Property::Consumer | Property::Key));
    group.filter(|_| !has_own_counters).cloned()
}

/// Adds these properties to the declaration of a limit.
pub(super) fn declare(by: &[Property], mut declaration: Declaration) -> Declaration {
    for property in by {
        match property {
            Property::Consumer => declaration.needs.push(CallerFact::Consumer),
            Property::Group => declaration.needs.push(CallerFact::Groups),
            Property::Key => declaration.needs.push(CallerFact::Key),
            Property::Header(name) => declaration.reads.push(name.clone()),
            Property::Expression(computed) => declaration
                .variables
                .extend_from_slice(computed.program.names()),
            Property::Network { .. } | Property::Route => {}
        }
    }
    // With a counter for each address, an unauthenticated client can use up only its own limit.
    let is_early_limit = by
        .iter()
        .any(|property| matches!(property, Property::Network { .. }))
        && declaration.needs.is_empty()
        && declaration.reads.is_empty()
        && !declaration.variables.iter().any(needs_authentication);
    Declaration {
        is_early_limit,
        refunds_earlier_limits: true,
        ..declaration
    }
}

/// True if a variable must be read after authentication, which identifies the caller, and sets and
/// removes headers. Unauthenticated clients must not make the gateway read bodies either.
fn needs_authentication(name: &expression::Name) -> bool {
    name.root() == "caller"
        || matches!(
            name.as_str(),
            "request.headers" | "request.cookies" | "body" | "raw_body"
        )
}

/// Returns the form in which the properties need the request body.
pub(super) fn body_use(by: &[Property]) -> BodyUse {
    let uses = by.iter().map(|property| match property {
        Property::Expression(computed) => BodyUse::of(computed.program.names()),
        _ => BodyUse::None,
    });
    uses.max().unwrap_or_default()
}

/// Returns a human-readable description, for example `consumer acme, route orders`.
pub(super) fn describe(by: &[Property], exchange: &Exchange<'_>) -> String {
    let values = by
        .iter()
        .filter_map(|property| property.value(exchange).ok());
    let is_hidden = |value: &[u8]| {
        let mut hidden = exchange
            .caller
            .iter()
            .flat_map(|caller| caller.hidden.values());
        let has = |whole: &[u8], part: &[u8]| whole.windows(part.len().max(1)).any(|at| at == part);
        hidden.any(|credential| has(credential, value) || has(value, credential))
    };
    let words = values.map(|value| match value {
        Value::Text(what, bytes) => {
            format!("{what} {}", std::str::from_utf8(bytes).unwrap_or_default())
        }
        Value::Network(address @ IpAddr::V4(_), 32) | Value::Network(address, 128) => {
            format!("address {address}")
        }
        Value::Network(address, bits) => format!("network {address}/{bits}"),
        Value::Header(name, value)
            if model::credential::is_credential(name.as_str()) || is_hidden(&value) =>
        {
            format!("{name} (hidden)")
        }
        Value::Header(name, value) => {
            format!("{name} {}", quote_value(&String::from_utf8_lossy(&value)))
        }
        Value::Computed(expression, value) if is_hidden(value.as_bytes()) => {
            format!("{expression} (hidden)")
        }
        Value::Computed(expression, value) => format!("{expression} {}", quote_value(&value)),
    });
    words.collect::<Vec<_>>().join(", ")
}

/// Truncates a value, and quotes it unless it is a simple word, so that a client can't spoof
/// another property.
fn quote_value(value: &str) -> String {
    let shown: String = value.chars().take(VALUE_CHARS_MAX).collect();
    let is_word = shown
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.:/@".contains(&byte));
    if is_word { shown } else { format!("{shown:?}") }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use testkit::run;

    use super::*;
    use crate::KIT;

    #[test]
    fn a_header_value_can_t_imitate_another_property() {
        let text = "request.headers['x-team']";
        let program = Program::compile(text, policy::facts::head_scope()).unwrap();
        let by = [
            Property::Header(HeaderName::from_static("x-team")),
            Property::Route,
            Property::Expression(Computed {
                text: text.into(),
                program,
            }),
        ];
        for (value, words) in [
            ("red", "x-team red, route all"),
            ("red, route b", "x-team \"red, route b\", route all"),
            ("a\"b\t", "x-team \"a\\\"b\\t\", route all"),
        ] {
            let passes = KIT.policy(r#"{"type":"body-limit","max":"1KiB"}"#).unwrap();
            let ran = run(&passes, |exchange| {
                exchange
                    .headers
                    .insert("x-team", HeaderValue::from_static(value));
                let described = describe(&by, exchange);
                assert_eq!(described.split_once(", request.headers").unwrap().0, words);
            });
            assert!(ran.is_ok());
        }
    }
}
