//! The inputs of a sink's sender: the response of an OTLP receiver, and the files of a spool.

use std::{path::Path, sync::Arc};

use journal::{
    Spool,
    fuzzing::{self, MemoryFiles},
};
use traffic::otlp::Rejected;

use crate::Input;

pub(super) fn fuzz(data: &[u8]) {
    assert!(Rejected::from_response(data).is_none_or(|rejected| rejected.count > 0));
    check_spool(&mut Input(data));
}

/// A spool with arbitrary file contents must be readable to its end, and then yield only new
/// records.
fn check_spool(input: &mut Input<'_>) {
    let files = Arc::new(MemoryFiles::default());
    let folder = Path::new("/spool");
    files.put(&folder.join("confirmed"), input.part());
    while !input.is_empty() {
        let number = u64::from(input.byte() % 8);
        let mut bytes = Vec::new();
        for _ in 0..input.byte() % 8 {
            let frame = fuzzing::encode_frame(number, bytes.len() as u64, input.part());
            bytes.extend(frame.expect("a short record"));
        }
        bytes.extend(input.long_part());
        files.put(&fuzzing::path(folder, number), &bytes);
    }

    // Opening fails if the confirmed position has exhausted the segment numbers.
    let Ok(mut spool) = Spool::open(files, folder) else {
        return;
    };
    spool.read(usize::MAX).expect("files in memory");
    spool.confirm().expect("files in memory");
    assert_eq!(spool.append([b"new".to_vec()].into_iter(), u64::MAX), Ok(1));
    assert_eq!(
        spool.read(usize::MAX).expect("files in memory").records,
        [b"new"]
    );
}
