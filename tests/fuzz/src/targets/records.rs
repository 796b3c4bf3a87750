//! Data on disk. The first byte selects how the rest is used: as a record, a log, records of the
//! state, a snapshot, frames of a snapshot with valid checksums, or the high-water file.

use raft::fuzzing::{self, Machine};

use crate::Input;

const SLOT_BYTES: usize = 512;

pub(super) fn fuzz(data: &[u8]) {
    let mut input = Input(data);
    match input.byte() % 8 {
        0 => record(&mut input),
        1 => message(&mut input),
        2 => entry(input.0),
        3 => log(&mut input),
        4 => state(&mut input),
        5 => snapshot(input.0),
        6 => frames(&mut input),
        _ => high_water(&mut input),
    }
}

/// A record must open only with its own key, and must yield the original payload.
fn record(input: &mut Input<'_>) {
    let key = input.part();
    let other = input.part();
    let at = usize::from(input.short());
    let flip = input.byte();
    let payload = input.0;
    if let Ok(opened) = fuzzing::open_record(key, payload) {
        assert_eq!(
            fuzzing::seal_record(key, opened),
            payload,
            "sealing the payload again changes the record"
        );
    }

    let sealed = fuzzing::seal_record(key, payload);
    assert_eq!(fuzzing::open_record(key, &sealed), Ok(payload));
    // The checksum covers key and payload concatenated, so only keys of equal length are compared.
    if key.len() == other.len()
        && key
            .iter()
            .zip(other)
            .filter(|(one, other)| one != other)
            .count()
            == 1
    {
        assert!(
            fuzzing::open_record(other, &sealed).is_err(),
            "the record opens with another key"
        );
    }

    let mut damaged = sealed.clone();
    let at = at % damaged.len();
    damaged[at] ^= flip.max(1);
    assert!(
        fuzzing::open_record(key, &damaged).is_err(),
        "damage at byte {at} was not detected"
    );
    assert!(
        fuzzing::open_record(key, &sealed[..at]).is_err(),
        "truncation at byte {at} was not detected"
    );
}

fn message(input: &mut Input<'_>) {
    let sort = input.byte();
    if let Ok(written) = fuzzing::reencode_message(sort, input.0) {
        assert_eq!(
            fuzzing::reencode_message(sort, &written).as_ref(),
            Ok(&written)
        );
    }
}

fn entry(bytes: &[u8]) {
    if let Ok(written) = fuzzing::reencode_log_entry(bytes) {
        assert_eq!(fuzzing::reencode_log_entry(&written).as_ref(), Ok(&written));
    }
}

/// Applies every committed entry. The store must then match the in-memory state.
fn log(input: &mut Input<'_>) {
    let mut machine = Machine::default();
    for index in 1.. {
        if input.is_empty() {
            break;
        }
        let kind = input.byte() % 3;
        let body = input.long_part();
        let Ok(bytes) = fuzzing::encode_log_entry(1, index, kind, body) else {
            continue;
        };
        if let Ok(written) = fuzzing::reencode_log_entry(&bytes) {
            assert_eq!(fuzzing::reencode_log_entry(&written).as_ref(), Ok(&written));
        }
        let _ = machine.apply(&bytes);
    }

    let records = machine.records();
    survives_a_snapshot(&machine);
    let restarted = machine.restarted().expect("the store can be loaded");
    assert_eq!(
        restarted.records(),
        records,
        "the store differs from the memory"
    );
}

/// Records that can be loaded must round-trip.
fn state(input: &mut Input<'_>) {
    let mut machine = Machine::default();
    while !input.is_empty() {
        let space = input.byte();
        let rest = input.part();
        let payload = input.long_part();
        let _ = machine.load(space, rest, payload);
    }

    let records = machine.records().records;
    let mut again = Machine::default();
    for record in &records {
        again
            .load(record.space, &record.rest, &record.payload)
            .expect("written records can be loaded");
    }
    assert_eq!(again.records().records, records);
    survives_a_snapshot(&machine);
}

fn survives_a_snapshot(machine: &Machine) {
    let bytes = machine.snapshot().expect("any state has a snapshot");
    let read = Machine::from_snapshot(&bytes).expect("a written snapshot can be read");
    assert_eq!(
        read.records(),
        machine.records(),
        "the snapshot differs from the state"
    );
    assert_eq!(
        read.snapshot().as_ref(),
        Ok(&bytes),
        "a second snapshot differs"
    );
}

fn snapshot(bytes: &[u8]) {
    if let Ok(machine) = Machine::from_snapshot(bytes) {
        survives_a_snapshot(&machine);
    }
}

/// Creates a snapshot file from these frames, with valid checksums and a trailer, and then damages
/// it.
fn frames(input: &mut Input<'_>) {
    let at = usize::from(input.short());
    let flip = input.byte();
    let mut bytes = b"PHXSNAP1".to_vec();
    let mut count = 0_u64;
    let mut frame = |payload: &[u8], count: u64| {
        let record = fuzzing::seal_record(&count.to_le_bytes(), payload);
        let length = u32::try_from(record.len()).expect("an input is small");
        bytes.extend(length.to_le_bytes());
        bytes.extend(record);
    };
    while !input.is_empty() {
        frame(input.long_part(), count);
        count += 1;
    }
    frame(&[&b"end"[..], &count.to_le_bytes()].concat(), count);
    if let Ok(machine) = Machine::from_snapshot(&bytes) {
        survives_a_snapshot(&machine);
        let at = at % bytes.len();
        assert!(
            Machine::from_snapshot(&bytes[..at]).is_err(),
            "truncation at byte {at} was not detected"
        );
        bytes[at] ^= flip.max(1);
        assert!(
            Machine::from_snapshot(&bytes).is_err(),
            "damage at byte {at} was not detected"
        );
    }
}

/// Checks a high-water file of two slots, with or without valid checksums.
fn high_water(input: &mut Input<'_>) {
    let sealed = input.byte() & 1 != 0;
    let mut file = input.0.to_vec();
    if sealed {
        file = [input.part(), input.part()].map(slot).concat();
    }
    if let Ok(raised) = fuzzing::raise_high_water(&file) {
        fuzzing::raise_high_water(&raised).expect("a written high-water file can be read");
    }
}

fn slot(payload: &[u8]) -> Vec<u8> {
    let record = fuzzing::seal_record(b"high-water", payload);
    let mut slot = u16::try_from(record.len())
        .expect("an input's part is small")
        .to_le_bytes()
        .to_vec();
    slot.extend(record);
    slot.resize(SLOT_BYTES, 0);
    slot
}
