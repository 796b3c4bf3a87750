//! The cache's admin operations: purging and inspecting cached responses.

pub(crate) mod explain;
pub(crate) mod invalidation;
mod reach;

use std::{convert::Infallible, sync::Arc};

use http::StatusCode;
use model::{
    Code, Kind, Name, Purge, Visibility,
    api::{
        CacheReport, CacheUsage, GetCacheReport, GetStoredPages, PurgeCache, PurgeRequest,
        PurgeResult, StoredPage, StoredPages,
    },
    credential::HIDDEN,
};
use policy::{
    admin::{Call, Endpoint, Failure},
    cluster::{
        Cluster,
        queries::{Answers, PeerQuery, Responders},
    },
};
use serde::{Deserialize, Serialize};

use crate::{
    node::NodeCache,
    purges::{Mark, address::PageAddress},
};

/// The maximum total number of tags, URLs, prefixes and routes in one purge.
const NAMES_MAX: usize = 1_000;
/// The longest tag, in bytes.
const TAG_BYTES_MAX: usize = 1_024;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::new(report_usage),
        Endpoint::new(list_pages),
        Endpoint::new(purge),
    ]
}

/// Asks how a node uses its cache.
#[derive(Serialize, Deserialize)]
struct GetCacheUsage {
    policy: Option<Name>,
}

impl PeerQuery for GetCacheUsage {
    const NAME: &'static str = "cache_usage";
    type Answer = CacheUsage;
}

/// Asks what the cache has stored for this URL.
#[derive(Serialize, Deserialize)]
struct GetCachedPages {
    url: String,
}

impl PeerQuery for GetCachedPages {
    const NAME: &'static str = "cached_pages";
    type Answer = Vec<StoredPage>;
}

/// Makes this node answer the queries that the admin operations send to all nodes.
pub(crate) fn add_responders(
    responders: &mut Responders,
    cache: &Arc<NodeCache>,
    cluster: &Arc<dyn Cluster>,
) {
    responders.add(cache, |cache, GetCacheUsage { policy }| async move {
        Ok::<_, Infallible>(cache.usage(policy.as_ref()))
    });
    let shared = (cache.clone(), cluster.clone());
    responders.add(
        &shared,
        |(cache, cluster), GetCachedPages { url }| async move {
            let lookup = move || {
                cache.explain_url(url, &cluster.config(), |request| cluster.explain(request))
            };
            let pages = panics::spawn_blocking(lookup)
                .await
                .map_err(|error| error.to_string())?;
            pages.map_err(|error| error.to_string())
        },
    );
}

async fn purge(call: Call<PurgeCache>) -> Result<PurgeResult, Failure> {
    let visibility = call.caller.visibility();
    check_visibility(visibility, &call.body)?;
    let purges = parse_purges(&call.body)
        .map_err(|reason| bad_request(format!("{reason}; nothing was purged")))?;
    reach::check(&call.cluster.config(), visibility, &call.body)
        .map_err(|reason| Failure::new(Code::NotFound, format!("nothing was purged: {reason}")))?;
    call.caller.purge(purges).await
}

/// Fails if a team selects responses by anything but their route.
fn check_visibility(visibility: &Visibility, request: &PurgeRequest) -> Result<(), Failure> {
    let PurgeRequest {
        tags,
        urls,
        prefixes,
        routes: _,
        soft: _,
    } = request;
    let has_only_routes = tags.is_empty() && urls.is_empty() && prefixes.is_empty();
    if visibility.is_all() || has_only_routes {
        return Ok(());
    }
    let detail = "nothing was purged: a tag, URL or prefix can select the responses of other \
                  owners, so a team can only purge with --route";
    Err(Failure::new(Code::Denied, detail))
}

/// Returns the purges of a request.
///
/// # Errors
/// The error message for the client.
fn parse_purges(request: &PurgeRequest) -> Result<Vec<Purge>, String> {
    let PurgeRequest {
        tags,
        urls,
        prefixes,
        routes,
        soft,
    } = request;
    match tags.len() + urls.len() + prefixes.len() + routes.len() {
        0 => return Err("name at least one tag, url, prefix or route".to_owned()),
        1..=NAMES_MAX => {}
        count => {
            return Err(format!(
                "{count} names are too many: the maximum is {NAMES_MAX}"
            ));
        }
    }

    let mut marks = Vec::new();
    for tag in tags {
        if tag.is_empty() || tag.len() > TAG_BYTES_MAX || tag.contains([' ', ',']) {
            return Err(format!(
                "a tag has 1 to {TAG_BYTES_MAX} characters, and no space or comma: {tag:?}"
            ));
        }
        marks.push(Mark::tag(tag));
    }

    for url in urls {
        if let Some(folder) = url.strip_suffix('*').filter(|folder| folder.ends_with('/')) {
            return Err(format!(
                "a URL has no wildcards: purge the prefix {folder} instead of {url}"
            ));
        }
        let address = PageAddress::parse(url).map_err(|error| error.to_string())?;
        marks.extend(address.page());
    }

    for prefix in prefixes {
        let address = PageAddress::parse(prefix).map_err(|error| error.to_string())?;
        marks.extend(address.prefix_marks().map_err(|error| error.to_string())?);
    }
    marks.extend(routes.iter().map(|route| Mark::route(route.as_str())));

    let purges = marks.into_iter().map(|mark| Purge {
        mark: mark.0,
        is_soft: *soft,
    });
    Ok(purges.collect())
}

async fn report_usage(call: Call<GetCacheReport>) -> Result<CacheReport, Failure> {
    let policy = call.parameters.policy;
    let config = call.cluster.config();
    let visibility = call.caller.visibility().clone();
    if let Some(name) = &policy
        && !(config.policies.contains_key(name)
            && config.is_visible(&visibility, Kind::Policy, name))
    {
        return Err(Failure::new(
            Code::NotFound,
            format!("there is no policy {name}"),
        ));
    }
    if policy.is_none() && !visibility.is_all() {
        let detail = "all owners share the cache, so a team must name its policy with --policy";
        return Err(Failure::new(Code::Denied, detail));
    }

    let Answers {
        mut answers,
        silent,
    } = call.cluster.ask_all(&GetCacheUsage { policy }).await;
    if !visibility.is_all() {
        for usage in answers.values_mut() {
            *usage = CacheUsage {
                requests: std::mem::take(&mut usage.requests),
                ..CacheUsage::default()
            };
        }
    }
    Ok(CacheReport {
        nodes: answers,
        silent,
    })
}

async fn list_pages(call: Call<GetStoredPages>) -> Result<StoredPages, Failure> {
    let url = call.parameters.url;
    PageAddress::parse(&url).map_err(|error| bad_request(error.to_string()))?;
    let Answers {
        mut answers,
        silent,
    } = call.cluster.ask_all(&GetCachedPages { url }).await;
    if !call.caller.role().may_see_values() {
        for pages in answers.values_mut() {
            hide_in_pages(pages);
        }
    }
    Ok(StoredPages {
        nodes: answers,
        silent,
    })
}

/// Redacts the queries of stored pages, and their tags, which targets often derive from queries.
fn hide_in_pages(pages: &mut [StoredPage]) {
    for page in &mut *pages {
        if let Some(question_mark) = page.url.find('?') {
            page.url.replace_range(question_mark + 1.., HIDDEN);
        }
        for variant in &mut page.variants {
            if !variant.tags.is_empty() {
                variant.tags = vec![HIDDEN.to_owned()];
            }
        }
    }
    // Sort after redacting: URL order would let a viewer guess a query by adding pages around it.
    pages.sort_by_cached_key(|page| serde_json::to_string(page).unwrap_or_default());
}

fn bad_request(detail: impl Into<String>) -> Failure {
    Failure {
        status: StatusCode::BAD_REQUEST,
        ..Failure::new(Code::Invalid, detail)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_needs_names_that_can_fit() {
        let tags = |tags: &[&str]| PurgeRequest {
            tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
            ..PurgeRequest::default()
        };
        assert_eq!(parse_purges(&tags(&["a", "b"])).unwrap().len(), 2);
        assert!(
            parse_purges(&tags(&[]))
                .unwrap_err()
                .contains("at least one")
        );
        assert!(
            parse_purges(&tags(&["a"; 1_001]))
                .unwrap_err()
                .contains("1001 names are too many")
        );
        assert!(
            parse_purges(&tags(&["a b"]))
                .unwrap_err()
                .contains("no space")
        );

        let request = PurgeRequest {
            urls: vec!["a.example/b/*".into()],
            ..tags(&[])
        };
        assert!(
            parse_purges(&request)
                .unwrap_err()
                .contains("purge the prefix a.example/b/ ")
        );

        let request = PurgeRequest {
            prefixes: vec!["a.example/b".into()],
            soft: true,
            ..tags(&["a"])
        };
        assert!(
            parse_purges(&request)
                .unwrap_err()
                .contains("must end with a slash")
        );

        let request = PurgeRequest {
            prefixes: vec!["a.example/b/".into()],
            ..request
        };
        assert!(
            parse_purges(&request)
                .unwrap()
                .iter()
                .all(|purge| purge.is_soft)
        );
    }

    #[test]
    fn a_team_can_only_purge_by_route() {
        let team = Visibility::new(Name::new("pay").ok());
        for field in ["tags", "urls", "prefixes", "routes"] {
            let json = format!(r#"{{"{field}":["pay.a"]}}"#);
            let request: PurgeRequest = serde_json::from_str(&json).unwrap();
            assert!(check_visibility(&Visibility::ALL, &request).is_ok());
            assert_eq!(check_visibility(&team, &request).is_ok(), field == "routes");
        }
    }

    #[test]
    fn the_order_of_pages_says_nothing_about_their_queries() {
        let shown = |queries: [(&str, &str); 2]| {
            let mut pages = queries.map(|(query, route)| StoredPage {
                route: route.to_owned(),
                url: format!("http://a/?{query}"),
                variants: Vec::new(),
                not_stored: None,
            });
            hide_in_pages(&mut pages);
            serde_json::to_string(&pages).unwrap()
        };
        assert_eq!(
            shown([("a", "client"), ("m", "viewer")]),
            shown([("m", "viewer"), ("z", "client")])
        );
    }
}
