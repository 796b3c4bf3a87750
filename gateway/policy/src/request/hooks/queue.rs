//! The host's side of [`Hooks`]: it runs what policies have registered.

use std::ops::{Deref, DerefMut};

use base::clock::Timestamp;
use gateway_core::{
    message::{body::ResponseBody, changed_body, header_map::AppendLine, headers},
    support::{delivery::Delivery, held_resource::HeldResource},
};
use http::{HeaderMap, HeaderName, HeaderValue, Response};

use super::{Hooks, OwnedHook, ResponseHook};

/// The [`Hooks`] of one exchange, with the methods that only their owner may call.
#[derive(Debug, Default)]
pub struct HookQueue(Hooks);

impl Deref for HookQueue {
    type Target = Hooks;

    fn deref(&self) -> &Hooks {
        &self.0
    }
}

impl DerefMut for HookQueue {
    fn deref_mut(&mut self) -> &mut Hooks {
        &mut self.0
    }
}

impl HookQueue {
    /// Registers a hook that is already in a box.
    pub fn on_boxed_response(&mut self, hook: Box<dyn ResponseHook>) {
        let owner = self.running;
        self.responses.push(OwnedHook { hook, owner });
    }

    /// Returns the handle for the attempts, if a hook [reads](Hooks::on_target_response) the
    /// target's response.
    #[inline]
    pub fn delivery(&self) -> Option<&Delivery> {
        self.target.as_ref().map(|target| &target.delivery)
    }

    /// True if [any hook](ResponseHook::needs_whole_body) needs the whole body.
    #[inline]
    pub fn needs_whole_body(&self, partial: Option<&HeaderMap>) -> bool {
        self.responses
            .iter()
            .any(|owned| owned.hook.needs_whole_body(partial))
    }

    /// True if other callers also get the response.
    pub fn is_response_shared(&self) -> bool {
        self.per_caller_hooks.is_some()
    }

    /// Notifies the resources that the target has responded, or has taken too long.
    pub fn responded(&self, now: impl FnOnce() -> Timestamp) {
        if !self.resources.is_empty() {
            let now = now();
            for resource in &self.resources {
                resource.responded(now);
            }
        }
    }

    /// Takes the resources that must be held until the exchange ends.
    pub fn take_resources(&mut self) -> Vec<Box<dyn HeldResource>> {
        std::mem::take(&mut self.resources)
    }

    /// Takes the next hook, and adds the headers that are due before it to `response`. The order
    /// is:
    ///
    /// 1. the hooks for the target's response,
    /// 2. the hooks that change a response which is shared with other callers,
    /// 3. the [added headers](Hooks::add_header),
    /// 4. the hooks for this caller's copy,
    /// 5. the [personal headers](Hooks::add_personal_header), in the call that returns `None`.
    pub fn next(&mut self, response: &mut Response<ResponseBody>) -> Option<Box<dyn ResponseHook>> {
        let target = self.target.as_mut();
        let target_hook = target.and_then(|target| target.responses.pop());
        if let Some(OwnedHook { hook, owner }) = target_hook {
            self.running = owner;
            return Some(hook);
        }

        let has_shared_hooks_left = self
            .per_caller_hooks
            .is_some_and(|count| count < self.responses.len());
        if !has_shared_hooks_left && !self.has_added_headers {
            self.has_added_headers = true;
            self.add_headers(response);
        }
        if self.responses.is_empty() && !self.personal_headers.is_empty() {
            for (name, value) in self.personal_headers.drain(..) {
                response.headers_mut().append_line(name, value);
            }
            changed_body::make_private(response);
        }

        let OwnedHook { hook, owner } = self.responses.pop()?;
        self.running = owner;
        Some(hook)
    }

    /// Returns the headers that the response gets.
    pub fn headers(&self) -> &[(HeaderName, HeaderValue)] {
        &self.headers
    }

    /// Adds the headers again after the response was replaced.
    pub fn add_headers_again(&self, response: &mut Response<ResponseBody>) {
        if self.has_added_headers {
            self.add_headers(response);
        }
    }

    /// Adds the headers. Two of the same name become two lines.
    fn add_headers(&self, response: &mut Response<ResponseBody>) {
        if self.headers.is_empty() {
            return;
        }
        let headers = response.headers_mut();
        // If this fails, the map still grows on demand.
        let _ = headers.try_reserve(self.headers.len());
        headers::replace(headers, self.headers.iter().cloned());
    }
}
