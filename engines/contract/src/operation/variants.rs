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
            groups.entry((operation, status, &own.range)).or_default().extend(&own.schema);
        }
    }
    for names in groups.into_values() {
        if let [_, .., last] = names[..] {
            let all: Vec<&Value> = names.iter().filter_map(|name| schemas.get(*name)).collect();
            let merged = json!({"anyOf": all});
            schemas.insert(last.clone(), merged);
        }
    }
}
