//! Generates small configs and changes, and says by simple rules what they mean.

use std::sync::LazyLock;

use base::random::{mix_bits, scaled};
use model::{Kind, Op};
use regex_automata::meta::Regex;
use serde_json::{Value, json};
use testkit::put;

/// What a caller must have to be served, with one bit for each fact.
pub(super) type Needs = u16;
pub(super) const CREDENTIAL: Needs = 1;
const KEY: Needs = CREDENTIAL | 2;
const PASSWORD: Needs = CREDENTIAL | 4;
const STAFF: Needs = 8;
const OFFICE: Needs = 16;
pub(super) const WITHIN_LIMIT: Needs = 32;
pub(super) const CERTIFICATE: Needs = 64;
/// An IPv4 address.
const IPV4: Needs = 256;
/// No caller has this.
pub(super) const IMPOSSIBLE: Needs = 128;

/// Begins the names of the routes from the namespace of the team `pay`.
const PAY_NAMESPACE: &str = "k8s.prod.pay.";

/// Each change has this many numbers for the names of its new routes.
const NUMBERS_PER_CHANGE: usize = 10;

/// The kind and text of a path pattern, its simplest path, and the number of words that it names.
const PATTERN_TEXTS: [(&str, &str, &str, usize); 30] = [
    ("prefix", "/", "/", 0),
    ("prefix", "/a", "/a", 1),
    ("prefix", "/b", "/b", 1),
    ("prefix", "/A", "/A", 1),
    ("prefix", "/a/b", "/a/b", 2),
    ("prefix", "/b/A", "/b/A", 2),
    ("exact", "/", "/", 0),
    ("exact", "/a", "/a", 1),
    ("exact", "/a/", "/a/", 1),
    ("exact", "/a/b", "/a/b", 2),
    ("exact", "/A/b", "/A/b", 2),
    ("exact", "/a.css", "/a.css", 1),
    ("template", "/{p}", "/1", 0),
    ("template", "/{p...}", "/1", 0),
    ("template", "/a/{p}", "/a/x", 1),
    ("template", "/A/{p}", "/A/x", 1),
    ("template", "/a/{p}/", "/a/x/", 1),
    ("template", "/{p}/b", "/x/b", 1),
    ("template", "/a/{p...}", "/a/x", 1),
    ("template", "/a/{p}/b", "/a/x/b", 2),
    ("regex", "/a/.*", "/a/x", 1),
    ("regex", "/A/[^/]+", "/A/x", 1),
    ("regex", r".*\.css", "/x.css", 1),
    ("regex", r"/a/.*\.css", "/a/x.css", 2),
    ("regex", "/(a|b)(/.*)?", "/a", 1),
    ("regex", ".*/b/.*", "/x/b/x", 1),
    ("regex", "(?i)/b/a$", "/b/a", 2),
    ("regex", "/[a-z]+", "/x", 0),
    ("regex", "/a/[^/]+/b", "/a/x/b", 2),
    ("regex", "/([^/]+)/b", "/x/b", 1),
];

static PATTERNS: LazyLock<Vec<Pattern>> =
    LazyLock::new(|| PATTERN_TEXTS.into_iter().map(Pattern::new).collect());

/// All paths over the alphabet.
pub(super) static PATHS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let segments = ["a", "b", "A", "x", "x.css"];
    let mut paths = Vec::from(["/", "/a.css", "/a/b.css"].map(str::to_owned));
    for first in segments {
        paths.extend(["", "/"].map(|end| format!("/{first}{end}")));
    }
    for first in &segments[..4] {
        for second in segments {
            let ends = ["", "/", "/b", "/x.css"];
            paths.extend(ends.map(|end| format!("/{first}/{second}{end}")));
        }
    }
    paths
});

/// A certificate that is also its own client CA.
static CERTIFICATE_SPEC: LazyLock<Value> = LazyLock::new(|| {
    let made = rcgen::generate_simple_self_signed(["*.t".to_owned()]).unwrap();
    json!({
        "chain": made.cert.pem(),
        "key": made.signing_key.serialize_pem(),
        "client": {"ca": made.cert.pem()},
    })
});

pub(super) struct Pattern {
    pub(super) kind: &'static str,
    pub(super) text: &'static str,
    simplest_path: &'static str,
    pub(super) words: usize,
    pub(super) exact_case: Regex,
    pub(super) any_case: Regex,
}

impl Pattern {
    fn new(
        (kind, text, simplest_path, words): (&'static str, &'static str, &'static str, usize),
    ) -> Self {
        let regex = match kind {
            "prefix" => format!("{}(/.*)?", text.trim_end_matches('/')),
            _ => text.replace("{p}", "[^/]+").replace("{p...}", ".*"),
        };
        Self {
            kind,
            text,
            simplest_path,
            words,
            exact_case: Regex::new(&format!("^(?:{regex})$")).unwrap(),
            any_case: Regex::new(&format!("^(?i:{regex})$")).unwrap(),
        }
    }

    pub(super) fn has_capitals(&self) -> bool {
        self.text.contains('A')
    }

    pub(super) fn names_suffix(&self) -> bool {
        self.kind == "exact" && self.text.contains('.')
    }

    pub(super) fn has_all_paths(&self) -> bool {
        matches!((self.kind, self.text), ("prefix", "/") | (_, "/{p...}"))
    }
}

impl std::fmt::Debug for Pattern {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.kind, self.text)
    }
}

pub(super) struct Dice(pub(super) u64);

impl Dice {
    pub(super) fn below(&mut self, end: usize) -> usize {
        self.0 = mix_bits(self.0.wrapping_add(0x9e37_79b9_7f4a_7c15));
        scaled(self.0, end as u64).try_into().unwrap()
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Returns one of the choices in a third of the calls.
    pub(super) fn maybe<T: Copy>(&mut self, choices: &[T]) -> Option<T> {
        (self.below(3) == 0).then(|| self.pick(choices))
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Request<'r> {
    pub(super) method: &'r str,
    pub(super) host: &'r str,
    pub(super) path: &'r str,
    pub(super) has_header: bool,
    pub(super) is_plain: bool,
}

/// A route with one match.
#[derive(Debug, Clone)]
pub(super) struct Rule {
    pub(super) name: String,
    pub(super) host: Option<&'static str>,
    pub(super) path: &'static Pattern,
    pub(super) method: Option<&'static str>,
    pub(super) needs_header: bool,
    policies: Vec<&'static str>,
    /// 200 if the route forwards.
    pub(super) status: u16,
    pub(super) upstream: &'static str,
    /// True if the route strips its prefix, in case it has one.
    is_rewritten: bool,
    /// The number of changes before the one that has added the route.
    pub(super) born: usize,
}

impl Rule {
    fn generate(number: usize, has_teams: bool, dice: &mut Dice) -> Self {
        let owners = [
            "",
            "",
            "",
            "k8s.prod.",
            "web.",
            "web.",
            "pay.",
            "pay.",
            PAY_NAMESPACE,
        ];
        let owner = dice.pick(&owners[..if has_teams { 9 } else { 4 }]);
        // Short prefixes are the most common patterns.
        let patterns = dice.pick(&[2, PATTERNS.len(), PATTERNS.len()]);
        let policies = [
            dice.maybe(&["keys", "twin", "staff", "staff", "basic", "either"]),
            dice.maybe(&["office", "limit", "zip", "watch"]),
        ];
        Self {
            name: format!("{owner}r{number:02}"),
            host: dice.maybe(&["a.t", "a.t", "b.t", "*.t"]),
            path: &PATTERNS[dice.below(patterns)],
            method: dice.maybe(&[None, Some("GET"), Some("POST")]).flatten(),
            needs_header: dice.below(12) == 0,
            policies: policies.into_iter().flatten().collect(),
            status: dice.pick(&[200, 200, 200, 200, 200, 200, 200, 403, 403, 302]),
            upstream: dice.pick(&["u", "u", "u", "v"]),
            is_rewritten: dice.below(6) == 0,
            born: number / NUMBERS_PER_CHANGE,
        }
    }

    fn spec(&self) -> Value {
        let mut spec = json!({
            "hosts": Vec::from_iter(self.host),
            "match": [{
                "path": {self.path.kind: self.path.text},
                "methods": Vec::from_iter(self.method),
            }],
            "policies": self.policies,
        });
        match self.status {
            200 => spec["upstream"] = json!(self.upstream),
            302 => spec["redirect"] = json!({"host": "elsewhere"}),
            status if self.name.ends_with('1') => {
                spec["upstreams"] = json!([{"respond": {"status": status}}]);
            }
            status => spec["respond"] = json!({"status": status}),
        }
        if self.strips_prefix() {
            spec["request"] = json!({"path": {"prefix": "/"}});
        }
        if self.needs_header {
            spec["match"][0]["headers"] = json!({"x-h": {"present": true}});
        }
        if self.owner() == "k8s" {
            let name = if self.team() == "pay" {
                "pay/a"
            } else {
                "shop/a"
            };
            spec["kubernetes"] = json!({
                "kind": "HTTPRoute", "name": name, "created_s": 1, "rule": 0,
                "listeners": [{"listener": "proxy-tls", "attached": true}],
            });
        }
        spec
    }

    pub(super) fn strips_prefix(&self) -> bool {
        self.is_rewritten && self.status == 200 && self.path.kind == "prefix"
    }

    /// Returns the path that the target gets.
    pub(super) fn target_path<'p>(&self, path: &'p str) -> &'p str {
        if !self.strips_prefix() {
            return path;
        }
        match &path[self.path.text.trim_end_matches('/').len()..] {
            "" => "/",
            rest => rest,
        }
    }

    /// Returns a team, `k8s`, or nothing for the platform.
    pub(super) fn owner(&self) -> &str {
        self.name.split_once('.').unwrap_or_default().0
    }

    /// Like [`Self::owner`], but a route from the namespace of a team counts as the team's.
    pub(super) fn team(&self) -> &str {
        if self.name.starts_with(PAY_NAMESPACE) {
            "pay"
        } else {
            self.owner()
        }
    }

    pub(super) fn has_host(&self, host: &str) -> bool {
        is_host(self.host.unwrap_or_default(), host)
    }

    /// Returns a host of the route that no narrower pattern has.
    pub(super) fn example_host(&self) -> &'static str {
        match self.host {
            None => "other",
            Some("*.t") => "c.t",
            Some(host) => host,
        }
    }

    /// True if the routes have the same conditions, apart from their hosts.
    pub(super) fn has_match_of(&self, other: &Self) -> bool {
        std::ptr::eq(self.path, other.path)
            && self.method == other.method
            && self.needs_header == other.needs_header
    }

    /// True if the route has no condition but its path.
    pub(super) fn is_unconditional(&self) -> bool {
        self.host.is_none() && self.method.is_none() && !self.needs_header
    }

    /// True if the route has no condition but its host.
    pub(super) fn is_fallback(&self) -> bool {
        self.path.has_all_paths() && self.method.is_none() && !self.needs_header
    }

    /// Follows "Overlapping and unreachable routes" in docs/reference/routes.md.
    pub(super) fn is_exception_to(&self, wider: &Self) -> bool {
        let is_inside = |path: &str| wider.path.any_case.is_match(path);
        match (self.path.kind, wider.path.kind) {
            ("exact", "prefix" | "template" | "regex") => return true,
            ("regex", "prefix") => return false,
            ("regex", "regex")
                if self.host == wider.host
                    && self.path.text != wider.path.text
                    && self.path.text.len() <= wider.path.text.len() =>
            {
                return false;
            }
            ("regex", _) => {
                let mut paths = PATHS.iter();
                if paths.any(|path| self.path.exact_case.is_match(path) && !is_inside(path)) {
                    return false;
                }
            }
            _ => {}
        }

        let drops_condition = (wider.needs_header && !self.needs_header)
            || (wider.method == Some("POST") && self.method.is_none());
        let is_narrower = self.path.words > wider.path.words
            || (self.method.is_some() && wider.method.is_none())
            || !is_host(
                self.host.unwrap_or_default(),
                wider.host.unwrap_or_default(),
            );
        is_inside(self.path.simplest_path) && is_narrower && !drops_condition
    }
}

/// A config.
#[derive(Debug, Clone, Default)]
pub(super) struct World {
    pub(super) rules: Vec<Rule>,
    /// The `for`, the `except` and the policy of a requirement.
    pub(super) requirement: Option<(&'static str, Option<&'static str>, &'static str)>,
    /// The host of a certificate with a client CA.
    pub(super) mtls: Option<&'static str>,
    /// The host prefix of team `pay`, if there are teams. Team `web` has the rest of `a.t`.
    pub(super) pay_host_prefix: Option<&'static str>,
    /// True if the policy `staff` has no `allow`.
    is_staff_open: bool,
    /// True if the policy `office` allows all addresses.
    is_office_open: bool,
    /// The number of changes that have led to this config.
    changes: usize,
}

impl World {
    pub(super) fn generate(dice: &mut Dice) -> Self {
        let mut world = Self {
            requirement: generate_requirement(dice),
            mtls: dice.maybe(&["a.t", "*.t"]),
            pay_host_prefix: dice.maybe(&["a.t/a", "a.t/a/b", "*.t"]),
            ..Self::default()
        };
        for number in 0..2 + dice.below(4) {
            let rule = Rule::generate(number, world.pay_host_prefix.is_some(), dice);
            world.rules.push(rule);
        }
        world
    }

    /// Returns the config after one or two edits.
    pub(super) fn changed(&self, dice: &mut Dice) -> Self {
        let mut next = self.clone();
        next.changes += 1;
        for number in (next.changes * NUMBERS_PER_CHANGE..).take(dice.pick(&[1, 1, 2])) {
            let new = Rule::generate(number, next.pay_host_prefix.is_some(), dice);
            if next.rules.is_empty() {
                next.rules.push(new);
                continue;
            }
            let index = dice.below(next.rules.len());
            let rule = &mut next.rules[index];
            match dice.below(19) {
                0 | 1 => rule.policies = new.policies,
                2 => rule.path = new.path,
                3 => rule.host = new.host,
                4 => rule.method = new.method,
                5 => rule.status = new.status,
                6 => next.requirement = generate_requirement(dice),
                7 => next.mtls = dice.maybe(&["a.t", "*.t"]),
                8 => next.is_staff_open = true,
                9 if next.pay_host_prefix.is_some() => {
                    next.pay_host_prefix = Some(dice.pick(&["a.t/a", "a.t/b", "b.t"]));
                }
                10 | 11 => {
                    next.rules.remove(index);
                }
                12 => next.is_office_open = true,
                13 => rule.upstream = new.upstream,
                14 => rule.is_rewritten = !rule.is_rewritten,
                _ => next.rules.push(new),
            }
        }
        next
    }

    pub(super) fn without(&self, route: &str) -> Self {
        let mut smaller = self.clone();
        smaller.rules.retain(|rule| rule.name != route);
        smaller
    }

    /// Returns the operations that create the config.
    pub(super) fn ops(&self) -> Vec<Op> {
        let mut policies = json!({
            "keys": {"type": "api-key"},
            "twin": {"type": "api-key"},
            "staff": {"type": "api-key", "allow": {"groups": ["staff"]}},
            "basic": {"type": "basic"},
            "either": {"type": "any-of", "policies": ["keys", "basic"]},
            "office": {"type": "ip", "allow": ["10.0.0.0/8"]},
            "watch": {"type": "ip", "allow": ["10.0.0.0/8"], "shadow": true},
            "limit": {"type": "rate-limit", "by": "address", "limit": {"requests": 9, "per": "1s"}},
            "zip": {"type": "compress"},
        });
        if self.is_staff_open {
            policies["staff"] = policies["keys"].clone();
        }
        if self.is_office_open {
            policies["office"]["allow"] = json!(["0.0.0.0/0"]);
        }
        let policies = policies.as_object().unwrap();

        let upstream = |address| json!({"targets": [{"address": address}]});
        let mut ops = vec![
            put(Kind::Upstream, "u", &upstream("10.0.0.1:80")),
            put(Kind::Upstream, "v", &upstream("10.0.0.2:80")),
            put(Kind::Group, "staff", &json!({})),
        ];
        for (name, spec) in policies {
            ops.push(put(Kind::Policy, name, spec));
        }
        for rule in &self.rules {
            ops.push(put(Kind::Route, &rule.name, &rule.spec()));
        }
        if let Some((host_prefix, except, policy)) = self.requirement {
            let except = Vec::from_iter(except);
            let spec = json!({"for": [host_prefix], "except": except, "policies": [policy]});
            ops.push(put(Kind::Requirement, "base", &spec));
        }
        if let Some(host) = self.mtls {
            let mut spec = CERTIFICATE_SPEC.clone();
            spec["hosts"] = json!([host]);
            ops.push(put(Kind::Certificate, "partners", &spec));
        }
        if let Some(host_prefix) = self.pay_host_prefix {
            let uses =
                json!({"policies": Vec::from_iter(policies.keys()), "upstreams": ["u", "v"]});
            for (team, host_prefix) in [("web", "a.t"), ("pay", host_prefix)] {
                let namespace = format!("prod/{team}");
                let spec = json!({"owns": [host_prefix], "namespaces": [namespace], "uses": uses});
                ops.push(put(Kind::Team, team, &spec));
            }
        }
        ops
    }

    pub(super) fn policy_needs(&self, policy: &str) -> Needs {
        match policy {
            "staff" if !self.is_staff_open => KEY | STAFF,
            "keys" | "twin" | "staff" => KEY,
            "basic" => PASSWORD,
            "either" => CREDENTIAL,
            "office" if !self.is_office_open => OFFICE | IPV4,
            "office" => IPV4,
            "limit" => WITHIN_LIMIT,
            _ => 0,
        }
    }

    /// Returns what a route itself demands.
    pub(super) fn stated_needs(&self, rule: &Rule) -> Needs {
        let refusal = if rule.status == 403 { IMPOSSIBLE } else { 0 };
        let policies = rule.policies.iter();
        policies.fold(refusal, |needs, policy| needs | self.policy_needs(policy))
    }

    /// Returns what the requirement demands of a request.
    pub(super) fn required_needs(&self, request: Request<'_>) -> Needs {
        let Some((host_prefix, except, policy)) = self.requirement else {
            return 0;
        };
        let holds = is_in_host_prefix(host_prefix, request.host, &request.path.to_lowercase())
            && !except.is_some_and(|host_prefix| {
                is_in_host_prefix(host_prefix, request.host, request.path)
            });
        if holds { self.policy_needs(policy) } else { 0 }
    }

    pub(super) fn has_mtls(&self, host: &str) -> bool {
        let has_two_labels = host.split('.').count() == 2;
        has_two_labels && self.mtls.is_some_and(|pattern| is_host(pattern, host))
    }

    /// True if the request would have another owner in lower case.
    pub(super) fn has_two_owners(&self, Request { host, path, .. }: Request<'_>) -> bool {
        self.owner(host, path) != self.owner(host, &path.to_lowercase())
    }

    /// Returns whose routes may take a request, besides the platform's.
    fn owner(&self, host: &str, path: &str) -> &'static str {
        match self.pay_host_prefix {
            Some("*.t") if host == "a.t" => "web",
            Some(host_prefix) if is_in_host_prefix(host_prefix, host, path) => "pay",
            Some(_) if host == "a.t" => "web",
            _ => "k8s",
        }
    }

    /// True if a request meets all conditions of a route but the path, and has the route's owner.
    pub(super) fn admits(&self, rule: &Rule, request: Request<'_>) -> bool {
        let Request { host, path, .. } = request;
        ["", self.owner(host, path)].contains(&rule.team())
            && rule.has_host(host)
            && rule.method.is_none_or(|method| method == request.method)
            && (request.has_header || !rule.needs_header)
    }
}

fn generate_requirement(
    dice: &mut Dice,
) -> Option<(&'static str, Option<&'static str>, &'static str)> {
    Some((
        dice.maybe(&["/a", "/b", "a.t", "a.t/a", "*.t/a/b"])?,
        dice.maybe(&["/a/b", "b.t"]),
        dice.pick(&["office", "limit", "keys"]),
    ))
}

fn is_host(pattern: &str, host: &str) -> bool {
    pattern.is_empty() || pattern == host || (pattern == "*.t" && host.ends_with(".t"))
}

fn is_in_host_prefix(host_prefix: &str, host: &str, path: &str) -> bool {
    let (pattern, prefix) =
        host_prefix.split_at(host_prefix.find('/').unwrap_or(host_prefix.len()));
    let rest = path.strip_prefix(prefix);
    is_host(pattern, host) && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
