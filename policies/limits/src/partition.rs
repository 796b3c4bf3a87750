//! Rate limit partitions: the request properties that select a counter.

use std::{borrow::Cow, net::IpAddr, num::NonZeroU64, slice};

use base64::{Engine, engine::general_purpose::STANDARD};
use expression::Program;
use http::HeaderName;
use model::{Name, policy::CredentialUse};
use policy::{
    BodyUse, BuildContext, Declaration, Exchange, OneOrList, Review, Violations,
    caller::CallerFact,
    facts::{body_scope, reads_key_id},
    message::reading::{Ambiguous, Reading},
};
use schemars::JsonSchema;
use serde::Deserialize;
use siphasher::sip128::SipHasher13;
use smallvec::SmallVec;

/// The maximum number of properties that a partition can combine.
const PROPERTIES_MAX: usize = 8;
/// The prefix lengths that identify one client. An IPv6 client usually has a whole network.
const CLIENT_PREFIX_V4: u8 = 32;
const CLIENT_PREFIX_V6: u8 = 64;
/// 2^64 divided by the golden ratio. Multiplying by it spreads small numbers over all bits.
const GOLDEN_RATIO: u64 = 0x9E37_79B9_7F4A_7C15;
/// Reports show at most this many characters of a header value.
const VALUE_CHARS_MAX: usize = 64;
/// The length of the partition key in responses, before it is encoded.
const LABEL_BYTES: usize = 6;
/// The length of the partition key in Base64.
pub(super) const LABEL_CHARS: usize = LABEL_BYTES / 3 * 4;

/// The type bytes of the items in the hashed data. They must be the same on all nodes.
mod tag {
    pub(super) const POLICY: u8 = 0;
    pub(super) const TEXT: u8 = 1;
    pub(super) const HEADER: u8 = 2;
    pub(super) const GROUP: u8 = 4;
    /// A full IPv6 address, whose prefix length of 128 can't be added to `NETWORK`.
    pub(super) const SINGLE_ADDRESS: u8 = 5;
    pub(super) const COMPUTED: u8 = 6;
    /// Follows the name of a team's object, so that it continues no count of an earlier owner.
    pub(super) const TEAM_START: u8 = 7;
    /// The prefix length is added to this byte.
    pub(super) const NETWORK: u8 = 128;
}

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
    /// Nothing: all requests share one count.
    #[schemars(extend("x-level" = 4))]
    All,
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
    CLIENT_PREFIX_V4
}

fn v6_default() -> u8 {
    CLIENT_PREFIX_V6
}

/// The properties in the config: a single word, or a list of words.
pub(super) type By = OneOrList<Word, PROPERTIES_MAX>;

/// Refuses a limit without `by`, because one client could use it up for all others. A stored limit
/// without `by` counts like one with `all`.
pub(super) fn review(by: Option<&By>, review: &mut Review) {
    if by.is_none_or(|by| by.0.is_empty()) {
        review.refuse(
            "by",
            "is required: write consumer or address to give each client its own limit, or all for \
             one limit that all clients share",
        );
    }
}

/// Declares whether a new API key gets a new count.
pub(super) fn credential_use(by: &By) -> CredentialUse {
    let mut used = CredentialUse::default();
    for word in &by.0 {
        match word {
            Word::Key => used.counts_by_api_key = true,
            Word::Header(name) => used.counted_names.push(name.clone()),
            Word::Expression(text) => {
                used.counts_by_api_key |= reads_key_id(text);
                let words = text.split(|c: char| !c.is_alphanumeric() && c != '-' && c != '_');
                used.counted_names.extend(words.map(str::to_owned));
            }
            _ => {}
        }
    }
    used
}

/// Compiles the properties, of which `all` has none. Errors are reported at this path.
pub(super) fn compile(by: By, path: &str, violations: &mut Violations) -> Box<[Property]> {
    let is_combination = by.0.len() > 1;
    let mut properties = Vec::with_capacity(by.0.len());
    for word in by.0 {
        let property = match word {
            Word::All => {
                if is_combination {
                    let message = "can't combine all with other properties: remove it";
                    violations.add(path.to_owned(), message.to_owned());
                }
                continue;
            }
            Word::Consumer => Property::Consumer,
            Word::Group => Property::Group,
            Word::Key => Property::Key,
            Word::Route => Property::Route,
            Word::Address => Property::Network {
                v4: CLIENT_PREFIX_V4,
                v6: CLIENT_PREFIX_V6,
            },
            Word::Network { v4, v6 } => Property::Network { v4, v6 },
            Word::Expression(text) => match violations.compile_program(path, &text, body_scope()) {
                Some(program) => Property::Expression(Computed {
                    text: text.into(),
                    program,
                }),
                None => continue,
            },
            Word::Header(name) => match HeaderName::from_bytes(name.as_bytes()) {
                Ok(name) => Property::Header(name),
                Err(_) => {
                    violations.add(path.to_owned(), format!("{name:?} is not a header name"));
                    continue;
                }
            },
        };
        if properties.contains(&property) {
            violations.add(path.to_owned(), "has the same property twice".to_owned());
        }
        properties.push(property);
    }
    properties.into()
}

/// The value of a property for a request.
enum Value<'e> {
    /// The name of the property, and the name of the object.
    Object(&'static str, &'e Name),
    /// The id of an API key.
    Key(&'e str),
    Header(&'e HeaderName, Cow<'e, [u8]>),
    /// The source text of the expression, and its result.
    Computed(&'e str, String),
    /// The network address, and the prefix length.
    Network(IpAddr, u8),
}

impl Property {
    /// Returns a text that is equal for two properties if they always select the same counters.
    pub(super) fn identity(&self) -> String {
        match self {
            Self::Expression(computed) => computed.text.to_string(),
            other => format!("{other:?}"),
        }
    }

    /// Returns the value for this request. If it has none, the client's address is used. So clients
    /// that omit a header or an API key are still counted separately.
    ///
    /// # Errors
    /// If targets may read different values from the request, as with a repeated header. A client
    /// could otherwise get a new counter for each request.
    fn value<'e>(&'e self, exchange: &'e Exchange<'_>) -> Result<Value<'e>, Ambiguous> {
        let caller = exchange.caller.as_ref();
        let value = match self {
            Self::Consumer => caller
                .and_then(|caller| caller.consumer.as_ref())
                .map(|consumer| Value::Object("consumer", consumer)),
            Self::Group => exchange
                .groups()
                .first()
                .map(|group| Value::Object("group", group)),
            Self::Key => caller
                .and_then(|caller| caller.key.as_deref())
                .map(Value::Key),
            Self::Route => Some(Value::Object("route", exchange.route)),
            Self::Header(name) => {
                read_header(name, exchange)?.map(|value| Value::Header(name, value))
            }
            Self::Expression(Computed { text, program }) => {
                let value =
                    exchange.measure(program, |value| value.to_text().map(Cow::into_owned))?;
                value.map(|value| Value::Computed(text, value))
            }
            Self::Network { v4, v6 } => Some(network(exchange.client.nearest(), *v4, *v6)),
        };
        Ok(value.unwrap_or_else(|| {
            let address = exchange.client.nearest();
            network(address, CLIENT_PREFIX_V4, CLIENT_PREFIX_V6)
        }))
    }
}

/// Reads a request header. A trailer of the same name is not forwarded to the target.
fn read_header<'e>(
    name: &'e HeaderName,
    exchange: &'e Exchange<'_>,
) -> Result<Option<Cow<'e, [u8]>>, Ambiguous> {
    let mut reading = Reading::default();
    let value = reading.header(exchange.headers, name.as_str());
    // Targets may interpret the header differently, for example if it is repeated.
    let has_other_reading = reading.advance()?;
    if has_other_reading {
        return Err(reading.ambiguous());
    }

    if let Some(body) = &*exchange.body {
        body.withhold_trailers(slice::from_ref(name));
    }
    Ok(value.or_else(|| hidden_credential(name, exchange).map(Cow::Borrowed)))
}

/// Returns the credential of a header that authentication has removed from the request.
fn hidden_credential<'e>(name: &'e HeaderName, exchange: &'e Exchange<'_>) -> Option<&'e [u8]> {
    let line = exchange.caller.as_ref()?.hidden.header(name.as_str())?;
    // Only the last word counts, because a scheme such as `Bearer` has many spellings.
    line.rsplit(u8::is_ascii_whitespace).next()
}

/// Returns the network of an address, with the prefix length for its IP version.
fn network(address: IpAddr, v4: u8, v6: u8) -> Value<'static> {
    // The shift overflows for the prefix length 0, whose mask is 0.
    match address.to_canonical() {
        IpAddr::V4(address) => {
            let mask = u32::MAX.checked_shl(u32::BITS - u32::from(v4)).unwrap_or(0);
            Value::Network(IpAddr::V4((u32::from(address) & mask).into()), v4)
        }
        IpAddr::V6(address) => {
            let mask = u128::MAX
                .checked_shl(u128::BITS - u32::from(v6))
                .unwrap_or(0);
            Value::Network(IpAddr::V6((u128::from(address) & mask).into()), v6)
        }
    }
}

/// Identifies the counter for a request: a keyed hash of the policy and the request's properties.
/// The key is a secret of the cluster, so that clients can't choose values that share a counter
/// with others (SipHash-1-3: J.-P. Aumasson and D. J. Bernstein, "SipHash: a fast short-input PRF",
/// 2012).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Partition {
    /// The half of the hash from which the keys of counters are derived.
    counter: u64,
    /// The half of the hash that identifies the partition in responses.
    label: u64,
    /// True if no value identifies a client. Many clients can have one address.
    pub(super) is_shared: bool,
}

impl Partition {
    /// Computes the partition of a request. `group` separates the counters of a group's variant of
    /// the policy.
    ///
    /// # Errors
    /// If targets can read several values of a property.
    pub(super) fn new(
        counts_name: &str,
        group: Option<&Name>,
        by: &[Property],
        exchange: &Exchange<'_>,
    ) -> Result<Self, Ambiguous> {
        Self::on_route(counts_name, group, by, exchange, exchange.route)
    }

    /// Like [`Self::new`], if the request had this route.
    pub(super) fn on_route(
        counts_name: &str,
        group: Option<&Name>,
        by: &[Property],
        exchange: &Exchange<'_>,
        route: &Name,
    ) -> Result<Self, Ambiguous> {
        let secret = exchange.directory.rate_secret();
        // The data is collected first, because hashing once is faster than many small updates. Each
        // item starts with its type and length, so that different partitions never result in the
        // same bytes.
        let mut bytes = SmallVec::<u8, 128>::new();
        let mut append = |tag: u8, item: &[u8]| {
            bytes.push(tag);
            bytes.extend_from_slice_copy(&(item.len() as u64).to_le_bytes());
            bytes.extend_from_slice_copy(item);
        };

        append(tag::POLICY, counts_name.as_bytes());
        if let Some(group) = group {
            append(tag::GROUP, group.as_str().as_bytes());
        }
        let mut is_shared = true;
        for property in by {
            let value = match property {
                Property::Route => Value::Object("route", route),
                _ => property.value(exchange)?,
            };
            is_shared &= matches!(property, Property::Group | Property::Route)
                || matches!(value, Value::Network(..));
            match value {
                Value::Object(_, name) => {
                    append(tag::TEXT, name.as_str().as_bytes());
                    if let Some(start_s) = exchange.directory.team_start_s(name) {
                        append(tag::TEAM_START, &start_s.to_le_bytes());
                    }
                }
                Value::Key(id) => append(tag::TEXT, id.as_bytes()),
                Value::Header(_, value) => append(tag::HEADER, &value),
                Value::Computed(_, value) => append(tag::COMPUTED, value.as_bytes()),
                Value::Network(IpAddr::V4(address), prefix_length) => {
                    append(tag::NETWORK | prefix_length, &address.octets());
                }
                Value::Network(IpAddr::V6(address), 128) => {
                    append(tag::SINGLE_ADDRESS, &address.octets());
                }
                Value::Network(IpAddr::V6(address), prefix_length) => {
                    append(tag::NETWORK | prefix_length, &address.octets());
                }
            }
        }

        let digest = SipHasher13::new_with_keys(secret.key0, secret.key1).hash(&bytes);
        Ok(Self {
            counter: digest.h1,
            label: digest.h2,
            is_shared,
        })
    }

    /// Returns the key of the counter for a kind of limit: the length of its window in
    /// milliseconds, a number for calendar periods, or 0 for concurrent requests. The key does not
    /// depend on the limit, so counts are kept when the limit changes.
    pub(super) fn key(&self, kind: u32) -> NonZeroU64 {
        let bits = self.counter ^ u64::from(kind).wrapping_mul(GOLDEN_RATIO);
        NonZeroU64::new(base::random::mix_bits(bits)).unwrap_or(NonZeroU64::MIN)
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

/// Returns the name under which the policy keeps its counts: see [`model::Config::counts_name`].
pub(super) fn counts_name(context: BuildContext<'_>) -> String {
    match context.config {
        Some(config) => config.counts_name(context.name.as_str()),
        None => context.name.to_string(),
    }
}

/// Returns the group if its variant of the policy needs separate counters, because a shared counter
/// would have two limits. Returns `None` if each consumer or key has its own counter anyway: its
/// count then stays valid when the consumer moves to another group.
pub(super) fn group_with_own_counters(by: &[Property], group: Option<&Name>) -> Option<Name> {
    let is_per_caller = by
        .iter()
        .any(|property| matches!(property, Property::Consumer | Property::Key));
    if is_per_caller { None } else { group.cloned() }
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

    let is_per_network = by
        .iter()
        .any(|property| matches!(property, Property::Network { .. }));
    let follows_authentication = !declaration.needs.is_empty()
        || !declaration.reads.is_empty()
        || declaration.variables.iter().any(needs_authentication);
    Declaration {
        // An early limit runs before authentication. That is safe with a counter for each address,
        // because an unauthenticated client can use up only its own limit.
        is_early_limit: is_per_network && !follows_authentication,
        refunds_earlier_limits: true,
        parses_request_body: BodyUse::of(&declaration.variables) == BodyUse::Json,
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

/// What a request must keep to [`describe`] its partition after the exchange is gone.
#[derive(Debug)]
pub(super) enum Subject {
    /// The usual case, which needs no allocation: a network address and its prefix length.
    Network(IpAddr, u8),
    Described(String),
}

impl Subject {
    pub(super) fn new(by: &[Property], exchange: &Exchange<'_>) -> Self {
        if let [property @ Property::Network { .. }] = by
            && let Ok(Value::Network(address, prefix_length)) = property.value(exchange)
        {
            return Self::Network(address, prefix_length);
        }
        Self::Described(describe(by, exchange))
    }

    pub(super) fn describe(&self) -> String {
        match self {
            Self::Network(address, prefix_length) => describe_network(*address, *prefix_length),
            Self::Described(text) => text.clone(),
        }
    }
}

/// Returns a human-readable description, for example `consumer acme, route orders`.
pub(super) fn describe(by: &[Property], exchange: &Exchange<'_>) -> String {
    let descriptions: Vec<String> = by
        .iter()
        .filter_map(|property| property.value(exchange).ok())
        .map(|value| describe_value(value, exchange))
        .collect();
    descriptions.join(", ")
}

/// Describes one property, but hides a value that could reveal a credential.
fn describe_value(value: Value<'_>, exchange: &Exchange<'_>) -> String {
    match value {
        Value::Object(property, name) => format!("{property} {name}"),
        Value::Key(id) => format!("key {id}"),
        Value::Network(address, prefix_length) => describe_network(address, prefix_length),
        Value::Header(name, value)
            if model::credential::is_credential(name.as_str())
                || reveals_credential(&value, exchange) =>
        {
            format!("{name} (hidden)")
        }
        Value::Header(name, value) => {
            format!("{name} {}", quote_value(&String::from_utf8_lossy(&value)))
        }
        Value::Computed(expression, value)
            if model::credential::reads_credential(expression)
                || reveals_credential(value.as_bytes(), exchange) =>
        {
            format!("{expression} (hidden)")
        }
        Value::Computed(expression, value) => format!("{expression} {}", quote_value(&value)),
    }
}

fn describe_network(address: IpAddr, prefix_length: u8) -> String {
    match (address, prefix_length) {
        (IpAddr::V4(_), 32) | (_, 128) => format!("address {address}"),
        _ => format!("network {address}/{prefix_length}"),
    }
}

/// True if the value contains a credential of the caller, or is a part of one.
fn reveals_credential(value: &[u8], exchange: &Exchange<'_>) -> bool {
    exchange
        .caller
        .iter()
        .flat_map(|caller| caller.hidden.values())
        .any(|credential| contains(credential, value) || contains(value, credential))
}

/// True if `needle` is not empty and occurs in `haystack`.
fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    !needle.is_empty()
        && haystack
            .windows(needle.len())
            .any(|window| window == needle)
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
