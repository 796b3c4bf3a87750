//! The answers of an external processor, as the body of its gRPC response.

use policies_ext_proc::fuzzing::read_answers;

pub(super) fn fuzz(data: &[u8]) {
    let answers = read_answers(data, usize::MAX);
    assert_eq!(
        answers,
        read_answers(data, 1),
        "the result depends on packet boundaries"
    );
    for name in ["connection", "content-length", "host", "transfer-encoding"] {
        assert!(
            answers.iter().all(|headers| !headers.contains_key(name)),
            "an answer sets {name}"
        );
    }
}
