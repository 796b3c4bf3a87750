//! The names of generated objects.

use model::{Name, owner::CONTROLLER_PREFIX};
use siphasher::sip128::SipHasher13;

/// The maximum length of the part before the hash. It covers the registry and the namespace.
const READABLE_BYTES_MAX: usize = 200;

/// Returns `k8s.REGISTRY.NAMESPACE.REST`. If that is too long or no valid name, its end is replaced
/// by `_` and a hash. Names in Kubernetes have no `_`, so the two forms never collide.
pub(crate) fn generate(registry: &Name, namespace: &str, rest: &str) -> Name {
    let full = format!("{CONTROLLER_PREFIX}{registry}.{namespace}.{rest}");
    Name::new(&full).unwrap_or_else(|_| {
        let is_allowed = |char: &char| matches!(char, 'a'..='z' | '0'..='9' | '-' | '_' | '.');
        let readable: String = full
            .chars()
            .filter(is_allowed)
            .take(READABLE_BYTES_MAX)
            .collect();
        Name::new(&format!("{readable}_{}", hash(full.as_bytes())))
            .expect("has only allowed characters")
    })
}

/// Returns 32 hexadecimal digits, which are the same on all nodes and in all versions.
pub(crate) fn hash(bytes: &[u8]) -> String {
    format!("{:032x}", SipHasher13::new().hash(bytes).as_u128())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_end_with_a_hash() {
        let name = |rest: &str| generate(&Name::new("prod").unwrap(), "shop", rest);
        assert_eq!(
            name("orders.http-0").as_str(),
            "k8s.prod.shop.orders.http-0"
        );
        let long = |rule: u8| name(&format!("{}.http-{rule}", "a".repeat(253)));
        assert_ne!(long(0), long(1));
        assert_eq!(long(0).controller(), Some("prod"));
    }
}
