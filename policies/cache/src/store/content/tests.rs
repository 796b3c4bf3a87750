use std::{
    future::poll_fn,
    iter,
    pin::{Pin, pin},
    task::Context,
};

use futures::{FutureExt, stream};
use http_body::{Body, Frame};
use http_body_util::StreamBody;
use policy::{BodyError, Memory, message::BodyStream};
use tokio::sync::mpsc;

use super::*;

/// The body of a target, whose parts the test sends.
struct Sent(Pin<Box<dyn Body<Data = Bytes, Error = BodyError>>>);

impl BodyStream for Sent {}

impl Body for Sent {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        self.0.as_mut().poll_frame(cx)
    }
}

type Parts = mpsc::UnboundedSender<Result<Frame<Bytes>, BodyError>>;

fn body() -> (Parts, ResponseBody) {
    let (parts, mut sent) = mpsc::unbounded_channel();
    let sent = stream::poll_fn(move |cx| sent.poll_recv(cx));
    (
        parts,
        ResponseBody::stream(Sent(Box::pin(StreamBody::new(sent)))),
    )
}

fn send(parts: &Parts, bytes: &[u8]) {
    parts
        .send(Ok(Frame::data(Bytes::copy_from_slice(bytes))))
        .unwrap();
}

/// Reads everything that has arrived. The flag is `true` at the end of the body.
fn read(reader: &mut Reader) -> (Vec<u8>, bool) {
    let mut all = Vec::new();
    loop {
        match poll_fn(|cx| Pin::new(&mut *reader).poll_frame(cx)).now_or_never() {
            Some(Some(Ok(frame))) => all.extend_from_slice(&frame.into_data().unwrap()),
            Some(None) => return (all, true),
            Some(Some(Err(_))) | None => return (all, false),
        }
    }
}

#[test]
fn readers_follow_the_arriving_body() {
    let content = Content::arriving(None);
    let (parts, body) = body();
    let mut filling = pin!(content.fill(body, 100, Memory::new(100).reserve(None)));
    let mut early = content.reader(0, None).unwrap();
    let mut range = content.reader(2, Some(5)).unwrap();
    assert_eq!(read(&mut early), (vec![], false));

    send(&parts, b"abcd");
    assert!(filling.as_mut().now_or_never().is_none());
    assert_eq!(read(&mut early), (b"abcd".to_vec(), false));
    assert_eq!(read(&mut range), (b"cd".to_vec(), false));

    let mut late = content.reader(0, None).unwrap();
    send(&parts, b"ef");
    drop(parts);
    assert_eq!(filling.now_or_never(), Some(Ok(())));
    assert_eq!(read(&mut early), (b"ef".to_vec(), true));
    assert_eq!(read(&mut range), (b"e".to_vec(), true));
    assert_eq!(read(&mut late), (b"abcdef".to_vec(), true));
    assert_eq!(
        (content.length(), content.as_single_part().unwrap()),
        (Some(6), Bytes::from("abcdef"))
    );
}

#[test]
fn a_body_that_is_not_stored_waits_for_its_slowest_reader() {
    let window = usize::try_from(WINDOW_BYTES).unwrap();
    let content = Content::arriving(None);
    let (parts, body) = body();
    let mut filling = pin!(content.fill(body, 10, Memory::new(100).reserve(None)));
    let mut fast = content.reader(0, None).unwrap();
    let mut slow = content.reader(0, None).unwrap();
    let all: Vec<u8> = (0..=u8::MAX).cycle().take(4 * window).collect();
    send(&parts, &all);
    drop(parts);

    let mut got = Vec::new();
    let mut filled = None;
    while got.len() < all.len() {
        filled = filled.or_else(|| filling.as_mut().now_or_never());
        let (more, _) = read(&mut fast);
        assert!(
            more.len() <= window + PART_BYTES_MAX,
            "{} bytes are in memory",
            more.len()
        );
        let (more, _) = read(&mut slow);
        assert!(!more.is_empty());
        got.extend(more);
    }
    assert!(got == all);
    assert!(content.reader(0, None).is_none(), "the beginning is gone");

    let filled = filled.or_else(|| filling.now_or_never());
    assert_eq!(filled, Some(Err(Unstorable::TooLarge)));
    assert_eq!((read(&mut fast).1, read(&mut slow).1), (true, true));
}

#[test]
fn a_body_that_nobody_reads_is_not_read_to_its_end() {
    let content = Content::arriving(None);
    let (parts, body) = body();
    let filling = content.fill(body, 100, Memory::new(3).reserve(None));
    drop(content.reader(0, None));
    send(&parts, b"abcd");
    assert_eq!(filling.now_or_never(), Some(Err(Unstorable::NoMemory)));
}

#[test]
fn an_incomplete_body_ends_its_readers_with_an_error() {
    for declared_length in [None, Some(9)] {
        let content = Content::arriving(declared_length);
        let (parts, body) = body();
        let mut reader = content.reader(0, None).unwrap();
        send(&parts, b"abcd");
        if declared_length.is_none() {
            parts.send(Err(BodyError::Timeout)).unwrap();
        }
        drop(parts);
        let filled = content
            .fill(body, 100, Memory::new(100).reserve(None))
            .now_or_never();
        assert_eq!(filled, Some(Err(Unstorable::Incomplete)));
        assert_eq!(read(&mut reader), (b"abcd".to_vec(), false));
        assert!(content.reader(0, None).is_none());
    }
}

#[test]
fn parts_of_any_size_are_joined() {
    for sizes in [
        vec![1; 300],
        vec![PART_BYTES_MAX - 1, 1, 1, 1, 1],
        vec![1, PART_BYTES_MAX, 3],
        vec![],
        vec![7],
        vec![PAGED_BYTES_MIN],
        vec![3, PAGED_PART_BYTES, PAGED_BYTES_MIN, 1],
    ] {
        let all: Vec<u8> = (0..=u8::MAX).cycle().take(sizes.iter().sum()).collect();
        let content = Content::arriving(None);
        let (parts, body) = body();
        let mut rest = &all[..];
        for size in sizes.iter().chain(iter::once(&0)) {
            let (part, after) = rest.split_at(*size);
            send(&parts, part);
            rest = after;
        }
        drop(parts);

        let memory = Memory::new(usize::MAX).reserve(None);
        assert_eq!(
            content.fill(body, u64::MAX, memory).now_or_never(),
            Some(Ok(()))
        );
        assert_eq!(
            read(&mut content.reader(0, None).unwrap()),
            (all.clone(), true),
            "{sizes:?}"
        );

        for start in (0..all.len()).step_by(97) {
            let end = (start + 100).min(all.len());
            let mut reader = content.reader(start as u64, Some(end as u64)).unwrap();
            assert_eq!(read(&mut reader), (all[start..end].to_vec(), true));
        }
    }
}

#[test]
fn a_body_of_unknown_length_is_stored_up_to_the_maximum() {
    for (bytes_max, expected) in [(4, Ok(())), (3, Err(Unstorable::TooLarge))] {
        let content = Content::arriving(None);
        let (parts, body) = body();
        send(&parts, b"ab");
        send(&parts, b"cd");
        drop(parts);
        let filling = content.fill(body, bytes_max, Memory::new(100).reserve(None));
        assert_eq!(filling.now_or_never(), Some(expected));
    }
}

#[test]
fn a_body_that_has_become_too_large_frees_its_parts_and_takes_no_new_reader() {
    let content = Content::arriving(None);
    let (parts, body) = body();
    let mut filling = pin!(content.fill(body, 1, Memory::new(100).reserve(None)));
    let mut reader = content.reader(0, None).unwrap();
    for _ in 0..3 {
        send(&parts, b"ab");
        assert!(filling.as_mut().now_or_never().is_none());
        assert_eq!(read(&mut reader), (b"ab".to_vec(), false));
    }
    assert_eq!(content.arriving.lock().parts.len(), 1);
    assert!(content.reader(0, None).is_none());
}

#[test]
fn a_body_has_one_form_for_each_encoding() {
    let forms = EncodedForms::default();
    let all =
        [("gzip", 1), ("br", 1), ("gzip", 2)].map(|(encoding, level)| Form { encoding, level });
    for (length, form) in (0..).zip(all) {
        forms.insert(form, Content::arriving(Some(length)));
    }
    let lengths = || all.map(|form| forms.find(form)?.length());
    assert_eq!(lengths(), [None, Some(1), Some(2)]);

    forms.remove(&forms.find(all[1]).unwrap());
    assert_eq!(lengths(), [None, None, Some(2)]);
}
