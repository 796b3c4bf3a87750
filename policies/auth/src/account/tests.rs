use futures::FutureExt;

use super::*;
use crate::{KIT, testing::with_request};

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn request() -> RotationRequest {
    RotationRequest {
        key: "k1".to_owned(),
        overlap: OVERLAP_DEFAULT,
        request: String::new(),
        request_id: String::new(),
    }
}

#[test]
fn an_ordinary_request_passes_even_with_the_path_of_an_endpoint() {
    let policy = KIT.policy(r#"{"type":"account"}"#).unwrap();
    for head in ["GET /orders", "GET /.auth/p/usage"] {
        let verdict = with_request(head, |exchange| {
            exchange.caller = testkit::caller("acme");
            policy.inner().request(exchange)
        });
        assert!(matches!(verdict, Ok(Verdict::Pass)), "{head}");
    }
}

#[test]
fn an_overlap_without_rotations_is_refused() {
    for (allow, refusals) in [("usage", 1), ("rotate", 0)] {
        let spec = serde_json::from_value(json!({"allow": [allow], "overlap": "1h"})).unwrap();
        let mut review = Review::default();
        Account::review(&spec, &mut review);
        assert_eq!(review.refusals.len(), refusals, "{allow}");
    }
}

#[test]
fn a_consumer_waits_for_one_rotation_at_a_time() {
    let rotations = Arc::new(Rotations::default());
    let queue = rotations.receive();
    let rotate = |consumer: &str| Box::pin(rotations.clone().rotate(name(consumer), request()));

    let mut first = rotate("acme");
    assert!(first.as_mut().now_or_never().is_none());
    let second = rotate("acme").now_or_never().unwrap();
    assert_eq!(second.unwrap_err(), RotationError::Limited(Duration::ZERO));
    assert!(rotate("bob").now_or_never().is_none());

    drop(first);
    assert!(rotate("acme").now_or_never().is_none());
    assert_eq!(queue.len(), 3);
}

#[test]
fn a_rotation_fails_at_once_without_a_cluster() {
    let rotation = Arc::new(Rotations::default()).rotate(name("acme"), request());
    let result = rotation.now_or_never().unwrap();
    assert_eq!(result.unwrap_err(), RotationError::Unavailable);
}
