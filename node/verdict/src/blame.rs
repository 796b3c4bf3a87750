//! Decides whether a revision can be the cause of harm, for guards, `doctor` and
//! `traffic --compare`.
//!
//! A [`Harm`] is a rise in the errors, redirects or latency of a route. Closeness in time is not
//! enough to blame a revision for it: the revision must have changed something that can lead to
//! this kind of failure.

mod load;
mod remainder;

use std::collections::{BTreeMap, BTreeSet};

use model::{
    AccessList, Config, Dependencies, Kind, Name, PolicyCatalog, Revision, Visibility,
    config::{Difference, StoredObject},
    event::Event,
};
use serde_json::Value;
use traffic::{Failure, Harm, NONE, Responses, Symptom};

use crate::{Moves, is_ban, moves::counted_name};

/// The fields of a route that select its requests, as JSON pointers.
const MATCH_FIELDS: &[&str] = &["/hosts", "/match"];
/// The fields of a route that decide where its requests go.
const DESTINATION_FIELDS: &[&str] = &[
    "/hosts",
    "/match",
    "/upstream",
    "/upstreams",
    "/canary",
    "/compose",
];
/// The fields of an upstream that decide whether a connection to a target can be opened.
const TARGET_FIELDS: &[&str] = &["/targets", "/health", "/panic_percent"];
/// The kinds that affect requests, but whose old versions are not stored.
const KINDS_WITHOUT_HISTORY: [Kind; 5] = [
    Kind::Key,
    Kind::Revocation,
    Kind::Secret,
    Kind::Schema,
    Kind::RuleSet,
];

/// An object before and after a change. A version is `None` if the object did not exist.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Versions {
    old: Option<Value>,
    new: Option<Value>,
}

/// What a revision has changed for requests.
#[derive(Debug, Clone)]
pub struct Change {
    /// The revision.
    pub revision: Revision,
    /// The label of the admin token that has made it.
    pub author: String,
    /// The author's message, which may be empty.
    pub message: String,
    /// False if `gwctl revert` can't undo it, as for a secret or a key.
    pub can_revert: bool,
    /// The requests that it has moved to other routes. [`Self::new`] leaves this empty.
    pub moves: Moves,
    /// The routes whose policies can find its consumers, groups and keys.
    visibility: Visibility,
    /// The objects whose behaviour has changed, before and after. Kinds without a history have no
    /// versions.
    objects: BTreeMap<(Kind, Name), Versions>,
    /// The reasons with which the credentials that it has deleted or revoked are now refused.
    revocation_reasons: BTreeSet<&'static str>,
}

impl Change {
    /// Analyzes the event of a revision, and the `differences` that it has made. `config` is the
    /// current config. Returns `None` if the event has no revision.
    pub fn new(
        event: &Event,
        differences: Vec<Difference>,
        can_revert: bool,
        config: &Config,
    ) -> Option<Self> {
        let revision = event.revision?;
        let mut objects = BTreeMap::new();
        let mut revocation_reasons = BTreeSet::new();

        for difference in differences {
            let kind = difference.kind;
            let old = behavioural_fields(kind, difference.before.as_ref());
            let new = behavioural_fields(kind, difference.after.as_ref());
            if old != new {
                objects.insert((kind, difference.name), Versions { old, new });
            }
        }

        // For these kinds, only the names in the event show which objects have changed.
        for kind in KINDS_WITHOUT_HISTORY {
            let subjects = event
                .objects
                .iter()
                .filter(|subject| subject.kind == kind.singular());
            for name in subjects.filter_map(|subject| Name::new(&subject.name).ok()) {
                let exists = config.get(kind, &name).is_some();
                if kind == Kind::Key && !exists {
                    revocation_reasons.insert("key_unknown");
                } else if kind == Kind::Revocation && exists {
                    revocation_reasons.extend(["token_revoked", "session_missing"]);
                }
                objects.entry((kind, name)).or_default();
            }
        }

        Some(Self {
            revision,
            author: event.author.clone(),
            message: event.action.message.clone(),
            can_revert,
            moves: Moves::default(),
            visibility: event.owner().visibility(),
            objects,
            revocation_reasons,
        })
    }

    /// True if the change can have caused this harm on a route of `config`.
    pub fn can_cause(
        &self,
        config: &Config,
        catalog: &dyn PolicyCatalog,
        route: &str,
        harm: &Harm,
    ) -> bool {
        if harm.failure.is_machine_busy {
            return false;
        }

        let mut dependencies = Dependencies::new(config, catalog).objects_of(route);
        // The route may have lost a requirement.
        dependencies.extend(self.preexisting(Kind::Requirement).cloned());
        // A policy may name consumers and groups whose requests are not harmed.
        let has_token_groups = has_token_groups(config, &dependencies);
        let is_relevant = |object: &(Kind, Name)| concerns(config, harm, object, has_token_groups);
        dependencies.retain(is_relevant);

        let failure = &harm.failure;
        // Consumers use up their quotas all the time.
        let is_own_quota = harm.consumer.is_some() && failure.is_rate_limited();
        let has_moved_requests = self.moves.is_receiver(route) && !is_own_quota;
        // A time limit makes no target refuse connections.
        let depends_on_timeout =
            !failure.is_unreachable || failure.reason.as_deref() == Some("connect_timeout");
        let changes_timeout =
            self.any_differs(&dependencies, Kind::Upstream, &["/timeout/connect"]);
        let changes_connections = has_moved_requests
            || (changes_timeout && depends_on_timeout)
            || self.any_differs(&dependencies, Kind::Route, DESTINATION_FIELDS)
            || self.any_differs(&dependencies, Kind::Upstream, TARGET_FIELDS);

        // A policy has refused or delayed the requests.
        if let Some(policy) = &failure.policy
            && (failure.upstream.is_none() || harm.symptom == Symptom::Slow)
        {
            // No other object can make the server of a policy unreachable.
            if failure.is_unreachable {
                return self.touches_policy(config, catalog, route, policy);
            }

            let changes_decision = dependencies
                .iter()
                .any(|object| self.affects_policy(config, catalog, route, policy, harm, object));
            // Slower targets can fill a limit, but they make no credential invalid.
            let depends_on_targets =
                harm.consumer.is_none() && !matches!(failure.status, Some(401 | 403));
            let changes_requests = has_moved_requests
                || self.any_differs(&dependencies, Kind::Route, MATCH_FIELDS)
                || (changes_connections && depends_on_targets);
            let changes_caller = self
                .preexisting(Kind::Consumer)
                .chain(self.preexisting(Kind::Group))
                .any(is_relevant);
            // A ban hides the failures that have led to it, so any cause of failures counts.
            let hides_failures = harm.consumer.is_none() && is_ban(config, failure);
            let revokes = self
                .revocation_reasons
                .iter()
                .any(|reason| hides_failures || failure.reason.as_deref() == Some(*reason));
            let refuses_callers = (changes_caller || revokes)
                && harm.symptom == Symptom::ClientErrors
                && self.visibility.includes(route);
            let causes_ban = hides_failures && self.has_changed_any(&dependencies);
            return changes_decision || changes_requests || refuses_callers || causes_ban;
        }

        // Only a change of the destination can make targets unreachable.
        if failure.is_unreachable {
            return changes_connections;
        }
        if has_moved_requests || self.has_changed_any(&dependencies) {
            return true;
        }

        // The change of another route may have overloaded the upstream.
        let Some(upstream) = failure.upstream.as_deref() else {
            return false;
        };
        matches!(harm.symptom, Symptom::Errors | Symptom::Slow)
            && self.loaded_upstreams(config, catalog).contains(upstream)
    }

    /// True if the gateway itself has refused requests, by a policy or a match that the change has
    /// touched.
    pub fn touches_refusal(
        &self,
        config: &Config,
        catalog: &dyn PolicyCatalog,
        route: &str,
        failure: &Failure,
    ) -> bool {
        match &failure.policy {
            _ if failure.upstream.is_some() || failure.reason.is_none() => false,
            Some(policy) => self.touches_policy(config, catalog, route, policy),
            None => counted_name(route) == NONE && self.edits_old_matches(),
        }
    }

    /// True if the change has edited a policy or its parts, or may have added it to requests.
    fn touches_policy(
        &self,
        config: &Config,
        catalog: &dyn PolicyCatalog,
        route: &str,
        policy: &str,
    ) -> bool {
        let Ok(policy) = Name::new(policy) else {
            return true;
        };
        let mut dependencies = Dependencies::new(config, catalog);
        if self.has_changed_any(&dependencies.used_by(Kind::Policy, &policy)) {
            return true;
        }

        let lists_policy = |version: &Option<Value>| {
            let policies = version
                .as_ref()
                .and_then(|object| object["policies"].as_array());
            policies.is_some_and(|policies| policies.iter().any(|name| name == policy.as_str()))
        };
        // The sets of a guard can list a new route as a source.
        let sources = self.moves.sources_of(route);
        for source in sources.filter(|source| !self.has_created(source)) {
            let had_policy = match self.versions_of_route(source) {
                Some(versions) => lists_policy(&versions.old),
                None => dependencies
                    .objects_of(source)
                    .contains(&(Kind::Policy, policy.clone())),
            };
            if !had_policy {
                return true;
            }
        }

        // The requests of a new route may have met the policy on their old route.
        let has_same_requests = self.has_created(route) && self.moves.is_receiver(route);
        dependencies.objects_of(route).iter().any(|object| {
            self.objects
                .get(object)
                .is_some_and(|Versions { old, new }| match object {
                    (Kind::Route, _) => {
                        !has_same_requests && lists_policy(new) && !lists_policy(old)
                    }
                    (Kind::Requirement, _) => lists_policy(new),
                    _ => false,
                })
        })
    }

    /// True if `object` has changed in a way that can make `policy` cause this harm on `route`.
    fn affects_policy(
        &self,
        config: &Config,
        catalog: &dyn PolicyCatalog,
        route: &str,
        policy: &str,
        harm: &Harm,
        object: &(Kind, Name),
    ) -> bool {
        if !self.objects.contains_key(object) {
            return false;
        }
        match object {
            (Kind::Route, _) => self.differs(object, &["/policies"]),
            // Only the upstreams of policies count, not the route's own upstreams.
            (Kind::Upstream, name) => config
                .routes
                .get(route)
                .is_none_or(|route| route.spec.calls().all(|call| call.upstream != name)),
            // If the harm concerns one consumer, only the refusing policy and its parts count.
            // Otherwise that consumer could get an unrelated change blamed by provoking refusals.
            (Kind::Policy, name) if harm.consumer.is_some() => {
                let Ok(policy) = Name::new(policy) else {
                    return true;
                };
                let parts = Dependencies::new(config, catalog).used_by(Kind::Policy, &policy);
                parts.iter().any(|(_, part)| part == name)
            }
            _ => true,
        }
    }

    /// True if the harm is better explained by targets that have changed after this revision, for
    /// example through service discovery. False if the harm began with the revision itself. `sides`
    /// are the responses of the baseline and those with the harm.
    pub fn is_excused_by_targets(
        &self,
        harm: &Harm,
        sides: [&Responses; 2],
        have_targets_changed: impl Fn(&Name) -> bool,
    ) -> bool {
        let upstream = harm
            .failure
            .upstream
            .as_deref()
            .and_then(|name| Name::new(name).ok());
        upstream.is_some_and(|upstream| have_targets_changed(&upstream))
            && !harm.began_with(self.revision.0, sides)
    }

    /// True if the change was meant to have this effect: it names the refused consumer, or the
    /// route's own action is to redirect.
    pub(crate) fn intends(&self, config: &Config, route: &str, harm: &Harm) -> bool {
        let consumer = harm
            .consumer
            .as_deref()
            .and_then(|name| Name::new(name).ok());
        let names_consumer =
            consumer.is_some_and(|name| self.objects.contains_key(&(Kind::Consumer, name)));
        let is_redirect_route = config
            .routes
            .get(route)
            .is_some_and(|route| route.spec.redirect.is_some());
        names_consumer || (harm.symptom == Symptom::Redirects && is_redirect_route)
    }

    /// Returns the consumers whose access the change takes away: it disables them, or a changed
    /// policy names them in a rule of a deny list.
    pub fn locked_out_consumers(&self, catalog: &dyn PolicyCatalog) -> BTreeSet<&str> {
        let mut consumers = BTreeSet::new();
        for ((kind, name), versions) in &self.objects {
            let Some(object) = &versions.new else {
                continue;
            };
            if *kind == Kind::Consumer && object["disabled"] == true {
                consumers.insert(name.as_str());
            } else if *kind == Kind::Policy {
                let rules = deny_rules(catalog, object).into_iter();
                let names = rules
                    .filter_map(|rule| rule["consumers"].as_array())
                    .flatten();
                consumers.extend(names.filter_map(Value::as_str));
            }
        }
        consumers
    }

    /// True if the route did not exist before.
    pub(crate) fn has_created(&self, route: &str) -> bool {
        self.versions_of_route(route)
            .is_some_and(|versions| versions.old.is_none())
    }

    /// True if the route was created, edited or deleted.
    pub(crate) fn has_changed_route(&self, route: &str) -> bool {
        self.versions_of_route(route).is_some()
    }

    fn versions_of_route(&self, route: &str) -> Option<&Versions> {
        self.objects.get(&(Kind::Route, Name::new(route).ok()?))
    }

    /// True if any of these objects has changed.
    pub fn has_changed_any(&self, objects: &[(Kind, Name)]) -> bool {
        objects
            .iter()
            .any(|object| self.objects.contains_key(object))
    }

    /// True if both changes have edited one object, as a change and its revert do.
    pub fn overlaps(&self, other: &Self) -> bool {
        let mut objects = self.objects.keys();
        objects.any(|object| other.objects.contains_key(object))
    }

    /// True if the router has changed, so that it is worth asking it for the [`Moves`].
    pub fn affects_routing(&self) -> bool {
        // The host prefixes of a team decide which requests its routes get.
        self.objects.keys().any(|object| match object {
            (Kind::Route, _) => self.differs(object, MATCH_FIELDS),
            (kind, _) => *kind == Kind::Team,
        })
    }

    /// True if the change deletes a route, or edits its match. Only [`Self::moves`] says whether
    /// any request has left such a route.
    pub fn edits_old_matches(&self) -> bool {
        self.preexisting(Kind::Route)
            .any(|route| self.differs(route, MATCH_FIELDS))
    }

    /// Returns the upstreams that may now get more requests, also as a mirror.
    pub fn loaded_upstreams<'c>(
        &self,
        config: &'c Config,
        catalog: &dyn PolicyCatalog,
    ) -> BTreeSet<&'c str> {
        let mut dependencies = Dependencies::new(config, catalog);
        let adds_load = |object: &(Kind, Name)| match object {
            (Kind::Route, _) => {
                self.differs(object, DESTINATION_FIELDS)
                    || self.differs(object, &["/mirror", "/policies"])
            }
            (Kind::Policy, _) => self.objects.contains_key(object),
            _ => false,
        };
        let routes = config
            .routes
            .iter()
            .filter(|(name, _)| dependencies.objects_of(name.as_str()).iter().any(adds_load));
        routes
            .flat_map(|(_, route)| route.spec.all_upstreams())
            .map(Name::as_str)
            .collect()
    }

    /// Returns the changed objects of this kind that existed before the change.
    fn preexisting(&self, wanted: Kind) -> impl Iterator<Item = &(Kind, Name)> {
        self.objects
            .iter()
            .filter(move |((kind, _), versions)| *kind == wanted && versions.old.is_some())
            .map(|(object, _)| object)
    }

    /// True if [`Self::differs`] holds for any object of this kind.
    fn any_differs(&self, objects: &[(Kind, Name)], wanted: Kind, fields: &[&str]) -> bool {
        objects
            .iter()
            .filter(|(kind, _)| *kind == wanted)
            .any(|object| self.differs(object, fields))
    }

    /// True if an object was added or removed, or if any of these fields has changed.
    fn differs(&self, object: &(Kind, Name), fields: &[&str]) -> bool {
        let Some(versions) = self.objects.get(object) else {
            return false;
        };
        match (&versions.old, &versions.new) {
            (Some(old), Some(new)) => fields
                .iter()
                .any(|field| old.pointer(field) != new.pointer(field)),
            _ => true,
        }
    }
}

/// False for a consumer or a group whose change can't affect the harmed requests.
fn concerns(config: &Config, harm: &Harm, object: &(Kind, Name), has_token_groups: bool) -> bool {
    // Consumers and groups only matter once a policy has accepted the credential.
    let is_authenticated = harm.failure.policy.is_none() || harm.failure.status != Some(401);
    match (object, harm.consumer.as_deref()) {
        ((Kind::Consumer | Kind::Group, _), _) if !is_authenticated => false,
        ((Kind::Consumer, name), Some(harmed)) => name.as_str() == harmed,
        ((Kind::Group, name), Some(harmed)) => {
            let consumer = config.consumers.get(harmed);
            has_token_groups || consumer.is_some_and(|consumer| consumer.spec.groups.contains(name))
        }
        _ => true,
    }
}

/// True if a policy among these objects takes groups from the claims of tokens.
fn has_token_groups(config: &Config, objects: &[(Kind, Name)]) -> bool {
    objects
        .iter()
        .filter(|(kind, _)| *kind == Kind::Policy)
        .filter_map(|(kind, name)| behavioural_fields(*kind, config.get(*kind, name).as_ref()))
        .any(|policy| policy["groups"].is_string())
}

/// Returns the rules in all deny lists of a policy.
fn deny_rules<'p>(catalog: &dyn PolicyCatalog, policy: &'p Value) -> Vec<&'p Value> {
    let type_name = policy["type"].as_str();
    let Some(schema) = type_name.and_then(|name| catalog.schema(name)) else {
        return Vec::new();
    };

    let mut rules = Vec::new();
    for (field, list) in policy.as_object().into_iter().flatten() {
        if schema.access_list(field, list) == Some(AccessList::Deny) {
            rules.extend(list.as_array().into_iter().flatten());
        }
    }
    rules
}

/// Returns an object without the fields that can't change the status or the latency of a response.
fn behavioural_fields(kind: Kind, object: Option<&StoredObject>) -> Option<Value> {
    let mut fields: serde_json::Map<String, Value> = serde_json::from_slice(&object?.doc).ok()?;
    fields.retain(|name, _| !["labels", "access_log"].contains(&name.as_str()));
    if kind == Kind::Route {
        fields.remove("response");
    }
    Some(fields.into())
}

#[cfg(test)]
mod tests {
    use base::clock::Timestamp;
    use model::{Op, document, policy::NoPolicyTypes};
    use serde_json::json;
    use traffic::{Fault, History, Record, Recorder, Watcher};

    use super::*;

    /// Returns the harm of a route whose requests all end like this one, after they have succeeded.
    fn harm(status: u16, policy: Option<&str>, fault: Option<Fault>) -> Harm {
        let mut history = History::default();
        let mut recorder = Recorder::new(&[]);
        for at_s in 3..60 {
            let mut record = Record {
                route: recorder.route_id("shop"),
                status: 200,
                ..Record::default()
            };
            if at_s == 30 {
                history.begin_measurements(Watcher::Guard, ["shop"].into_iter());
            } else if at_s > 30 {
                let upstream = if policy.is_none() {
                    recorder.key_id("app")
                } else {
                    0
                };
                let policy = policy.map_or(0, |name| recorder.key_id(name));
                record = Record {
                    status,
                    policy,
                    upstream,
                    fault,
                    ..record
                };
            }

            for _ in 0..10 {
                recorder.record(recorder.epoch(), record);
            }
            history.add(Timestamp::from_secs(at_s), Some(&recorder.take()));
        }

        history
            .measurement(Watcher::Guard, ["shop"].into_iter())
            .judge_change(None, Some(Timestamp::from_secs(57)))
            .remove(0)
    }

    #[test]
    fn a_change_of_a_caller_is_blamed_only_for_the_callers_that_it_concerns() {
        let text = "version: 1
groups: {gold: {}}
consumers: {acme: {groups: [gold]}, bolt: {}}
policies:
  keys: {type: api-key, allow: {consumers: [acme, bolt]}}
  tokens: {type: jwt, issuer: 'https://id.example', audience: [api], groups: claims.groups}
routes:
  shop: {policies: [keys], respond: {status: 200}}
  app: {hosts: [app.example], policies: [tokens], respond: {status: 200}}";
        let mut config = Config::default();
        config.apply(&document::Document::read(text).unwrap().change(&config));

        let harms = [
            ("shop", Some("acme"), 429, "rate_limited"),
            ("shop", Some("bolt"), 429, "rate_limited"),
            ("app", Some("bolt"), 429, "rate_limited"),
            ("shop", Some("acme"), 401, "key_expired"),
            ("shop", None, 401, "key_expired"),
            ("shop", None, 401, "key_unknown"),
            ("shop", None, 403, "consumer_unknown"),
        ];
        // The numbers are the indexes of the harms that the change can cause.
        for (kind, name, expected) in [
            (Kind::Consumer, "acme", &[0, 6][..]),
            (Kind::Consumer, "bolt", &[1, 2, 6][..]),
            (Kind::Group, "gold", &[0, 2, 6][..]),
            (Kind::Key, "deleted", &[5][..]),
        ] {
            let versions = Versions {
                old: Some(json!({})),
                new: None,
            };
            let change = Change {
                revision: config.revision,
                author: String::new(),
                message: String::new(),
                can_revert: true,
                moves: Moves::default(),
                visibility: Visibility::ALL,
                objects: [((kind, Name::new(name).unwrap()), versions)].into(),
                revocation_reasons: BTreeSet::from_iter(
                    (kind == Kind::Key).then_some("key_unknown"),
                ),
            };
            for (index, (route, consumer, status, reason)) in harms.into_iter().enumerate() {
                let mut harm = harm(status, Some("keys"), Some(Fault::Client));
                harm.consumer = consumer.map(Into::into);
                harm.failure.reason = Some(reason.into());
                let is_blamed = change.can_cause(&config, &NoPolicyTypes, route, &harm);
                assert_eq!(is_blamed, expected.contains(&index), "{name}: {harm:?}");
            }
        }
    }

    #[test]
    fn the_callers_of_a_team_are_not_blamed_for_the_routes_of_others() {
        let config = Config::default();
        let versions = Versions {
            old: Some(json!({})),
            new: None,
        };
        let change = Change {
            revision: config.revision,
            author: String::new(),
            message: String::new(),
            can_revert: true,
            moves: Moves::default(),
            visibility: Visibility::new(Name::new("pay").ok()),
            objects: [((Kind::Consumer, Name::new("pay.acme").unwrap()), versions)].into(),
            revocation_reasons: BTreeSet::from(["key_unknown"]),
        };
        for (status, reason) in [(403, "consumer_unknown"), (401, "key_unknown")] {
            let mut harm = harm(status, Some("keys"), Some(Fault::Client));
            harm.failure.reason = Some(reason.into());
            for (route, expected) in [("pay.a", true), ("web.a", false), ("shop", false)] {
                let is_blamed = change.can_cause(&config, &NoPolicyTypes, route, &harm);
                assert_eq!(is_blamed, expected, "{route}: {harm:?}");
            }
        }
    }

    #[test]
    fn a_change_is_blamed_only_for_failures_to_which_it_can_lead() {
        let objects = [
            (Kind::Upstream, "app", json!({})),
            (Kind::Policy, "keys", json!({"type": "api-key"})),
            (
                Kind::Route,
                "shop",
                json!({"upstream": "app", "policies": ["keys"]}),
            ),
            (
                Kind::Route,
                "news",
                json!({"upstream": "other", "mirror": [{"upstream": "app"}]}),
            ),
        ];
        let ops = objects.map(|(kind, name, spec)| Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: document::canonical(&spec),
        });
        let mut config = Config::default();
        config.apply(&model::Change {
            base: config.revision,
            ops: ops.into(),
        });

        let unreachable = |reason: &str| {
            let mut harm = harm(502, None, Some(Fault::Unreachable));
            harm.failure.reason = Some(reason.into());
            harm
        };
        let harms = [
            ("500", harm(500, None, None)),
            ("down", unreachable("connect_refused")),
            ("silent", unreachable("connect_timeout")),
            ("refused", harm(401, Some("keys"), Some(Fault::Client))),
        ];
        for (kind, name, new, expected) in [
            (Kind::Route, "shop", json!({"request": {}}), "500"),
            (
                Kind::Route,
                "shop",
                json!({"upstream": "app"}),
                "500 down silent",
            ),
            (
                Kind::Upstream,
                "app",
                json!({"timeout": {"response": "1s"}}),
                "500",
            ),
            (
                Kind::Upstream,
                "app",
                json!({"targets": []}),
                "500 down silent",
            ),
            (
                Kind::Upstream,
                "app",
                json!({"timeout": {"connect": "3s"}}),
                "500 silent",
            ),
            (Kind::Policy, "keys", json!({"in": {}}), "500 refused"),
            (
                Kind::Requirement,
                "narrowed",
                json!({"for": []}),
                "500 refused",
            ),
            (Kind::Route, "news", json!({"mirror": []}), "500"),
            (Kind::Route, "news", json!({"request": {}}), ""),
        ] {
            let change = Change {
                revision: config.revision,
                author: String::new(),
                message: String::new(),
                can_revert: true,
                moves: Moves::default(),
                visibility: Visibility::ALL,
                objects: [(
                    (kind, Name::new(name).unwrap()),
                    Versions {
                        old: Some(json!({})),
                        new: Some(new.clone()),
                    },
                )]
                .into(),
                revocation_reasons: BTreeSet::new(),
            };
            let caused = harms
                .iter()
                .filter(|(_, harm)| change.can_cause(&config, &NoPolicyTypes, "shop", harm));
            assert_eq!(
                caused.map(|(name, _)| *name).collect::<Vec<_>>().join(" "),
                expected,
                "{name}: {new}"
            );
        }
    }

    #[test]
    fn a_change_that_makes_requests_fail_is_blamed_for_their_bans() {
        let text = "version: 1
policies:
  ban: {type: rate-limit, by: address, failures: [key_unknown, 404]}
  limit: {type: rate-limit, by: address}
routes:
  shop: {policies: [ban, limit], respond: {status: 200}}";
        let mut config = Config::default();
        config.apply(&document::Document::read(text).unwrap().change(&config));

        for (kind, name) in [(Kind::Key, "deleted"), (Kind::Route, "shop")] {
            let versions = Versions {
                old: Some(json!({})),
                new: Some(json!({"request": {}})),
            };
            let change = Change {
                revision: config.revision,
                author: String::new(),
                message: String::new(),
                can_revert: true,
                moves: Moves::default(),
                visibility: Visibility::ALL,
                objects: [((kind, Name::new(name).unwrap()), versions)].into(),
                revocation_reasons: BTreeSet::from_iter(
                    (kind == Kind::Key).then_some("key_unknown"),
                ),
            };
            for (policy, expected) in [("ban", true), ("limit", false)] {
                let mut harm = harm(429, Some(policy), Some(Fault::Client));
                harm.failure.reason = Some("rate_limited".into());
                let is_blamed = change.can_cause(&config, &NoPolicyTypes, "shop", &harm);
                assert_eq!(is_blamed, expected, "{name}, {policy}");
            }
        }
    }
}
