//! Divides the clients of a route between its upstream and its canary.

use std::net::IpAddr;

use base::hash_secret::HashSecret;
use gateway_core::support::violations::Violations;
use http::{HeaderMap, HeaderName};
use model::{Name, route::Canary};
use policy::Exchange;
use siphasher::sip::SipHasher13;
use traffic::Variant;
use upstream::compiled::affinity::Key;

use crate::compiled::CompiledConfig;

/// The canary of a route. Its percentage is read from the config, so a new step compiles nothing.
#[derive(Debug)]
pub struct CompiledCanary {
    route: Name,
    /// The route's own upstream.
    stable: Option<Name>,
    spec: Canary,
    key: Key,
    /// A hash of the upstream's name. Each canary upstream starts with different clients.
    pub upstream_hash: u64,
}

impl CompiledCanary {
    pub(super) fn compile(
        route: &Name,
        stable: Option<Name>,
        spec: &Canary,
        violations: &mut Violations,
    ) -> Option<Self> {
        let key = match spec.by.as_ref().map_or(Ok(Key::Address), Key::compile) {
            Ok(key) => key,
            Err(error) => {
                violations.add(
                    format!("routes.{route}.canary.by.header"),
                    error.to_string(),
                );
                return None;
            }
        };
        let upstream_hash = SipHasher13::new().hash(spec.upstream.as_str().as_bytes());
        Some(Self {
            route: route.clone(),
            stable,
            spec: spec.clone(),
            key,
            upstream_hash,
        })
    }

    /// Returns the upstream with the new version.
    pub fn upstream(&self) -> &Name {
        &self.spec.upstream
    }

    /// True if this header identifies the clients.
    pub(super) fn is_keyed_by(&self, name: &HeaderName) -> bool {
        matches!(&self.key, Key::Header(header) if header == name)
    }

    /// Chooses the version for a request. A sticky session keeps its version while both versions
    /// get requests.
    pub fn choose(
        &self,
        compiled: &CompiledConfig,
        headers: &HeaderMap,
        query: Option<&str>,
        client: IpAddr,
    ) -> Variant {
        let percent = self.percent(compiled);
        let is_split = (1..100).contains(&percent);
        if is_split {
            if compiled.has_session(self.upstream(), headers) {
                return Variant::Canary;
            }
            if let Some(stable) = &self.stable
                && compiled.has_session(stable, headers)
            {
                return Variant::Stable;
            }
        }

        let bucket = self.bucket(compiled.compile_context.secret, headers, query, client);
        if bucket < u64::from(percent) {
            Variant::Canary
        } else {
            Variant::Stable
        }
    }

    /// Chooses the version for a request whose policies are running.
    pub fn choose_for(&self, compiled: &CompiledConfig, exchange: &Exchange<'_>) -> Variant {
        let headers = exchange.headers_with_credentials();
        let query = exchange.query_with_credentials();
        self.choose(
            compiled,
            &headers,
            query.as_deref(),
            exchange.client.nearest(),
        )
    }

    /// Describes the destination of a request for this version. `stable` describes the route's own
    /// action.
    pub fn describe(&self, compiled: &CompiledConfig, variant: Variant, stable: &str) -> String {
        let upstream = self.upstream();
        let percent = self.percent(compiled);
        match variant {
            Variant::Canary => {
                format!("forward to {upstream} (the canary, for {percent} % of the clients)")
            }
            _ => format!("{stable} (the canary {upstream} gets {percent} % of the clients)"),
        }
    }

    fn percent(&self, compiled: &CompiledConfig) -> u8 {
        compiled.config.canaries.percent(&self.route, &self.spec)
    }

    /// Returns the client's number from 0 to 99. All nodes must compute the same number, also if
    /// their versions differ.
    fn bucket(
        &self,
        secret: HashSecret,
        headers: &HeaderMap,
        query: Option<&str>,
        client: IpAddr,
    ) -> u64 {
        let secret = HashSecret {
            key0: secret.key0 ^ self.upstream_hash,
            ..secret
        };
        let hash = |key: &Key| key.hash(secret, headers, query, || client);
        // A request without the configured key is assigned by its address.
        let client_hash = hash(&self.key).or_else(|| hash(&Key::Address));
        client_hash.unwrap_or_default() % 100
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const SECRET: HashSecret = HashSecret { key0: 1, key1: 2 };

    /// Returns the numbers of 20 addresses, for requests with this query.
    fn buckets(spec: Value, secret: HashSecret, query: Option<&str>) -> Vec<u64> {
        let spec: Canary = serde_json::from_value(spec).unwrap();
        let canary =
            CompiledCanary::compile(&Name::min(), None, &spec, &mut Violations::default()).unwrap();
        (0..20u8)
            .map(|n| canary.bucket(secret, &HeaderMap::new(), query, [10, 0, 0, n].into()))
            .collect()
    }

    #[test]
    fn the_choice_depends_on_the_secret_and_the_upstream() {
        let first = buckets(json!({"upstream": "a"}), SECRET, None);
        assert_ne!(first, buckets(json!({"upstream": "b"}), SECRET, None));
        assert_ne!(
            first,
            buckets(
                json!({"upstream": "a"}),
                HashSecret { key1: 3, ..SECRET },
                None
            )
        );
    }

    #[test]
    fn a_request_without_the_key_counts_by_its_address() {
        let by_user = || json!({"upstream": "a", "by": {"query": "user"}});
        assert_eq!(
            buckets(by_user(), SECRET, None),
            buckets(json!({"upstream": "a"}), SECRET, None)
        );
        let one_user = buckets(by_user(), SECRET, Some("user=7"));
        assert!(one_user.iter().all(|bucket| *bucket == one_user[0]));
    }
}
