//! The body of a response from which a limit reads the usage, as JSON and as server-sent events.

use policies_limits::fuzzing::read_usage;

pub(super) fn fuzz(data: &[u8]) {
    for is_stream in [false, true] {
        let usage = read_usage(data, is_stream, usize::MAX);
        for chunk_bytes in [1, 7, 64] {
            let split = read_usage(data, is_stream, chunk_bytes);
            assert_eq!(usage, split, "the result depends on packet boundaries");
        }
    }
}
