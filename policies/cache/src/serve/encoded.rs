//! Caches the output of `compress` policies, so that a hit is not compressed again.

use std::{
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body::{Body, Frame, SizeHint};
use panics::Operation;
use policy::{
    BodyError, BufferError, ResponseBody,
    message::{
        BodyStream,
        encoded::{EncodedBodies, Form},
    },
    support::spawn,
};

use super::{Cache, request::Request};
use crate::{
    node::NodeCache,
    store::{Key, content::Content, entry::Entry},
};

/// A stored body whose compressed forms a `compress` policy can look up and cache.
struct StoredBody {
    body: ResponseBody,
    forms: Rc<StoredForms>,
}

/// Gives a `compress` policy access to the compressed forms of one stored body.
struct StoredForms {
    cache: Arc<NodeCache>,
    /// The key of the page.
    key: Key,
    content: Arc<Content>,
    bytes_max: u64,
}

impl Cache {
    /// Lets a `compress` policy reuse and cache compressed forms, if the response has the whole
    /// body.
    pub(super) fn offer_encoded(
        &self,
        request: &Request,
        entry: &Entry,
        response: &mut Response<ResponseBody>,
    ) {
        // A status that differs from the stored one, such as 206 or 304, comes without the whole
        // body.
        if !request.may_be_compressed
            || response.status() != entry.status
            || response.body().is_end_stream()
        {
            return;
        }

        let forms = StoredForms {
            cache: self.node.clone(),
            key: request.key[..].into(),
            content: entry.content.clone(),
            bytes_max: self.settings.bytes_max,
        };
        response.body_mut().wrap(|body| StoredBody {
            body,
            forms: Rc::new(forms),
        });
    }
}

impl EncodedBodies for StoredForms {
    fn find(&self, form: Form) -> Option<ResponseBody> {
        self.content.encoded.find(form)?.full_body()
    }

    fn keep(&self, form: Form, body: ResponseBody) -> ResponseBody {
        let encoded = Content::arriving(None);
        let Some(reader) = encoded.reader(0, None) else {
            return body;
        };
        self.content.encoded.insert(form, encoded.clone());

        let cache = self.cache.clone();
        let key = self.key.clone();
        let content = self.content.clone();
        let memory = cache.memory.reserve(None);
        let bytes_max = self.bytes_max;
        spawn(Operation::Background, async move {
            match panics::catch_future(encoded.fill(body, bytes_max, memory)).await {
                Ok(Ok(())) => cache.update_weight(&key),
                Ok(Err(_)) | Err(_) => content.encoded.remove(&encoded),
            }
        });
        ResponseBody::stream(reader)
    }
}

impl BodyStream for StoredBody {
    fn inner(&mut self) -> Option<&mut ResponseBody> {
        Some(&mut self.body)
    }

    fn content(&self) -> Result<&Bytes, BufferError> {
        self.body.content()
    }

    fn trailers(&self) -> Option<&HeaderMap> {
        self.body.trailers()
    }

    fn encoded(&self) -> Option<Rc<dyn EncodedBodies>> {
        Some(self.forms.clone())
    }
}

impl Body for StoredBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
