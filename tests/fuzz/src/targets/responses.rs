//! Response parsing. For accepted responses, httparse, which hyper uses, must find the same end of
//! the head. The first input byte is the read size, and the rest is the target's byte stream.

use bytes::BytesMut;
use gateway_core::message::h1;
use http::Method;

use crate::Input;

const HEADERS_MAX: usize = 256;

pub(super) fn fuzz(data: &[u8]) {
    let mut input = Input(data);
    let cut = usize::from(input.byte());
    let stream = input.0;
    let whole = response_heads([stream]);
    assert_eq!(
        response_heads(stream.chunks(1)),
        whole,
        "the result differs if the stream arrives byte by byte"
    );
    assert_eq!(
        response_heads(stream.chunks(cut + 1)),
        whole,
        "the result differs if the stream arrives in pieces"
    );

    let mut begin = 0;
    while let Some((length, status)) = head(&stream[begin..]) {
        begin += length;
        let is_interim = (100..200).contains(&status) && status != 101;
        match response_heads([&stream[..begin]]) {
            None => return,
            Some(ended) => assert_eq!(
                ended, !is_interim,
                "a head of status {status} ends at byte {begin}"
            ),
        }
        assert_ne!(
            response_heads([&stream[..begin - 1]]),
            Some(true),
            "the head ends before byte {begin}"
        );

        if !is_interim {
            return;
        }
    }
}

/// Parses response heads from successive reads. Returns `true` if the final head is complete, and
/// `None` if a head is invalid.
fn response_heads<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Option<bool> {
    let mut buf = BytesMut::new();
    let mut lines = h1::lines::Lines::default();
    for piece in pieces {
        buf.extend_from_slice(piece);
        while let Some(head) =
            h1::response::read(&mut lines, &mut buf, &Method::GET, usize::MAX).ok()?
        {
            if !head.is_interim() {
                return Some(true);
            }
        }
    }
    Some(false)
}

/// Returns the length and status of a head, or `None` if it is incomplete.
fn head(stream: &[u8]) -> Option<(usize, u16)> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    match response.parse(stream).ok()? {
        httparse::Status::Complete(length) => Some((length, response.code?)),
        httparse::Status::Partial => None,
    }
}
