//! Variants of an operation. Vendors describe one method and path several times by adding suffixes,
//! such as `PUT /labels#add` and `PUT /labels#update`. Requests have no suffix, so they all get the
//! last variant.

use std::collections::HashMap;

use serde_json::{Map, Value, json};

use crate::body::Body;

/// These characters end the template in a key of `paths`.
pub(super) const SUFFIX_STARTS: [char; 2] = ['#', '?'];

/// Makes the last variant of each operation accept the bodies of all its variants. Each body comes
/// with the name of its operation, and with its status if it belongs to a response.
pub(super) fn merge<'b>(
    schemas: &mut Map<String, Value>,
    bodies: impl Iterator<Item = (&'b str, Option<&'b str>, &'b Body)>,
) {
    let mut groups = HashMap::<_, Vec<&String>>::new();
    for (name, status, body) in bodies {
        let operation = name.split(SUFFIX_STARTS).next();
        for own in &body.types {
            groups
                .entry((operation, status, &own.range))
                .or_default()
                .extend(&own.schema);
        }
    }
    for ((_, status, _), names) in groups {
        let Some((last, others @ [_, ..])) = names.split_last() else {
            continue;
        };
        let variants = others.iter().filter_map(|name| schemas.get(*name));
        let own = schemas.get(*last);
        let merged = if status.is_none() && !last.contains(SUFFIX_STARTS) {
            // Variants of a general operation describe only a few members. The others need checks
            // too.
            let closed =
                variants.map(|variant| json!({"allOf": [variant], "unevaluatedProperties": false}));
            json!({"if": {"anyOf": Vec::from_iter(closed)}, "else": own})
        } else {
            json!({"anyOf": Vec::from_iter(variants.chain(own))})
        };
        schemas.insert((*last).clone(), merged);
    }
}
