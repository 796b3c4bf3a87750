//! Lists the stored responses for a URL, or explains why there are none.

use base::clock::Timestamp;
use cache_engine::Unstorable;
use model::{
    Config,
    api::{ExplainRequest, Explanation, NotStored, STORED_PAGES_MAX, StoredPage, StoredVariant},
};
use policy::{
    cluster::NodeStopping,
    message::{host, path},
};

use crate::{
    key::KeyUrl,
    node::NodeCache,
    purges::{
        Purged,
        address::{PageAddress, ParseAddressError},
    },
    spec::TYPE_NAME,
    store::entry::{Entry, Page},
};

/// Why the cache can't explain a URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExplainUrlError {
    /// The URL is invalid.
    #[error(transparent)]
    Url(#[from] ParseAddressError),
    /// The route can't be looked up any more.
    #[error(transparent)]
    Stopping(#[from] NodeStopping),
}

impl NodeCache {
    /// Returns the stored pages of a URL, with any query. This searches the whole cache, so a
    /// worker must not call it.
    pub fn explain(&self, address: &PageAddress) -> Vec<StoredPage> {
        let now = Timestamp::now().truncate_to_millis();
        let is_wanted = |url: KeyUrl<'_>| {
            address
                .paths
                .iter()
                .any(|path| *path == path::equivalent(url.path))
                && (url.host.is_empty()
                    || host::canonical(url.host).is_some_and(|host| host == address.host))
        };
        let pages = self.store.pages().filter(|(key, page)| {
            let has_expired = matches!(**page, Page::Unstorable { until, .. } if until <= now);
            !has_expired && KeyUrl::read(key).is_some_and(is_wanted)
        });
        let mut pages: Vec<_> = pages.collect();

        // Truncate by length only. Any other order would let a viewer guess a redacted query by
        // adding pages before it.
        pages.sort_by_key(|(key, _)| key.len());
        pages.truncate(STORED_PAGES_MAX);
        pages.sort_unstable_by(|(one, _), (other, _)| (one.len(), one).cmp(&(other.len(), other)));
        let pages = pages.iter().filter_map(|(key, page)| {
            let url = KeyUrl::read(key)?;
            let scheme = if url.is_https { "https" } else { "http" };
            let query = url
                .query
                .map(|query| format!("?{query}"))
                .unwrap_or_default();
            Some(StoredPage {
                route: url.route.to_owned(),
                url: format!("{scheme}://{}{}{query}", url.host, url.path),
                variants: page
                    .variants()
                    .iter()
                    .map(|entry| self.describe(entry, now))
                    .collect(),
                not_stored: match **page {
                    Page::Unstorable { reason, .. } => Some(not_stored(reason)),
                    Page::Variants(_) => None,
                },
            })
        });
        pages.collect()
    }

    /// Like [`explain`](Self::explain), but if nothing is stored, also says why `config` or the
    /// node prevents that. `explain_route` finds the route of a request.
    ///
    /// # Errors
    /// Fails if the URL is invalid, or if `explain_route` fails.
    pub fn explain_url(
        &self,
        url: String,
        config: &Config,
        explain_route: impl FnOnce(&ExplainRequest) -> Result<Explanation, NodeStopping>,
    ) -> Result<Vec<StoredPage>, ExplainUrlError> {
        let mut pages = self.explain(&PageAddress::parse(&url)?);
        if pages.is_empty() {
            let has_scheme = url
                .split('?')
                .next()
                .is_some_and(|start| start.contains("://"));
            let absolute = if has_scheme {
                url.clone()
            } else {
                format!("https://{url}")
            };
            let request = ExplainRequest {
                method: "GET".into(),
                url: absolute,
                ..ExplainRequest::default()
            };
            let (route, obstacle) = find_obstacle(config, explain_route(&request)?);
            if let Some(obstacle) =
                obstacle.or_else(|| (!self.is_on()).then(|| not_stored(Unstorable::Off)))
            {
                pages.push(StoredPage {
                    route,
                    url,
                    variants: Vec::new(),
                    not_stored: Some(obstacle),
                });
            }
        }
        Ok(pages)
    }

    fn describe(&self, entry: &Entry, now: Timestamp) -> StoredVariant {
        let age_s = u32::try_from(entry.freshness.age(now).as_secs()).unwrap_or(u32::MAX);
        StoredVariant {
            status: entry.status.as_u16(),
            age_s,
            fresh_for_s: entry.ttl_s(now),
            decided_by: entry.freshness.source.as_str().to_owned(),
            bytes: entry.bytes() as u64,
            vary: entry.vary.iter().map(ToString::to_string).collect(),
            tags: entry.tags.to_vec(),
            is_public: entry.is_public,
            is_purged: entry.purged(&self.purges) != Purged::No,
        }
    }
}

/// Returns the matched route's name, and why the config prevents caching its responses.
fn find_obstacle(config: &Config, found: Explanation) -> (String, Option<NotStored>) {
    let Some((name, route)) = found
        .route
        .and_then(|name| config.routes.get_key_value(&name))
    else {
        let why =
            "no route takes a GET request without headers; see `gwctl route explain`".to_owned();
        return (
            String::new(),
            found.refused.is_none().then(|| NotStored {
                reason: "no-route".into(),
                why,
            }),
        );
    };

    // The explanation also has the required policies, but none if the route redirects to HTTPS.
    let names = route
        .spec
        .policies
        .iter()
        .chain(found.policies.iter().map(|policy| &policy.name));
    let mut policies = names.filter_map(|name| config.policies.get(name));
    let has_cache = policies.any(|policy| policy.spec.kind == TYPE_NAME);
    let why = format!(
        "a GET request without headers takes the route {name}, which has no `cache` policy"
    );
    (
        name.to_string(),
        (!has_cache).then(|| NotStored {
            reason: "no-policy".into(),
            why,
        }),
    )
}

fn not_stored(reason: Unstorable) -> NotStored {
    NotStored {
        reason: reason.as_str().to_owned(),
        why: reason.describe().to_owned(),
    }
}
