//! Lets range requests fill the cache. The target gets the client's range, so that a client never
//! waits for the start of a large body. Its 206 shows whether the whole body is worth storing.

use base::clock::Timestamp;
use cache_engine::{Unstorable, range, update};
use http::{Response, StatusCode, header};
use http_body::Body;
use panics::Operation;
use policy::{ResponseBody, support::spawn};
use tokio::sync::OwnedSemaphorePermit;

use super::{hook::StoreResponse, repeat::Repeat};
use crate::store::{
    entry::Page,
    fetch::{Fetch, FetchRole},
};

impl StoreResponse {
    /// Handles a 206. If its whole body can be stored and it has all bytes, it becomes a 200. If
    /// bytes are missing, the whole body is fetched in the background.
    ///
    /// # Errors
    /// The reason why a response that remains a 206 is not stored.
    pub(super) fn complete_partial(
        &mut self,
        response: &mut Response<ResponseBody>,
        now: Timestamp,
    ) -> Result<(), Unstorable> {
        // Some targets answer a range with 200.
        let has_range =
            self.repeat.is_some() && response.headers().contains_key(header::CONTENT_RANGE);
        let status = response.status();
        let is_partial =
            status == StatusCode::PARTIAL_CONTENT || (has_range && status.is_success());
        if !is_partial {
            return Ok(());
        }

        let repeat = self.repeat.take().ok_or(Unstorable::Status)?;
        let range::ContentRange { part, length } =
            range::received(response.headers()).ok_or(Unstorable::Status)?;
        self.judge(StatusCode::OK, response, now)?;
        if length > self.policy.settings.bytes_max {
            return Err(Unstorable::TooLarge);
        }

        let node = self.policy.node.clone();
        let page = node.store.get(&self.request.key);
        // Don't fetch the whole body again if it has recently turned out to be unstorable.
        if let Some(Page::Unstorable {
            reason,
            until,
            is_for_all: true,
        }) = page.as_deref()
            && now < *until
        {
            return Err(*reason);
        }

        // From here, other requests wait for this fetch.
        let fetch_key = self.request.fetch_key(page.as_deref(), &self.headers);
        let FetchRole::First(fetch) = node.fetches.join(&fetch_key) else {
            return Err(Unstorable::Filling);
        };

        // After `If-Range`, a 206 may lack headers such as `Content-Type` (RFC 9110, section
        // 15.3.7).
        let has_all_headers = !self.headers.contains_key(header::IF_RANGE);
        let has_all_bytes =
            part == (0..length) && response.body().size_hint().exact() == Some(length);
        if has_all_headers && has_all_bytes {
            *response.status_mut() = StatusCode::OK;
            response.headers_mut().remove(header::CONTENT_RANGE);
            self.fetch = Some(fetch);
            return Ok(());
        }

        let Ok(permit) = node.refreshes.clone().try_acquire_owned() else {
            return Err(Unstorable::Status);
        };
        self.fetch_whole(repeat, fetch, permit, now);
        Err(Unstorable::Filling)
    }

    /// Fetches and stores the whole body in the background.
    fn fetch_whole(
        &self,
        repeat: Repeat,
        fetch: Fetch,
        permit: OwnedSemaphorePermit,
        now: Timestamp,
    ) {
        let mut headers = self.headers.clone();
        update::remove_conditions(&mut headers);

        let background_hook = Box::new(Self {
            policy: self.policy.clone(),
            request: self.request.clone(),
            route: self.route.clone(),
            visibility: self.visibility.clone(),
            host: self.host.clone(),
            path: self.path.clone(),
            method: self.method.clone(),
            headers,
            requested_at: now,
            newest_known_purge: self.policy.node.purges.newest(),
            stale: None,
            is_validation: false,
            why: self.why,
            fetch: Some(fetch),
            repeat: None,
            repeated: None,
            is_in_background: true,
        });
        spawn(Operation::Background, async move {
            let _permit = permit;
            if let Some(mut repeated) = repeat.send().await
                && repeated.is_from_target
            {
                let now = Timestamp::now().truncate_to_millis();
                background_hook.receive(&mut repeated.response, None, now);
            }
        });
    }
}
