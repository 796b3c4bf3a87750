//! Checks the sinks after a change of sinks or secrets. A closed sink blocks no other change.

use std::collections::BTreeMap;

use gateway_core::support::violations::Violations;
use gateway_routes::sinks::Sinks;
use model::{Change, Config, Kind};
use policy::Catalog;

/// Reports the errors of each sink that the change puts, or whose errors it changes.
pub(crate) fn check(
    catalog: &Catalog,
    before: &Config,
    after: &Config,
    change: &Change,
    violations: &mut Violations,
) {
    // The sinks are compiled only for their errors, and then dropped.
    let find_errors = |config: &Config| {
        let mut by_sink = BTreeMap::new();
        Sinks::default().install(config, catalog.log_fields(), &mut |name, errors| {
            by_sink.insert(name.clone(), errors);
        });
        by_sink
    };
    let old_errors = find_errors(before);
    for (name, errors) in find_errors(after) {
        let is_put = change.put_names(Kind::Sink).any(|put| *put == name);
        if is_put || old_errors.get(&name) != Some(&errors) {
            violations.extend(errors);
        }
    }
}
