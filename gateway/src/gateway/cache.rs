//! Explains what the cache of this node has stored for a URL, or why it has nothing.

use model::api::{ExplainRequest, NotStored, StoredPage};
use tokio::task::JoinError;

use super::Gateway;
use crate::{
    plan::Plan,
    policy::{
        PolicyType,
        cache::{CachePolicy, PageAddress},
    },
};

impl Gateway {
    /// Returns the stored pages of a URL, or why there are none. The list is empty if the URL was not requested
    /// lately. This takes a thread for a time that grows with the number of pages.
    ///
    /// # Errors
    /// A sentence that names the mistake in the URL.
    pub fn explain_cache(
        &self,
        url: String,
    ) -> Result<impl Future<Output = Result<Vec<StoredPage>, JoinError>> + use<>, String> {
        let address = PageAddress::parse(&url)?;
        let (cache, plan) = (self.cache.clone(), self.plan.load_full());
        Ok(panics::spawn_blocking(move || {
            let mut pages = cache.explain(&address);
            if pages.is_empty() {
                let (route, obstacle) = find_route(&plan, &url);
                if let Some(obstacle) = obstacle.or_else(|| cache.obstacle()) {
                    pages.push(StoredPage { route, url, variants: Vec::new(), not_stored: Some(obstacle) });
                }
            }
            pages
        }))
    }
}

/// Returns the name of the route for a URL, and why the config keeps the URL from being cached.
fn find_route(plan: &Plan, url: &str) -> (String, Option<NotStored>) {
    let has_scheme = url.split('?').next().is_some_and(|start| start.contains("://"));
    let url = if has_scheme { url.to_owned() } else { format!("https://{url}") };
    let found = plan.explain(&ExplainRequest { method: "GET".into(), url, ..ExplainRequest::default() });
    let config = plan.config();
    let Some((name, route)) = found.route.and_then(|name| config.routes.get_key_value(&name)) else {
        let why = "no route takes a GET request without headers; see `gwctl route explain`".to_owned();
        return (
            String::new(),
            found.refused.is_none().then(|| NotStored { reason: "no-route".into(), why }),
        );
    };
    let mut policies = route.spec.policies.iter().filter_map(|name| config.policies.get(name));
    let has_cache = policies.any(|policy| policy.spec.kind == CachePolicy::NAME);
    let why = format!("a GET request without headers takes the route {name}, which has no `cache` policy");
    (name.to_string(), (!has_cache).then(|| NotStored { reason: "no-policy".into(), why }))
}
