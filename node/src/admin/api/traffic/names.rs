//! Refuses mistyped names in traffic queries.

use std::collections::BTreeSet;

use model::{Config, Kind, Name};
use traffic::Query;

use crate::admin::server::Refusal;

/// The maximum number of labels that an error lists.
const LISTED_LABELS_MAX: usize = 50;

/// Refuses a filter that names no object of the config. Call this only if the filters match no
/// request, because a deleted object can still have requests.
pub(super) fn check_names(query: &Query, config: &Config) -> Result<(), Refusal> {
    let filters = [
        (Kind::Route, &query.route),
        (Kind::Consumer, &query.consumer),
        (Kind::Upstream, &query.upstream),
    ];
    for (kind, name) in filters {
        // `(none)` is a placeholder, not a name.
        if let Some(name) = name.as_deref().and_then(|name| Name::new(name).ok())
            && config.get(kind, &name).is_none()
        {
            return Err(Refusal::unknown_object(
                config,
                &model::Scope::ALL,
                kind,
                &name,
            ));
        }
    }
    Ok(())
}

/// Refuses to group by a label that no route has.
pub(super) fn check_label(query: &Query, config: &Config) -> Result<(), Refusal> {
    let Some(label) = query.by.label() else {
        return Ok(());
    };
    let labels: BTreeSet<&str> = config
        .routes
        .values()
        .flat_map(|route| route.spec.labels.keys())
        .map(Name::as_str)
        .collect();
    if labels.contains(label) {
        return Ok(());
    }

    let listed: Vec<&str> = labels.into_iter().take(LISTED_LABELS_MAX).collect();
    Err(Refusal::not_found(if listed.is_empty() {
        format!("no route has the label {label}, or any other label")
    } else {
        format!(
            "no route has the label {label}: use one of {}",
            listed.join(", ")
        )
    }))
}
