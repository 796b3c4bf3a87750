//! Lets range requests fill the cache. The target gets the client's range, so that a client never waits for
//! the start of a large body. Its 206 shows whether the whole body is worth storing.

use cache::{range, update};
use gateway_core::support::task;
use http::{Response, StatusCode, header};
use http_body::Body;
use panics::Operation;
use policy::ResponseBody;

use super::{hook::StoreResponse, repeat::Repeated};
use crate::store::{entry::Page, fetch::FetchRole};

impl StoreResponse {
    /// Handles a 206 whose whole body can be stored. If it has all bytes, it becomes a 200. Otherwise the
    /// whole body is fetched in the background.
    pub(super) fn complete(&mut self, response: &mut Response<ResponseBody>, now_ms: u64) {
        let Some((repeat, (part, length))) = self.repeat.take().zip(range::received(response.headers()))
        else {
            return;
        };
        let node = self.policy.node.clone();
        let page = node.store.get(&self.request.key);
        let has_failed = matches!(page.as_deref(), Some(Page::Unstorable { until_ms, is_for_all: true, .. }) if now_ms < *until_ms);
        if has_failed
            || length > self.policy.settings.bytes_max
            || self.judge(StatusCode::OK, response, now_ms).is_err()
        {
            return;
        }
        // From here, other requests wait for this fetch.
        let FetchRole::First(fetch) =
            node.fetches.join(&self.request.fetch_key(page.as_deref(), &self.headers))
        else {
            return;
        };
        if part == (0..length) && response.body().size_hint().exact() == Some(length) {
            *response.status_mut() = StatusCode::OK;
            response.headers_mut().remove(header::CONTENT_RANGE);
            self.fetch = Some(fetch);
            return;
        }
        let Ok(permit) = node.refreshes.clone().try_acquire_owned() else { return };
        let mut headers = self.headers.clone();
        update::remove_conditions(&mut headers);
        let whole = Box::new(Self {
            policy: self.policy.clone(),
            request: self.request.clone(),
            route: self.route.clone(),
            url: self.url.clone(),
            method: self.method.clone(),
            headers,
            requested_ms: now_ms,
            known_purge: node.purges.newest(),
            stale: None,
            is_validation: false,
            why: self.why,
            fetch: Some(fetch),
            repeat: None,
            repeated: None,
            is_in_background: true,
        });
        task::spawn(Operation::Background, async move {
            let _permit = permit;
            if let Some(Repeated { mut response, is_from_target: true }) = repeat.send().await {
                whole.receive(&mut response, None, base::clock::unix_ms());
            }
        });
    }
}
