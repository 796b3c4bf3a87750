//! Purges cached responses, and says what the nodes have stored.

use std::sync::Arc;

use http::StatusCode;
use model::{
    Purge,
    api::{CacheReport, GetCacheReport, GetStoredPages, PurgeCache, PurgeRequest, PurgeResult, StoredPages},
    cluster::{ClusterChange, ClusterOutcome},
};
use policies_cache::{Mark, PageAddress};

use super::{
    content,
    write::{self, Goal, WriteOptions},
};
use crate::{
    admin::server::{Answer, Call, Refusal, reply},
    cluster::questions::Answers,
    node::{
        Node,
        questions::{GetCacheUsage, GetCachedPages},
    },
};

endpoints!(usage, pages, purge);

/// The maximum number of names in one purge.
const NAMES_MAX: usize = 1_000;
/// The longest tag, in bytes.
const TAG_BYTES_MAX: usize = 1_024;

async fn purge(node: Arc<Node>, call: Call<PurgeCache>) -> Answer<PurgeResult> {
    let request = &call.body;
    let options = WriteOptions::read(&call)?;
    let member = &*node.member().await?;
    write::check_still_allowed(member, &call)?;
    options.check(member)?;
    let config = member.consensus.config().borrow().clone();
    if let Some(route) = request.routes.iter().find(|route| !config.routes.contains_key(*route)) {
        return Err(Refusal::not_found(format!("there is no route {route}; nothing was purged")));
    }
    let purges = read(request).map_err(|reason| Refusal::invalid(format!("{reason}; nothing was purged")))?;
    let author = &call.caller.label;
    let count = purges.len();
    let change = ClusterChange::Purge { purges };
    let purged = member.consensus.act(change, author, options.action(), None, options.timeout()).await;
    tracing::info!(target: "audit", author, token_id = call.caller.token_id, count, outcome = ?purged, "purged cached responses");
    let number = match purged? {
        ClusterOutcome::Purged(number) => number,
        ClusterOutcome::Refused { code, reason } => return Err(Refusal::of_code(code, reason)),
        ClusterOutcome::Done | ClusterOutcome::Admitted(_) => {
            return Err(Refusal::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                "internal",
                "the purge has no number",
            ));
        }
    };
    let lagging = write::wait_for(&node, member, &options, Goal::Purged(number)).await;
    reply::json(&PurgeResult { number, lagging })
}

/// Returns the purges of a request.
///
/// # Errors
/// The error message for the client.
fn read(request: &PurgeRequest) -> Result<Vec<Purge>, String> {
    let PurgeRequest { tags, urls, prefixes, routes, soft } = request;
    match tags.len() + urls.len() + prefixes.len() + routes.len() {
        0 => return Err("name at least one tag, url, prefix or route".to_owned()),
        1..=NAMES_MAX => {}
        count => return Err(format!("{count} names are too many: the most are {NAMES_MAX}")),
    }
    let mut marks = Vec::new();
    for tag in tags {
        if tag.is_empty() || tag.len() > TAG_BYTES_MAX || tag.contains([' ', ',']) {
            return Err(format!("a tag has 1 to {TAG_BYTES_MAX} characters, and no space or comma: {tag:?}"));
        }
        marks.push(Mark::tag(tag));
    }
    for url in urls {
        if let Some(folder) = url.strip_suffix('*').filter(|folder| folder.ends_with('/')) {
            return Err(format!("a URL has no wildcards: purge the prefix {folder} in place of {url}"));
        }
        marks.extend(PageAddress::parse(url)?.page());
    }
    for prefix in prefixes {
        marks.extend(PageAddress::parse(prefix)?.folder()?);
    }
    marks.extend(routes.iter().map(|route| Mark::route(route.as_str())));
    Ok(marks.into_iter().map(|mark| Purge { mark: mark.to_bytes(), is_soft: *soft }).collect())
}

async fn usage(node: Arc<Node>, _: Call<GetCacheReport>) -> Answer<CacheReport> {
    let member = &*node.member().await?;
    let Answers { answers, silent } = member.ask(&GetCacheUsage).await;
    reply::json(&CacheReport { nodes: answers, silent })
}

async fn pages(node: Arc<Node>, call: Call<GetStoredPages>) -> Answer<StoredPages> {
    let url = &call.parameters.url;
    PageAddress::parse(url).map_err(Refusal::invalid)?;
    let member = &*node.member().await?;
    let question = GetCachedPages { url: url.to_owned() };
    let Answers { mut answers, silent } = member.ask(&question).await;
    if !call.caller.role.may_see_values() {
        answers.values_mut().for_each(|pages| content::hide_in_pages(pages));
    }
    reply::json(&StoredPages { nodes: answers, silent })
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
        assert_eq!(read(&tags(&["a", "b"])).unwrap().len(), 2);
        assert!(read(&tags(&[])).unwrap_err().contains("at least one"));
        assert!(read(&tags(&["a"; 1_001])).unwrap_err().contains("1001 names are too many"));
        assert!(read(&tags(&["a b"])).unwrap_err().contains("no space"));
        let request = PurgeRequest { urls: vec!["a.example/b/*".into()], ..tags(&[]) };
        assert!(read(&request).unwrap_err().contains("purge the prefix a.example/b/ "));
        let request = PurgeRequest { prefixes: vec!["a.example/b".into()], soft: true, ..tags(&["a"]) };
        assert!(read(&request).unwrap_err().contains("must end with a slash"));
        let request = PurgeRequest { prefixes: vec!["a.example/b/".into()], ..request };
        assert!(read(&request).unwrap().iter().all(|purge| purge.is_soft));
    }
}
