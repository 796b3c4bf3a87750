//! The gate: refuses a change that ends a protection, unless its sender names what is lost
//! (docs/design/config.md#the-gate). The leader calls it for each write, with the config that the
//! write is committed on.
//!
//! These changes are losses:
//!
//! - A request reaches a target without a policy of access, `ext-proc`, a required policy, mTLS, a
//!   fixed 4xx, or a `transform` that removes members. A route that answers by itself is no target.
//! - Such a policy gets shadow mode, loses a `deny` entry, or gets an `allow` for everybody.
//! - An address list in `deny` shrinks by half.
//! - An edit ends a check: it removes `users`, `consumer`, `groups` or the audience, or sets
//!   `on_failure: open`.
//! - A caller leaves a group or consumer that `deny` names, or a group that a `when` restricts.
//!   Leaving a group that `allow` names is no loss.
//! - A composition begins to return all members of a step.
//! - A TCP route takes the TLS connections of a protected host.
//! - One policy of access replaces another, such as `jwt` for `api-key`. An equal or stricter
//!   policy under another name is no loss.
//! - `/users` becomes a redirect, and an open route still leads to `/users.json`.
//! - There is a new overlap or bypass, also in a first `apply`, or more requests get through an
//!   existing one. A gap that only stays is no loss.
//!
//! Reverts and rollbacks are judged like other changes. If another route covers a protected one, as
//! a maintenance page does, changes beneath it are judged too.
//!
//! A quota that starts again at 0 is confirmed by its name. The name of a certificate confirms the
//! end of mTLS for many routes, and the deletion of the ACME account of a binding key. `unchecked`
//! confirms a change of a match or a protection on a host whose routes are too complex to search. A
//! team may confirm only the loss of its own policies and refusals, and `unchecked` only on hosts
//! without other protections.

mod denied_groups;
pub(crate) mod halved_lists;
mod restarted_quotas;

use std::collections::BTreeSet;

use base::clock::Timestamp;
use gateway_routes::{CompiledConfig, teams::visible_name};
use model::{
    Config, Kind, Name, Op, Owner, Violation, Visibility,
    api::{LossCause, LossKind, Unprotected},
    gate::{ALL_OBJECTS, GATEWAY_API, Intent, Losses, UNCHECKED},
};
use policy::Stage;

use self::halved_lists::HalvedLists;
use crate::{
    affected::dependent_policies,
    protection::{
        self,
        gate_rules::GateRules,
        losses::{self, View},
        replacements::replaces,
    },
    tunings,
};

/// The maximum number of losses that a refusal describes. Its flag covers the others too.
const SENTENCES_MAX: usize = 20;
/// If more routes lose a policy or mTLS, the flag names the policy or the certificate.
const NAMED_ROUTES_MAX: usize = 5;
/// A search reports a limited number of losses, so confirming them can bring up others. The flag
/// is complete unless that happens more often than this.
const ROUNDS_MAX: usize = 10;

/// A valid change, and its sender.
#[derive(Clone, Copy)]
pub struct Write<'w> {
    /// The config without the change.
    pub before: &'w Config,
    /// The config with the change: see [`Config::into_committed`].
    pub after: &'w Config,
    /// The operations of the change.
    pub ops: &'w [Op],
    /// The owner for which the sender acts.
    pub sender: Owner<'w>,
    /// What the sender has confirmed.
    pub intent: &'w Intent,
}

/// One reason to refuse a change.
struct Loss {
    violation: Violation,
    /// The values of `--unprotect` that confirm it. `None` if the sender may not.
    names: Option<Vec<String>>,
}

/// Judges a write. `installed` is any recent compiled config, whose unchanged parts are reused.
///
/// # Errors
/// The losses that the sender has not confirmed, without the names of objects that it can't see.
pub fn gate(installed: &CompiledConfig, write: Write<'_>) -> Result<(), Losses> {
    let versions = needs_search(installed, write)
        .then(|| [write.before, write.after].map(|config| installed.with_routes_of(config)));
    let versions = versions.as_ref().map(|versions| versions.each_ref());
    let mut losses = find_unconfirmed(versions, write);
    if losses.violations.is_empty() {
        return Ok(());
    }

    // The advice leaves out the sent names that confirm nothing, such as a typing error.
    if !write.intent.unprotect.is_empty() && !losses.unprotect.is_empty() {
        let intent = &Intent {
            unprotect: BTreeSet::new(),
            ..write.intent.clone()
        };
        losses.unprotect = find_unconfirmed(versions, Write { intent, ..write }).unprotect;
    }
    losses.violations.dedup();
    // A controller needs all paths, to leave out these rules.
    if !write.sender.is_controller() {
        losses.violations.truncate(SENTENCES_MAX);
    }
    Err(losses)
}

/// Returns all unconfirmed losses, and the names with which the write passes.
fn find_unconfirmed(versions: Option<[&CompiledConfig; 2]>, write: Write<'_>) -> Losses {
    let mut intent = write.intent.clone();
    let mut violations = Vec::new();
    let mut may_confirm = true;

    for _ in 0..ROUNDS_MAX {
        let write = Write {
            intent: &intent,
            ..write
        };
        let mut losses = find_deletions(write);
        if let Some(versions) = versions {
            losses.extend(search(versions, write));
        }
        if losses.is_empty() {
            break;
        }
        for Loss { violation, names } in losses {
            violations.push(violation);
            may_confirm &= names.is_some();
            intent.unprotect.extend(names.into_iter().flatten());
        }
        if !may_confirm {
            intent.unprotect.clear();
            break;
        }
    }

    Losses {
        violations,
        unprotect: intent.unprotect.into_iter().collect(),
    }
}

/// True if the operations can't open anything.
pub(crate) fn only_revokes_access(compiled: &CompiledConfig, before: &Config, ops: &[Op]) -> bool {
    // At the epoch no revocation has expired, so deleting one never counts.
    ops.iter()
        .all(|op| before.only_revokes_access(op, &compiled.catalog, Timestamp::EPOCH))
}

fn needs_search(installed: &CompiledConfig, write: Write<'_>) -> bool {
    const KINDS: [Kind; 11] = [
        Kind::Route,
        Kind::TcpRoute,
        Kind::Upstream,
        Kind::Site,
        Kind::Policy,
        Kind::Group,
        Kind::Schema,
        Kind::AddressList,
        Kind::Requirement,
        Kind::Certificate,
        Kind::Team,
    ];
    let may_open = write.ops.iter().any(|op| KINDS.contains(&op.kind()))
        || !denied_groups::find(&installed.catalog, write).is_empty();
    may_open && !only_revokes_access(installed, write.before, write.ops)
}

/// Returns the unconfirmed deletions of all objects, of bound ACME accounts, and of the routes of a
/// controller.
fn find_deletions(
    Write {
        before,
        after,
        ops,
        intent,
        ..
    }: Write<'_>,
) -> Vec<Loss> {
    let mut losses = Vec::new();
    let mut add = |name: &str, path: String, message: String| {
        if !intent.unprotect.contains(name) {
            losses.push(Loss {
                violation: Violation::new(path, message),
                names: Some(vec![name.to_owned()]),
            });
        }
    };

    let is_deleted = |op: &&Op| matches!(op, Op::Delete { .. }) && op.kind().is_in_documents();
    if intent.prunes_all
        && let count @ 1.. = ops.iter().filter(is_deleted).count()
    {
        let objects = if count == 1 { "object" } else { "objects" };
        let message = format!(
            "the document has no routes, so it may be cut off. It would delete {count} {objects}"
        );
        add(ALL_OBJECTS, String::new(), message);
    }

    for op in ops {
        if let Op::Delete {
            kind: Kind::Certificate,
            name,
        } = op
            && let Some(key_id) = find_lost_binding(before, after, name)
        {
            let message = format!(
                "has the last copy of the ACME account of binding key {key_id}. If that key is \
                 single-use, it opens no other account: add the next certificate first"
            );
            add(name.as_str(), format!("certificates.{name}"), message);
        }
    }

    for name in ops
        .iter()
        .filter(|op| op.kind() == Kind::Registry)
        .map(Op::name)
    {
        let has_controller = |config: &Config| {
            let entry = config.registries.get(name);
            entry.is_some_and(|entry| entry.spec.gateway_api.is_some())
        };
        if !has_controller(before) || has_controller(after) {
            continue;
        }
        let routes = before.routes.keys().chain(before.tcp_routes.keys());
        let routes = match routes
            .filter(|route| route.controller() == Some(name.as_str()))
            .count()
        {
            0 => continue,
            1 => "route".to_owned(),
            count => format!("{count} routes"),
        };
        let message = format!(
            "loses gateway_api, which deletes the {routes} from Kubernetes. To keep the controller \
             on, put gateway_api into the file that you apply"
        );
        add(GATEWAY_API, format!("registries.{name}"), message);
    }
    losses
}

/// Returns the id of a binding key whose account this certificate has, and no certificate keeps.
fn find_lost_binding(before: &Config, after: &Config, name: &Name) -> Option<String> {
    let keys = before.certificates.get(name)?.spec.binding_keys();
    let lost = keys.into_iter().find(|key| {
        let mut remaining = after.certificates.values();
        !remaining.any(|entry| entry.spec.binding_keys().contains(key))
    })?;
    Some(lost.id)
}

/// Returns the unconfirmed losses of requests, and the quotas that start again.
fn search(versions: [&CompiledConfig; 2], write: Write<'_>) -> Vec<Loss> {
    let Write {
        ops,
        sender,
        intent,
        ..
    } = write;
    let rules = GateRules::new(versions, ops, sender, intent);
    let visibility = sender.visibility();

    let tuned = tunings::find(&versions[1].catalog, [write.before, write.after], ops);
    let route_ops = tunings::other_ops(ops, &tuned);
    let [old, new] = views(versions, &route_ops, &rules);
    let mut losses = Vec::new();
    // Which quota a rule from Kubernetes has is the choice of its namespace.
    let mut policies = Vec::new();
    if !sender.is_controller() {
        policies.extend(restarted_quotas::find(
            &old.affected,
            &new.affected,
            ops,
            &visibility,
        ));
    }
    policies.extend(find_weakened_endpoints([&old, &new], ops));
    policies.extend(denied_groups::find(&new.compiled.catalog, write));
    for (policy, message) in policies {
        let may_confirm = rules.may_confirm(&policy);
        if !(may_confirm && rules.is_named(&policy)) {
            let path = format!("policies.{}", visible_name(&policy, &visibility));
            let names = may_confirm.then(|| vec![policy.to_string()]);
            losses.push(Loss {
                violation: Violation::new(path, message),
                names,
            });
        }
    }

    let has_protections = [&old, &new].iter().any(|view| {
        let compiled = view.compiled;
        compiled.router.protects_paths()
            || !compiled.config.requirements.is_empty()
            || view.mtls.is_some()
            || view
                .affected
                .routes
                .iter()
                .any(|(_, entry)| entry.spec.compose.is_some())
    });
    if !has_protections {
        return losses;
    }
    let ops = select_searched_ops([&old, &new], &route_ops);
    let [old, new] = views(versions, &ops, &rules);
    let mut found = protection::compare(&old, &new, &ops).losses;
    if intent.unprotect.contains(UNCHECKED) {
        found.retain(|loss| {
            loss.kind != LossKind::Unknown || !rules.may_confirm_unchecked(&loss.from)
        });
    }

    let routes: BTreeSet<&Name> = found.iter().map(|loss| &loss.from).collect();
    let names_routes = routes.len() <= NAMED_ROUTES_MAX;
    let halved = if found.is_empty() {
        HalvedLists::new()
    } else {
        halved_lists::find(
            &new.compiled.catalog,
            [write.before, write.after],
            write.ops,
        )
    };
    for loss in &found {
        let names =
            confirming_names(loss, &rules, names_routes).filter(|_| !sender.is_controller());
        losses.push(Loss {
            violation: describe(loss.clone(), write, &visibility, &halved),
            names,
        });
    }
    losses
}

/// Returns the edited policies with routes of their own, such as a token issuer, that serve clients
/// which they have refused.
fn find_weakened_endpoints([old, new]: [&View<'_>; 2], ops: &[Op]) -> Vec<(Name, String)> {
    let is_endpoint =
        |view: &View<'_>, name| view.affected.kinds.enforcing_stage(name) == Some(Stage::Endpoint);
    let edited = ops.iter().filter(|op| op.kind() == Kind::Policy);
    edited
        .map(Op::name)
        .filter(|name| is_endpoint(old, name) && is_endpoint(new, name))
        .filter(|name| !replaces(new, name, old, name))
        .map(|name| {
            (
                name.clone(),
                "would serve clients that it refuses now".to_owned(),
            )
        })
        .collect()
}

fn views<'v>(
    versions: [&'v CompiledConfig; 2],
    ops: &[Op],
    rules: &'v GateRules<'v>,
) -> [View<'v>; 2] {
    let [old, mut new] = versions.map(|compiled| View {
        rules: Some(rules),
        ..View::new(compiled, ops)
    });
    new.affected = new
        .affected
        .with_routes_moved_by_teams(&old.compiled.config);
    [old, new]
}

/// Returns the operations whose routes need a search.
fn select_searched_ops([old, new]: [&View<'_>; 2], ops: &[Op]) -> Vec<Op> {
    let CompiledConfig {
        catalog, config, ..
    } = new.compiled;
    let users_of_lists = dependent_policies(catalog, config, ops, &[Kind::AddressList]);
    let are_lists_harmless = users_of_lists
        .into_iter()
        .all(|policy| replaces(new, policy, old, policy));

    let is_searched = |op: &&Op| match op.kind() {
        Kind::Group => false,
        Kind::AddressList => !are_lists_harmless,
        _ => !is_harmless_edit([old, new], op),
    };
    ops.iter().filter(is_searched).cloned().collect()
}

/// True for the edit of a policy that neither gains nor loses a protection, such as a new number in
/// a limit, or a new entry in `allow`. Its routes need no search.
fn is_harmless_edit([old, new]: [&View<'_>; 2], op: &Op) -> bool {
    let (kind, name) = op.target();
    let stages = [old, new].map(|view| view.affected.kinds.enforcing_stage(name));
    kind == Kind::Policy
        // These can offer operations at further addresses.
        && stages[1] != Some(Stage::Transform)
        && stages[0] == stages[1]
        && replaces(new, name, old, name)
}

/// Returns the values of `--unprotect` for a loss, or `None` if the sender may not confirm it.
fn confirming_names(
    loss: &Unprotected,
    rules: &GateRules<'_>,
    names_routes: bool,
) -> Option<Vec<String>> {
    let protections: Vec<&Name> = match loss.kind {
        LossKind::Unknown => {
            let may_confirm = rules.may_confirm_unchecked(&loss.from);
            return may_confirm.then(|| vec![UNCHECKED.to_owned()]);
        }
        LossKind::Policy => loss.policies.iter().collect(),
        LossKind::Refusal | LossKind::Members => loss.policies.iter().chain([&loss.from]).collect(),
        LossKind::Mtls => loss.certificate.iter().collect(),
    };
    if !protections.iter().all(|name| rules.may_confirm(name)) {
        return None;
    }
    // For a bypass, the guarded route is only an example.
    if names_routes && loss.cause != LossCause::Bypass {
        return Some(vec![loss.from.to_string()]);
    }
    Some(protections.iter().map(ToString::to_string).collect())
}

/// Describes a loss with an example request. Its path is the route that loses the protection, or
/// for a controller the rule that takes the requests.
fn describe(
    loss: Unprotected,
    write: Write<'_>,
    visibility: &Visibility,
    halved: &HalvedLists<'_>,
) -> Violation {
    let Some(loss) = losses::visible(loss, visibility) else {
        let message = "requests of another owner would lose a protection".to_owned();
        return Violation::new("routes", message);
    };

    let message = if loss.cause == LossCause::Change {
        let policies: Vec<&str> = loss.policies.iter().map(Name::as_str).collect();
        let protection = match loss.kind {
            LossKind::Mtls => "mTLS".to_owned(),
            LossKind::Policy => format!("policy {}", policies.join(" and policy ")),
            LossKind::Members => "the selection of members".to_owned(),
            _ => "the fixed refusal".to_owned(),
        };
        let request = loss.examples.first().map_or("a request", String::as_str);
        let Unprotected { from, to, .. } = &loss;
        if from == to {
            let cause = describe_cause(&loss, write, halved);
            format!("{request} would lose the protection of {protection}{cause}")
        } else {
            format!("{request} would go to route {to}, without {protection} of route {from}")
        }
    } else {
        loss.warning()
    };
    let route = if write.sender.is_controller() {
        &loss.to
    } else {
        &loss.from
    };
    Violation::new(format!("routes.{route}"), message)
}

/// Says why a route loses a policy, unless the change simply removes the policy from it.
fn describe_cause(loss: &Unprotected, write: Write<'_>, halved: &HalvedLists<'_>) -> String {
    let [old, new] = [write.before, write.after].map(|config| {
        let route = config.routes.get(&loss.from);
        route.map_or(&[][..], |entry| &entry.spec.policies)
    });
    if loss.kind != LossKind::Policy {
        return String::new();
    }
    if let Some(sentence) = loss.policies.iter().find_map(|policy| halved.get(policy)) {
        return format!(", because {sentence}");
    }
    if loss.policies.iter().all(|policy| new.contains(policy)) {
        return ", which the change may weaken".to_owned();
    }

    let gained = new.iter().filter(|policy| !old.contains(policy));
    let gained: Vec<&str> = gained.map(Name::as_str).collect();
    if gained.is_empty() {
        return String::new();
    }
    format!(
        ", and get {} instead, which may let in other clients",
        gained.join(" and ")
    )
}
