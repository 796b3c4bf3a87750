//! Refuses mistyped names in traffic queries.

use std::collections::BTreeSet;

use model::{Config, Kind, Name, Visibility};
use traffic::Query;

use crate::admin::server::ApiError;

/// The maximum number of labels that an error lists.
const LISTED_LABELS_MAX: usize = 50;

/// Refuses a filter that names no visible object. Call this only if the filters match no
/// request, because a deleted object can still have requests. So can a consumer or upstream of the
/// platform on a team's routes.
pub(super) fn check_names(
    query: &Query,
    config: &Config,
    visibility: &Visibility,
) -> Result<(), ApiError> {
    let filters = [
        (Kind::Route, &query.route),
        (Kind::Consumer, &query.consumer),
        (Kind::Upstream, &query.upstream),
    ];
    for (kind, name) in filters {
        // `(none)` is a placeholder, not a name.
        if let Some(name) = name.as_deref().and_then(|name| Name::new(name).ok()) {
            ApiError::unless_visible(config, visibility, kind, &name)?;
        }
    }
    Ok(())
}

/// Refuses to group by a label that no visible route has.
pub(super) fn check_label(
    query: &Query,
    config: &Config,
    visibility: &Visibility,
) -> Result<(), ApiError> {
    let Some(label) = query.by.label() else {
        return Ok(());
    };
    let labels: BTreeSet<&str> = config
        .routes
        .iter()
        .filter(|(name, _)| visibility.includes(name.as_str()))
        .flat_map(|(_, route)| route.spec.labels.keys())
        .map(Name::as_str)
        .collect();
    if labels.contains(label) {
        return Ok(());
    }

    let listed: Vec<&str> = labels.into_iter().take(LISTED_LABELS_MAX).collect();
    Err(ApiError::not_found(if listed.is_empty() {
        format!("no route has the label {label}, or any other label")
    } else {
        format!(
            "no route has the label {label}: use one of {}",
            listed.join(", ")
        )
    }))
}
