//! The variables of expressions, for hosts that look up their values themselves.

use expression::Name;

use crate::caller::CallerFact;

/// A variable of [`request_scope`](super::request_scope), or of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fact {
    /// `request.method`
    Method,
    /// `request.scheme`
    Scheme,
    /// `request.host`
    Host,
    /// `request.port`
    Port,
    /// `request.authority`
    Authority,
    /// `request.path`
    Path,
    /// `request.query_string`
    QueryString,
    /// `request.address`
    Address,
    /// `request.id`
    Id,
    /// `request.query`
    Query,
    /// `request.headers`
    Headers,
    /// `request.params`: the variables of the path template.
    Params,
    /// `request.cookies`
    Cookies,
    /// A member of `caller` that a policy sets.
    Caller(CallerFact),
    /// `caller.labels`: the labels of the consumer.
    CallerLabels,
    /// `now`
    Now,
    /// `body`
    Body,
    /// `response.status`
    Status,
    /// `response.headers`
    ResponseHeaders,
}

/// The variables, in the order in which the scopes declare them.
pub(super) const FACTS: [(&str, Fact); 26] = [
    ("request.method", Fact::Method),
    ("request.scheme", Fact::Scheme),
    ("request.host", Fact::Host),
    ("request.port", Fact::Port),
    ("request.authority", Fact::Authority),
    ("request.path", Fact::Path),
    ("request.query_string", Fact::QueryString),
    ("request.address", Fact::Address),
    ("request.id", Fact::Id),
    ("request.query", Fact::Query),
    ("request.headers", Fact::Headers),
    ("request.params", Fact::Params),
    ("request.cookies", Fact::Cookies),
    ("caller.consumer", Fact::Caller(CallerFact::Consumer)),
    ("caller.groups", Fact::Caller(CallerFact::Groups)),
    ("caller.key", Fact::Caller(CallerFact::Key)),
    ("caller.issuer", Fact::Caller(CallerFact::Issuer)),
    ("caller.subject", Fact::Caller(CallerFact::Subject)),
    ("caller.client", Fact::Caller(CallerFact::Client)),
    ("caller.scopes", Fact::Caller(CallerFact::Scopes)),
    ("caller.claims", Fact::Caller(CallerFact::Claims)),
    ("caller.labels", Fact::CallerLabels),
    ("now", Fact::Now),
    ("body", Fact::Body),
    ("response.status", Fact::Status),
    ("response.headers", Fact::ResponseHeaders),
];

/// Returns the fact for a variable. Its index in its scope is usually its index in [`FACTS`]. But a
/// scope may omit variables, so a mismatch falls back to a search.
pub(super) fn fact(name: &Name) -> Option<Fact> {
    if let Some((text, fact)) = FACTS.get(name.index())
        && *text == name.as_str()
    {
        return Some(*fact);
    }
    let (_, fact) = FACTS.iter().find(|(text, _)| *text == name.as_str())?;
    Some(*fact)
}

/// Returns the facts for the variables in [`request_scope`](super::request_scope), in their order.
pub fn request_facts() -> impl Iterator<Item = Fact> {
    FACTS
        .iter()
        .map(|(_, fact)| *fact)
        // The variables of responses begin here.
        .take_while(|fact| *fact != Fact::Status)
}
