//! Tests of the limits of a request body, of its trailers, and of bodies that no target needs.

use std::future::poll_fn;

use base::budget::ResourceBudget;
use http_body_util::BodyExt;
use tokio::io::AsyncWriteExt;

use super::*;
use crate::{
    client::wire::{NextRequest, Wire},
    message::h1::io::Io,
    support::limits::Limits,
};

const CHUNKED: &str = "Transfer-Encoding: chunked";

/// Returns the body of a request with these headers, and its connection, which ends after `body`.
async fn receive(headers: &str, body: &str) -> (Upload, Rc<Wire>) {
    let (near, mut far) = tokio::io::duplex(1024);
    let request = format!("POST / HTTP/1.1\r\n{headers}\r\n\r\n{body}");
    far.write_all(request.as_bytes()).await.unwrap();

    let wire = Rc::new(Wire::new(Io::Layered(Box::new(near)), Rc::default()));
    let limits = Limits::default();
    let NextRequest::Valid(head) = poll_fn(|cx| wire.poll_next(&limits, cx)).await else {
        panic!("{request:?} is not valid");
    };
    let body = Incoming::H1(wire.begin(head.decoder, head.expects).unwrap());
    (Upload::from_request(&head.parts, body).unwrap(), wire)
}

#[tokio::test]
async fn an_unneeded_body_is_drained_only_if_it_is_small_intact_and_sure_to_come() {
    for (headers, read_body, is_drained, closes) in [
        ("Content-Length: 65536", None, true, false),
        ("Content-Length: 65537", None, false, true),
        (
            "Content-Length: 1\r\nExpect: 100-continue",
            None,
            false,
            true,
        ),
        (
            "Content-Length: 1\r\nExpect: 100-continue",
            Some("a"),
            false,
            false,
        ),
        (CHUNKED, None, true, false),
        (CHUNKED, Some("x"), false, true),
    ] {
        let (mut upload, wire) = receive(headers, read_body.unwrap_or_default()).await;
        if read_body.is_some() {
            let _ = upload.take().collect().await;
        }

        let mut response = HeaderMap::new();
        upload.discard(&mut response);
        assert_eq!(
            (
                wire.is_body_unwanted(),
                response.contains_key(header::CONNECTION)
            ),
            (is_drained, closes),
            "{headers:?} {read_body:?}"
        );
    }
}

#[tokio::test]
async fn the_lowest_limit_holds_for_an_announced_length_and_for_the_sum_of_all_chunks() {
    for (first, second, exceeded) in [(4, 9, None), (3, 9, Some(3)), (9, 3, Some(3))] {
        let (announced, _wire) = receive("Content-Length: 4", "").await;
        let _ = announced.limit(first);
        assert_eq!(
            announced.limit(second).err().map(|error| error.bytes_max),
            exceeded
        );

        let (mut chunked, _wire) = receive(CHUNKED, "2\r\nab\r\n2\r\ncd\r\n0\r\n\r\n").await;
        chunked.limit(first).unwrap();
        chunked.limit(second).unwrap();
        let sent = chunked.take().collect().await;
        assert_eq!(matches!(sent, Err(BodyError::TooLarge)), exceeded.is_some());
        assert_eq!(
            chunked.progress().error(),
            exceeded.map(ErrorResponse::body_too_large)
        );
    }
}

#[tokio::test]
async fn a_body_with_invalid_trailers_never_ends() {
    let (mut upload, _wire) = receive(CHUNKED, "0\r\na : b\r\n\r\n").await;
    let mut body = upload.take();
    for _ in 0..2 {
        assert!(body.frame().await.unwrap().is_err());
        assert!(!body.is_end_stream());
    }
    let error = ErrorResponse::bad_request("The body is incomplete");
    assert_eq!(upload.progress().error(), Some(error));
}

#[tokio::test]
async fn trailers_are_withheld_also_if_a_policy_has_already_read_the_body() {
    for is_buffered in [false, true] {
        let chunks = "1\r\na\r\n0\r\nhost: b\r\nx-early: 1\r\nx-late: 1\r\nx-kept: 1\r\n\r\n";
        let (mut upload, _wire) = receive(CHUNKED, chunks).await;
        upload.withhold_trailers(&[HeaderName::from_static("x_early")]);
        if is_buffered {
            buffer(&mut upload, 100).await;
        }
        upload.withhold_trailers(&[HeaderName::from_static("x-late")]);

        let sent = upload.take().collect().await.unwrap();
        let names: Vec<_> = sent
            .trailers()
            .unwrap()
            .keys()
            .map(HeaderName::as_str)
            .collect();
        assert_eq!(names, ["x-kept"], "{is_buffered}");
    }
}

#[tokio::test]
async fn a_body_is_untouched_only_until_data_its_end_or_an_error_was_read() {
    for chunks in ["1\r\na", "0\r\n\r\n", "x"] {
        let (mut upload, _wire) = receive(CHUNKED, chunks).await;
        let mut body = upload.take();
        assert!(body.is_untouched());
        let _ = body.frame().await;
        assert!(!body.is_untouched(), "{chunks:?}");
    }
}

/// Reads up to this many bytes of the body, as for a policy.
async fn buffer(upload: &mut Upload, bytes_max: usize) {
    let memory = ResourceBudget::new(1 << 20, usize::MAX).empty_permit(None);
    upload.read(bytes_max, memory).await.unwrap();
}

/// A filter that passes all data, and says whether it could change the length.
#[derive(Debug)]
struct Filter<const KEEPS_LENGTH: bool>;

impl<const KEEPS_LENGTH: bool> BodyFilter for Filter<KEEPS_LENGTH> {
    const KEEPS_LENGTH: bool = KEEPS_LENGTH;
}

#[tokio::test]
async fn each_policy_gets_the_content_within_its_own_limit() {
    let (mut upload, _wire) = receive("Content-Length: 4", "abcd").await;
    buffer(&mut upload, 2).await;
    assert_eq!(upload.content(2), Content::TooLarge(2));
    assert_eq!(upload.content(4), Content::Unread);

    buffer(&mut upload, 4).await;
    assert_eq!(upload.content(3), Content::TooLarge(3));
    assert_eq!(upload.content(4), Content::Whole("abcd".into()));
}

#[tokio::test]
async fn later_policies_do_not_see_the_content_from_before_a_change() {
    let (mut upload, _wire) = receive("Content-Length: 3", "old").await;
    buffer(&mut upload, 9).await;
    assert_eq!(*upload.beginning(), "old");

    upload.replace("new".into()).unwrap();
    upload.filter(Filter::<true>);
    assert_eq!(upload.content(9), Content::Whole("new".into()));
    assert_eq!(*upload.beginning(), "new");

    upload.filter(Filter::<false>);
    assert_eq!(upload.content(9), Content::Unread);
    assert!(upload.beginning().is_empty());
}

#[tokio::test]
async fn a_body_has_ended_only_when_its_last_byte_was_forwarded() {
    for is_buffered in [false, true] {
        for (headers, body) in [
            ("Content-Length: 2", "ab"),
            (CHUNKED, "1\r\na\r\n0\r\n\r\n"),
        ] {
            let (mut upload, _wire) = receive(headers, body).await;
            if is_buffered {
                buffer(&mut upload, 9).await;
            }
            let mut body = upload.take();
            while !body.is_end_stream() {
                assert_eq!(
                    upload.progress().ended_at(),
                    None,
                    "{headers} {is_buffered}"
                );
                if body.frame().await.is_none() {
                    break;
                }
            }
            assert!(
                upload.progress().ended_at().is_some(),
                "{headers} {is_buffered}"
            );
        }
    }
}

/// A filter that rejects all data.
#[derive(Debug)]
struct Rejecting;

impl BodyFilter for Rejecting {
    fn data(&mut self, _: Bytes) -> Result<Bytes, BodyError> {
        Err(BodyError::Base64)
    }
}

#[tokio::test]
async fn a_body_that_a_filter_rejects_is_broken_and_ends_the_connection() {
    let (mut upload, _wire) = receive("Content-Length: 2", "a").await;
    upload.filter(Rejecting);
    assert!(upload.take().collect().await.is_err());
    let error = ErrorResponse::bad_request("The request is refused: the body is not valid base64.");
    assert_eq!(upload.progress().error(), Some(error));

    let mut response = HeaderMap::new();
    upload.discard(&mut response);
    assert_eq!(response[header::CONNECTION], "close");
}
