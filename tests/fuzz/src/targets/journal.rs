//! The segments of the log. The first byte selects how the rest is used: as segments, as frames
//! with valid checksums, or as operations on a journal whose segments are damaged afterwards.

use raft::fuzzing::{
    FuzzError,
    journal::{self, Contents, LogId, PreviousSegment, Segments, Step},
};

use crate::Input;

/// Small, so that an input fills several segments.
const SEGMENT_BYTES: u64 = 256;
/// The maximum number of steps. A real journal has one writer, which adds few steps per segment.
const STEPS_MAX: usize = 64;

pub(super) fn fuzz(data: &[u8]) {
    let mut input = Input(data);
    match input.byte() % 3 {
        0 => check_segments(&mut input),
        1 => check_frames(&mut input),
        _ => check_damage(&mut input),
    }
}

/// A readable journal must keep its content when opened for writing, and must accept another entry.
fn check_continuation(segments: &Segments) {
    let Ok(before) = segments.read() else { return };
    if let Err(error) = segments.write(SEGMENT_BYTES, &[]) {
        assert!(error.to_string().contains("no number is left"), "{error}");
        return;
    }
    assert_eq!(
        segments.read().as_ref(),
        Ok(&before),
        "opening the journal for writing changed its content"
    );

    let last = before.entries.last().map(|(id, _)| *id).or(before.purged);
    let next = match last {
        None => LogId { term: 1, index: 0 },
        Some(id) if id.index == u64::MAX => return,
        Some(id) => LogId {
            index: id.index + 1,
            ..id
        },
    };
    segments
        .write(SEGMENT_BYTES, &[Step::Entry(next, b"next".to_vec())])
        .expect("the journal accepts the next entry");

    let mut after = before;
    after.entries.push((next, b"next".to_vec()));
    assert_eq!(
        segments.read().as_ref(),
        Ok(&after),
        "the journal does not contain the new entry"
    );
}

/// Returns a segment number: either a small one or the maximum.
fn number(input: &mut Input<'_>) -> u64 {
    match input.byte() {
        u8::MAX => u64::MAX,
        small => small.into(),
    }
}

fn check_segments(input: &mut Input<'_>) {
    let segments = Segments::default();
    while !input.is_empty() {
        let number = number(input);
        segments.put(number, input.long_part());
    }
    check_continuation(&segments);
}

fn check_frames(input: &mut Input<'_>) {
    let segments = Segments::default();
    while !input.is_empty() {
        let number = number(input);
        let mut bytes = Vec::new();
        for _ in 0..input.byte() % 8 {
            let Ok(frame) = any_frame(input, number, bytes.len() as u64) else {
                return;
            };
            bytes.extend(frame);
        }
        segments.put(number, &bytes);
    }
    check_continuation(&segments);
}

/// Returns the frame of a record or header for byte `at` of a segment.
fn any_frame(input: &mut Input<'_>, number: u64, at: u64) -> Result<Vec<u8>, FuzzError> {
    let id = |input: &mut Input<'_>| LogId {
        term: u64::from(input.byte()),
        index: u64::from(input.byte()),
    };
    let step = match input.byte() % 6 {
        0 => return journal::encode_header_frame(number, at, None),
        1 => {
            return journal::encode_header_frame(
                number,
                at,
                Some(PreviousSegment {
                    number: input.byte().into(),
                    end_offset: input.short().into(),
                }),
            );
        }
        2 => Step::Entry(id(input), input.part().to_vec()),
        3 => Step::Vote(input.byte().into(), input.byte().into()),
        4 => Step::Truncated((input.byte() & 1 == 0).then(|| id(input))),
        _ => Step::Purged(id(input)),
    };
    journal::encode_record_frame(number, at, &step)
}

/// Corrupts a journal at one offset. Either the corruption must be detected, or the journal must
/// have the content that it had before some write to its newest segment. Corruption in older
/// segments must be detected, or must not lose data.
fn check_damage(input: &mut Input<'_>) {
    let place = input.byte();
    let at = usize::from(input.short());
    let flip = input.byte();
    let segments = Segments::default();
    segments
        .write(SEGMENT_BYTES, &[])
        .expect("an empty journal can be created");

    // The content after each step, with the number of the newest segment.
    let mut states = vec![(0, Contents::default())];
    let mut model = Contents::default();
    for _ in 0..STEPS_MAX {
        if input.is_empty() {
            break;
        }
        let Some(step) = next_step(input, &model) else {
            continue;
        };
        segments
            .write(SEGMENT_BYTES, std::slice::from_ref(&step))
            .expect("a valid step is accepted");
        apply_step(&mut model, &step);

        let read = segments.read().expect("the written journal can be read");
        // The vote is stored as a message, so its value is taken from the journal.
        assert_eq!(
            (&read.purged, &read.entries),
            (&model.purged, &model.entries)
        );

        model.vote = read.vote;
        let newest = segments
            .all()
            .last()
            .map(|(number, _)| *number)
            .unwrap_or_default();
        states.push((newest, model.clone()));
    }

    let all = segments.all();
    let (number, sound) = &all[usize::from(place) % all.len()];
    let newest = all.last().map(|(number, _)| *number).unwrap_or_default();
    let mut bytes = sound.clone();
    if flip == 0 {
        bytes.truncate(at % bytes.len());
    } else {
        let at = at % bytes.len();
        bytes[at] ^= flip;
    }
    segments.put(*number, &bytes);

    let Ok(read) = segments.read() else { return };
    // The last state before the newest segment began is also acceptable.
    let mut before = states.iter().rev().skip_while(|(of, _)| *of == newest);
    let last_before = before.next().map(|(_, state)| state);
    let of_newest = states
        .iter()
        .filter(|(of, _)| *of == newest)
        .map(|(_, state)| state);

    // If the head of the only segment is damaged, the journal seems empty. The high-water mark
    // detects this.
    let nothing = (all.len() == 1).then(Contents::default);
    // If segments were deleted and the purge record is corrupt, the entries are unknown.
    let has_deleted_segments = all.first().is_some_and(|(first, _)| *first > 0);
    let matches_read = |state: &Contents| {
        let no_entries = has_deleted_segments && read.entries.is_empty();
        (&state.vote, &state.purged) == (&read.vote, &read.purged)
            && (no_entries || state.entries == read.entries)
    };
    let possible = of_newest
        .chain(last_before)
        .chain(&nothing)
        .any(matches_read);
    assert!(
        possible,
        "after damage in segment {number}, the content is {read:?}, which it never was before"
    );
    assert!(
        *number == newest || read == model,
        "after damage in segment {number}, later entries are missing"
    );
}

/// Returns a step that is valid in this state.
fn next_step(input: &mut Input<'_>, model: &Contents) -> Option<Step> {
    let last = model.entries.last().map(|(id, _)| *id).or(model.purged);
    let some = |input: &mut Input<'_>| {
        let at = usize::from(input.byte());
        model
            .entries
            .get(at % model.entries.len().max(1))
            .map(|(id, _)| *id)
    };
    Some(match input.byte() % 8 {
        0 => Step::Vote(input.byte().into(), input.byte().into()),
        1 => Step::Truncated(some(input).or(model.purged)),
        2 => Step::Purged(some(input)?),
        _ => {
            let term = last.map_or(1, |id| id.term) + u64::from(input.byte() & 1);
            let index = last.map_or(0, |id| id.index + 1);
            Step::Entry(LogId { term, index }, input.part().to_vec())
        }
    })
}

fn apply_step(model: &mut Contents, step: &Step) {
    match step {
        Step::Vote(..) => {}
        Step::Entry(id, body) => model.entries.push((*id, body.clone())),
        Step::Truncated(last) => {
            let last = last.map(|id| id.index);
            model.entries.retain(|(id, _)| Some(id.index) <= last);
        }
        Step::Purged(upto) => {
            model.purged = Some(*upto);
            model.entries.retain(|(id, _)| id.index > upto.index);
        }
    }
}
