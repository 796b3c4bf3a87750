//! Collects the warnings about a valid change. Other modules find most of them.

mod cancelled_fields;
pub(crate) mod client_certificates;
mod expressions;
mod idle_caches;
mod idle_policies;
pub(crate) mod lost_hosts;
mod removed_headers;
mod target_hosts;
pub(crate) mod unreachable;

use std::collections::BTreeSet;

use base::clock::Timestamp;
use gateway_core::support::violations::Violations;
use gateway_routes::CompiledConfig;
use model::{Config, Kind, Name, Op, Visibility, api::Unprotected, check::foreign_syntax};
use policy::Catalog;

use crate::{
    affected::{HOSTS_MAX, ROUTES_MAX},
    errors::{bypassed_rules, combinations, needs, undone_policies},
    protection::losses::{self, View},
};

/// The objects that a change puts or deletes.
type Changed<'c> = BTreeSet<(Kind, &'c Name)>;

/// Returns warning messages for a valid change. `after` is the config with the change applied.
/// The most important warnings come first, because callers show only the first few.
pub fn warnings(installed: &CompiledConfig, after: &Config, ops: &[Op]) -> Vec<String> {
    let compiled = installed.with_routes_of(after);
    let view = View::new(&compiled, ops);
    let gaps = view.find_gaps(&view.select(ops));
    all_warnings(installed, &view, ops, ops, gaps, &Visibility::ALL)
}

/// Returns the warnings about `gaps`, and all others, without the names of hidden objects.
/// `route_ops` are the `ops` that can change what a check of routes finds.
pub(crate) fn all_warnings(
    installed: &CompiledConfig,
    view: &View<'_>,
    ops: &[Op],
    route_ops: &[Op],
    gaps: Vec<Unprotected>,
    visibility: &Visibility,
) -> Vec<String> {
    let after = &view.compiled.config;
    let changed: Changed<'_> = ops.iter().map(Op::target).collect();

    // Not capped: before an upgrade, `gwnode check` must name every lost protection.
    let mut lost = unreachable::find(view, &view.select(ops), visibility);
    let reported: BTreeSet<&Name> = gaps.iter().map(|gap| &gap.from).collect();
    lost.retain(|(route, _)| !reported.contains(route));
    let visible = gaps
        .into_iter()
        .filter_map(|gap| losses::visible(gap, visibility));
    let mut warnings: Vec<String> = visible.map(|gap| gap.warning()).collect();
    warnings.extend(lost.into_iter().map(|(_, warning)| warning));

    warnings.extend(policy_warnings(installed, view, ops, route_ops, &changed));
    if changed.iter().any(|(kind, _)| *kind == Kind::Certificate) {
        warnings.extend(lost_host_warnings(installed, after));
    }
    warnings.extend(foreign_syntax_warnings(after, &changed));

    let cancelled = cancelled_fields::warnings(
        &view.affected,
        &changed,
        visibility,
        installed.limits.body_bytes_max,
    );
    warnings.extend(capped(cancelled));
    let edited: Changed<'_> = route_ops.iter().map(Op::target).collect();
    warnings.extend(capped(target_hosts::warnings(after, &edited, visibility)));
    let unfit = client_certificates::warnings(after, &changed, visibility);
    warnings.extend(capped(unfit));
    warnings.extend(unused_host_prefix_warnings(after, &changed));
    let unused = unused_list_warnings(&installed.catalog, after, &changed);
    warnings.extend(capped(unused));
    warnings
}

/// Returns the warnings about policies and their routes.
fn policy_warnings(
    installed: &CompiledConfig,
    view: &View<'_>,
    ops: &[Op],
    route_ops: &[Op],
    changed: &Changed<'_>,
) -> BTreeSet<String> {
    let affected = &view.affected;
    let after = affected.kinds.config;
    let mut warnings = BTreeSet::new();
    let review = installed.catalog.review(after, ops);
    warnings.extend(review.warnings.iter().map(ToString::to_string));
    warnings.extend(expressions::warnings(&installed.catalog, after, ops));

    warnings.extend(capped(combinations::closed_routes(affected, changed)));
    warnings.extend(capped(undone_policies::warnings(affected, route_ops)));
    warnings.extend(capped(idle_caches::warnings(affected)));
    warnings.extend(capped(needs::missing_facts(affected, installed)));
    warnings.extend(capped(needs::missing_http2(affected, route_ops)));
    warnings.extend(capped(removed_headers::warnings(
        affected,
        installed,
        view.compiled,
    )));
    warnings.extend(capped(idle_policies::warnings(affected)));
    warnings.extend(capped(bypassed_rules::warnings(affected)));
    warnings
}

/// Returns a warning for each host that would lose its certificate.
fn lost_host_warnings(installed: &CompiledConfig, after: &Config) -> Vec<String> {
    let mut next = installed.clone();
    next.install_certificates(after, &mut Violations::default());
    // With the epoch, hosts are reported even if no client has asked for them.
    crate::lost_hosts(&next, Timestamp::EPOCH)
        .take(HOSTS_MAX)
        .map(|host| host.message)
        .collect()
}

/// Limits the results of one check to [`ROUTES_MAX`].
fn capped<T>(results: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    results.into_iter().take(ROUTES_MAX)
}

/// Warns about values of changed routes that look like the syntax of another gateway.
fn foreign_syntax_warnings(after: &Config, changed: &Changed<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for (_, name) in changed.iter().filter(|(kind, _)| *kind == Kind::Route) {
        let Some(entry) = after.routes.get(*name) else {
            continue;
        };
        for sentence in foreign_syntax::value_warnings(&entry.spec) {
            warnings.push(format!("route {name}: {sentence}"));
        }
    }
    warnings
}

/// Warns about the hosts and paths of changed requirements that no route serves.
fn unused_host_prefix_warnings(after: &Config, changed: &Changed<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, entry) in &after.requirements {
        if changed.contains(&(Kind::Requirement, name)) {
            for sentence in entry.spec.unused_host_prefixes(&after.routes) {
                warnings.push(format!("requirement {name}: {sentence}"));
            }
        }
    }
    warnings
}

/// Warns about the changed address lists that no policy names, as after a typing error.
fn unused_list_warnings(catalog: &Catalog, after: &Config, changed: &Changed<'_>) -> Vec<String> {
    let is_unused = |name: &&Name| {
        let list = BTreeSet::from([(Kind::AddressList, *name)]);
        after.address_lists.contains_key(*name) && after.policies_using(&list, catalog).is_empty()
    };
    let lists = changed
        .iter()
        .filter(|(kind, _)| *kind == Kind::AddressList);
    let unused = lists.map(|(_, name)| *name).filter(is_unused);

    let describe = |name: &Name| {
        format!(
            "no policy uses address list {name}: check its name, or add {{list: {name}}} to `deny` \
             or `allow` of an `ip` policy"
        )
    };
    unused.map(describe).collect()
}
