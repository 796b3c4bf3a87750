//! Policy `authorize`: allow and deny rules on the caller and the request.
//!
//! The rules fail closed. A target may act on another method than the one in the request line, for
//! example because of a method override, so the rules must allow each of these methods.

mod callers;
mod decide;
mod edits;
mod explain;

use std::{collections::BTreeSet, net::IpAddr, str, sync::Arc};

use expression::{EvalError, ParsedExpression, Program, Scope};
use http::{Method, header};
use model::{Config, Kind, Name, policy::Reference};
use policy::{
    BodyUse, BuildContext, BuildResult, Declaration, Exchange, FieldNames, LogField, Policy,
    PolicyType, Reason, Refusal, Review, Stage, StreamVerdict, Verdict, Violations,
    addresses::{self, AddressItem, Addresses},
    caller::CallerFact,
    facts::body_scope,
    message::reading::{self, Ambiguous},
    notes::RefusalCause,
};
use schemars::JsonSchema;
use serde::Deserialize;

use self::decide::{Denial, Objection};
use crate::{identity, reasons};

/// The maximum number of rules in a list, and of values in a field of a rule.
const ENTRIES_MAX: usize = 1_000;
/// The maximum number of methods in a request, including method overrides.
const METHODS_MAX: usize = 4;
/// The variables whose values come from the headers of a request.
const HEADER_VARIABLES: [&str; 5] = [
    "request.headers",
    "request.cookies",
    "request.scheme",
    "request.port",
    "request.authority",
];

/// Allows or denies requests, or calls of MCP tools, by rules. They can use the caller and the
/// request.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// Refuse requests that match any rule in this list, even if they also match `allow`.
    #[serde(default)]
    #[schemars(length(max = ENTRIES_MAX), extend("x-access" = "deny"))]
    deny: Vec<RuleSpec>,
    /// Accept only requests that match a rule in this list. The default is every request.
    #[schemars(length(min = 1, max = ENTRIES_MAX), extend("x-access" = "allow"))]
    allow: Option<Vec<RuleSpec>>,
}

/// A rule. A request matches if it matches all fields.
#[derive(PartialEq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
struct RuleSpec {
    /// The caller is in any of these groups.
    #[schemars(length(min = 1, max = ENTRIES_MAX))]
    groups: Option<BTreeSet<Name>>,
    /// The caller is a consumer in this list.
    #[schemars(length(min = 1, max = ENTRIES_MAX))]
    consumers: Option<BTreeSet<Name>>,
    /// The request has a method in this list.
    #[schemars(length(min = 1, max = ENTRIES_MAX), extend("x-text" = "plain"))]
    #[schemars(extend("x-spelling" = "method"))]
    methods: Option<Vec<String>>,
    /// The client's address matches an address, CIDR range or `{list: NAME}` in this list.
    #[schemars(length(min = 1, max = ENTRIES_MAX), extend("x-text" = "plain"))]
    addresses: Option<Vec<AddressItem>>,
    /// The caller's token has all of these scopes.
    #[schemars(length(min = 1, max = ENTRIES_MAX), extend("x-text" = "plain"))]
    scopes: Option<Vec<String>>,
    /// This expression is true, such as `caller.claims.tier == 'gold'`. It knows `request`,
    /// `caller`, `now`, `body` and `raw_body`.
    #[schemars(extend("x-text" = "expression"))]
    when: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Authorize {
    deny: Box<[Rule]>,
    /// `None` allows every request that is not denied.
    allow: Option<Box<[Rule]>>,
    /// True if a rule depends on the method.
    reads_method: bool,
    /// See [`Declaration::selects_callers`].
    selects_callers: bool,
}

/// A compiled [`RuleSpec`]. A field that is `None` or empty matches every request.
#[derive(Debug)]
struct Rule {
    groups: Option<BTreeSet<Name>>,
    consumers: Option<BTreeSet<Name>>,
    methods: Option<Vec<Method>>,
    addresses: Option<Addresses>,
    scopes: Box<[Box<str>]>,
    when: Option<Program>,
    /// The form in which `when` needs the body.
    body: BodyUse,
}

impl PolicyType for Authorize {
    const NAME: &'static str = "authorize";
    const EXAMPLE: &'static str = "{allow: [{methods: [GET, HEAD]}, {scopes: [orders.write]}]}";
    const STAGE: Stage = Stage::Authorize;
    const IS_FOR_TEAMS: bool = true;
    const LOG_FIELDS: &'static [LogField] = &[addresses::LOG_FIELD];
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        if spec.deny.is_empty() && spec.allow.is_none() {
            violations.add("", "needs allow or deny, or both".to_owned());
        }

        let scope = context.scope_with_secrets(body_scope());
        let selects_callers = callers::are_selected(&spec, &scope);
        let deny = compile_rules(spec.deny, "deny", &scope, context.config, &mut violations);
        let allow = spec
            .allow
            .map(|rules| compile_rules(rules, "allow", &scope, context.config, &mut violations));
        violations.into_result()?;

        let reads_method = deny
            .iter()
            .chain(allow.iter().flatten())
            .any(Rule::reads_method);
        Ok(Arc::new(Authorize {
            deny,
            allow,
            reads_method,
            selects_callers,
        }))
    }

    fn is_weakened(old: &Spec, new: &Spec, configs: [&Config; 2]) -> bool {
        edits::denies_less(old, new, configs) || edits::admits_everybody_anew(old, new, configs)
    }

    fn restricted_groups(spec: &Spec) -> Vec<String> {
        let denying = spec.deny.iter().map(|rule| (rule, true));
        let allowing = spec.allow.iter().flatten().map(|rule| (rule, false));
        let conditions = denying.chain(allowing).filter_map(|(rule, refusal)| {
            Some(ParsedExpression::new(rule.when.as_deref()?)?.groups_that_cause(refusal))
        });
        conditions.flatten().collect()
    }

    fn review(spec: &Spec, review: &mut Review) {
        for (index, rule) in spec.allow.iter().flatten().enumerate() {
            let path = format!("allow[{index}]");
            rule.review(&path, review);
            // This rule fails closed, and some providers issue such scopes.
            for scope in rule.pattern_like_scopes() {
                let message = format!(
                    "{scope:?} matches only a scope with exactly this name: list each scope"
                );
                review.warn(format!("{path}.scopes"), message);
            }
        }
        for (index, rule) in spec.deny.iter().enumerate() {
            let path = format!("deny[{index}]");
            rule.review(&path, review);
            for scope in rule.pattern_like_scopes() {
                let message = format!(
                    "{scope:?} is not a pattern or a list here: write a rule for each scope. For a \
                     scope with exactly this name, write `when: \"'{scope}' in caller.scopes\"`"
                );
                review.refuse(format!("{path}.scopes"), message);
            }
        }
    }

    /// Groups and consumers must exist: a mistyped name in `deny` would let everybody pass.
    fn references(spec: &Spec) -> Vec<Reference> {
        let mut references = Vec::new();
        let allow = spec.allow.as_deref().unwrap_or_default();
        for (list, rules) in [("deny", spec.deny.as_slice()), ("allow", allow)] {
            for (index, rule) in rules.iter().enumerate() {
                let groups = rule.groups.iter().flatten();
                let consumers = rule.consumers.iter().flatten();
                references.extend(Reference::list(
                    &format!("{list}[{index}].groups"),
                    Kind::Group,
                    groups,
                ));
                references.extend(Reference::list(
                    &format!("{list}[{index}].consumers"),
                    Kind::Consumer,
                    consumers,
                ));
                references.extend(addresses::references(
                    &format!("{list}[{index}].addresses"),
                    rule.addresses.as_deref().unwrap_or_default(),
                ));
            }
        }
        references
    }
}

/// Compiles the rules of the list `field`.
fn compile_rules(
    specs: Vec<RuleSpec>,
    field: &str,
    scope: &Scope,
    config: Option<&Config>,
    violations: &mut Violations,
) -> Box<[Rule]> {
    let mut rules = Vec::with_capacity(specs.len());
    for (index, spec) in specs.into_iter().enumerate() {
        rules.push(spec.compile(&format!("{field}[{index}]"), scope, config, violations));
    }
    rules.into()
}

/// Parses a method, which must be in upper case.
fn parse_method(text: &str) -> Result<Method, String> {
    match Method::from_bytes(text.as_bytes()) {
        Ok(method) if text == text.to_ascii_uppercase() => Ok(method),
        _ => Err(format!("{text:?} is not a method: write for example GET")),
    }
}

impl RuleSpec {
    /// Reports values that would match no request.
    fn review(&self, path: &str, review: &mut Review) {
        review.refuse_unused_methods(
            &format!("{path}.methods"),
            self.methods.as_deref().unwrap_or_default(),
        );

        if let Some(text) = &self.when {
            // The values of secrets don't matter here, and `build` reports all errors.
            let scope = body_scope().clone().secrets(|_| Some(Vec::new()));
            if let Ok(when) = Program::compile(text, &scope) {
                for mismatch in when.mismatches() {
                    review.refuse(format!("{path}.when"), mismatch.to_string());
                }
            }
        }
    }

    /// Returns the scopes that look like a pattern or a list, but are compared exactly.
    fn pattern_like_scopes(&self) -> impl Iterator<Item = &String> {
        let scopes = self.scopes.iter().flatten();
        scopes.filter(|scope| scope.contains(['*', ' ', ',']))
    }

    /// True if the rule has no condition.
    fn is_empty(&self) -> bool {
        matches!(
            self,
            Self {
                groups: None,
                consumers: None,
                methods: None,
                addresses: None,
                scopes: None,
                when: None
            }
        )
    }

    fn compile(
        self,
        path: &str,
        scope: &Scope,
        config: Option<&Config>,
        violations: &mut Violations,
    ) -> Rule {
        if self.is_empty() {
            violations.add(
                path.to_owned(),
                "matches every request: add a condition".to_owned(),
            );
        }

        let addresses = self.addresses.map(|items| {
            Addresses::compile(&format!("{path}.addresses"), &items, config, violations)
        });
        let methods = self
            .methods
            .map(|texts| violations.parse_each(&format!("{path}.methods"), &texts, parse_method));
        let when = self
            .when
            .and_then(|text| violations.compile_program(&format!("{path}.when"), &text, scope));
        let scopes = self
            .scopes
            .unwrap_or_default()
            .into_iter()
            .map(Box::from)
            .collect();
        let body = BodyUse::of(when.iter().flat_map(Program::names));

        Rule {
            groups: self.groups,
            consumers: self.consumers,
            methods,
            addresses,
            scopes,
            when,
            body,
        }
    }
}

/// How a rule treats an unknown client address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum IfUndecidable {
    /// It counts as a match, so that a `deny` rule fails closed.
    Matches,
    /// It counts as a mismatch, so that an `allow` rule fails closed.
    Differs,
}

/// A field of a rule that a request does not match.
#[derive(Debug)]
enum Mismatch {
    Methods,
    Groups,
    Consumers,
    Addresses,
    /// `when` is false.
    When,
    /// `when` can't be evaluated. A `deny` rule then refuses the request.
    Failed(EvalError),
    /// Targets could interpret the request in several ways, and `when` holds for only some of them.
    /// A `deny` rule then refuses the request.
    AmbiguousHead(Ambiguous),
    /// `when` can't be evaluated before the body is loaded.
    UnreadBody,
    /// `when` has used an ambiguous member of the body.
    AmbiguousBody(Ambiguous),
}

impl Rule {
    /// Returns the facts about the caller that the fields besides `when` compare.
    fn needs(&self) -> impl Iterator<Item = CallerFact> {
        let consumer = self.consumers.as_ref().map(|_| CallerFact::Consumer);
        let groups = self.groups.as_ref().map(|_| CallerFact::Groups);
        let scopes = self.scopes.first().map(|_| CallerFact::Scopes);
        [consumer, groups, scopes].into_iter().flatten()
    }

    fn reads_method(&self) -> bool {
        let mut names = self.when.iter().flat_map(Program::names);
        self.methods.is_some() || names.any(|name| name.as_str() == "request.method")
    }

    fn reads_address(&self) -> bool {
        let mut names = self.when.iter().flat_map(Program::names);
        self.addresses.is_some() || names.any(|name| name.as_str() == "request.address")
    }

    /// True if `methods` or `when` mentions HEAD.
    fn names_head(&self) -> bool {
        if let Some(methods) = &self.methods
            && methods.contains(&Method::HEAD)
        {
            return true;
        }
        self.when
            .as_ref()
            .is_some_and(|when| when.text().contains("HEAD"))
    }

    /// Returns the method to match against this rule. A HEAD request is also checked as GET, unless
    /// the rule mentions HEAD explicitly.
    fn effective_method<'m>(&self, exchange: &Exchange<'_>, method: &'m str) -> &'m str {
        if *exchange.method == Method::HEAD && method == "GET" && self.names_head() {
            "HEAD"
        } else {
            method
        }
    }

    /// Returns the first field except `scopes` that the request does not match with this method
    /// and this client address.
    fn mismatch(
        &self,
        exchange: &Exchange<'_>,
        method: &str,
        address: Option<IpAddr>,
        if_undecidable: IfUndecidable,
    ) -> Option<Mismatch> {
        let method = self.effective_method(exchange, method);
        if let Some(methods) = &self.methods
            && !methods.iter().any(|listed| listed.as_str() == method)
        {
            return Some(Mismatch::Methods);
        }
        if let Some(groups) = &self.groups
            && !exchange.groups().iter().any(|group| groups.contains(group))
        {
            return Some(Mismatch::Groups);
        }
        if let Some(consumers) = &self.consumers
            && !consumer_name(exchange).is_some_and(|name| consumers.contains(name))
        {
            return Some(Mismatch::Consumers);
        }
        if let Some(addresses) = &self.addresses {
            let is_within = match address {
                Some(client) => addresses.contains(client),
                None => if_undecidable == IfUndecidable::Matches,
            };
            if !is_within {
                return Some(Mismatch::Addresses);
            }
        }

        if !exchange.is_body_loaded(self.body) {
            return Some(Mismatch::UnreadBody);
        }
        // Without `when`, all fields have matched.
        let when = self.when.as_ref()?;
        match exchange.access_condition(address, when, method) {
            Ok(Ok(true)) => None,
            Ok(Ok(false)) => Some(Mismatch::When),
            Ok(Err(error)) => Some(Mismatch::Failed(error)),
            Err(ambiguous) if ambiguous.is_in_body() => Some(Mismatch::AmbiguousBody(ambiguous)),
            Err(ambiguous) => Some(Mismatch::AmbiguousHead(ambiguous)),
        }
    }

    /// True if the caller's token has all scopes of the rule.
    fn matches_scopes(&self, exchange: &Exchange<'_>) -> bool {
        let token = exchange
            .caller
            .as_ref()
            .and_then(|caller| caller.token.as_ref());
        let granted = token.map_or(&[][..], |token| &token.scopes);
        self.scopes.iter().all(|scope| granted.contains(scope))
    }
}

/// Returns the name of the caller's consumer, if there is one.
fn consumer_name<'e>(exchange: &'e Exchange<'_>) -> Option<&'e Name> {
    exchange.caller.as_ref()?.consumer.as_ref()
}

impl Policy for Authorize {
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let objection =
            self.find_for_methods(exchange, |method| self.check(exchange, method).err());
        match objection {
            Ok(None) => Ok(Verdict::Pass),
            Ok(Some(Objection::Denied(denial))) => {
                let lists = self.refusing_lists(exchange, &denial);
                addresses::log_lists(exchange, &lists);
                Err(refuse(exchange, &denial))
            }
            Err(TooManyMethods) => Err(refuse(exchange, &Denial::TooManyMethods)),
            Ok(Some(Objection::AmbiguousBody(ambiguous))) => Err(ambiguous.refusal()),
            Ok(Some(Objection::UnreadBody(body_use))) => match exchange.load_body(body_use)? {
                Some(wait) => Ok(wait),
                // The body is loaded now, so this recurses at most once for each `BodyUse`.
                None => self.request(exchange),
            },
        }
    }

    fn declare(&self) -> Declaration {
        let rules = || self.deny.iter().chain(self.allow.iter().flatten());
        let variables: Vec<_> = rules()
            .flat_map(|rule| &rule.when)
            .flat_map(Program::names)
            .cloned()
            .collect();
        let reads_variable = |prefix: &str| {
            variables
                .iter()
                .any(|name| name.as_str().starts_with(prefix))
        };

        let field_names = if rules().any(|rule| rule.body != BodyUse::None) {
            FieldNames::Exact
        } else if reads_variable("request.query") {
            FieldNames::AnySpelling
        } else {
            FieldNames::Unused
        };
        let reads_content = field_names != FieldNames::Unused
            || self.reads_method
            || reads_variable("request.path");

        let judges_streams_by_headers = HEADER_VARIABLES.into_iter().any(reads_variable);

        let needs = rules().flat_map(Rule::needs).collect();
        let denies_by = self.deny.iter().flat_map(Rule::needs).collect();
        Declaration {
            needs,
            denies_by,
            selects_callers: self.selects_callers,
            variables,
            judges_streams_by_headers,
            reads_content,
            reads_path_only_in_expressions: true,
            parses_request_body: rules().any(|rule| rule.body == BodyUse::Json),
            field_names,
            ..Declaration::complete()
        }
    }

    fn judge_stream(&self, exchange: &Exchange<'_>) -> StreamVerdict {
        let refused = self.find_for_methods(exchange, |method| {
            (!self.allows_stream(exchange, method)).then_some(())
        });
        StreamVerdict::accepted_if(matches!(refused, Ok(None)))
    }

    fn explain(&self, exchange: &Exchange<'_>, _: Option<Reason>) -> Option<String> {
        match self.find_for_methods(exchange, |method| self.check(exchange, method).err()) {
            // The refusal already describes the error in the body.
            Ok(Some(Objection::UnreadBody(_) | Objection::AmbiguousBody(_))) => None,
            _ => Some(self.explain_decision(exchange)),
        }
    }
}

/// The request has more than [`METHODS_MAX`] methods.
struct TooManyMethods;

impl Authorize {
    /// Calls `find` with each method that a target might act on, and returns the first result.
    fn find_for_methods<T>(
        &self,
        exchange: &Exchange<'_>,
        mut find: impl FnMut(&str) -> Option<T>,
    ) -> Result<Option<T>, TooManyMethods> {
        let sent_method = exchange.method.as_str();
        if !self.reads_method {
            return Ok(find(sent_method));
        }

        let methods = reading::methods(sent_method, exchange.query.as_deref(), exchange.headers);
        if methods.len() > METHODS_MAX {
            return Err(TooManyMethods);
        }

        let explicit_methods = methods
            .iter()
            .flatten()
            .filter_map(|method| str::from_utf8(method).ok());

        // Targets usually handle HEAD with their GET handler (RFC 9110, section 9.3.2).
        let implied_method = (sent_method == "HEAD").then_some("GET");
        Ok(explicit_methods.chain(implied_method).find_map(find))
    }
}

/// Builds the refusal, and notes its cause for the record of the request. The client learns only
/// which scopes its token lacks (RFC 6750, section 3.1).
fn refuse(exchange: &mut Exchange<'_>, denial: &Denial<'_>) -> Refusal {
    exchange
        .hooks
        .notes
        .insert(RefusalCause(denial.to_string()));

    let reason = match denial {
        Denial::Deny(_, Some(Mismatch::Failed(_))) => reasons::RULE_FAILED,
        Denial::Scopes(..) => Reason::ScopeMissing,
        Denial::UnlistedProxy(_) => Reason::ProxyUnlisted,
        _ => Reason::RuleDenied,
    };
    let mut refusal = identity::denied(reason);

    if let Denial::Scopes(_, scopes) = denial {
        let challenge = format!(
            r#"Bearer error="insufficient_scope", scope="{}""#,
            scopes.join(" ")
        );
        if let Ok(value) = base::header_value::from_text(challenge) {
            refusal.headers.push((header::WWW_AUTHENTICATE, value));
        }
    }
    refusal
}

#[cfg(test)]
mod tests;
