//! Login cookies and callbacks from browsers and providers. The input is the `Cookie` header of a
//! request, a line feed, and the `state` of a login.

use std::sync::LazyLock;

use policies_auth::fuzzing::Logins;

/// The maximum plaintext length. The ciphertext stays below 256 characters, so one input byte can
/// index any of them.
const TEXT_BYTES_MAX: usize = 128;

static LOGINS: LazyLock<Logins> = LazyLock::new(|| Logins::new().expect("a valid key"));

pub(super) fn fuzz(data: &[u8]) {
    let end = data
        .iter()
        .position(|byte| *byte == b'\n')
        .unwrap_or(data.len());
    let cookies = &data[..end];
    let state = data.get(end + 1..).unwrap_or_default();
    let logins = &*LOGINS;
    assert!(
        !logins.has_session(cookies),
        "a forged session was accepted"
    );

    if let Ok(state) = std::str::from_utf8(state) {
        assert!(!logins.is_state(state), "a forged state was accepted");
    }
    check_changed_state(logins, state);

    // A session must survive alongside any other cookies, and targets get only those others.
    let Some(headers) = logins.with_session(cookies) else {
        return;
    };
    assert!(
        logins.has_session(&headers.with_session),
        "the session was lost"
    );
    assert_eq!(Logins::hide(&headers.with_session), headers.without_session);
}

/// Encrypts `bytes`, and changes one character of the ciphertext. Random inputs can't test this,
/// because they don't begin with the key id.
fn check_changed_state(logins: &Logins, bytes: &[u8]) {
    let [from_end, new, text @ ..] = bytes else {
        return;
    };
    let text = &text[..text.len().min(TEXT_BYTES_MAX)];
    let state = logins.seal_state(text).expect("the key exists");
    assert!(
        logins.is_state(&state),
        "a state of the gateway was refused"
    );
    assert!(
        !logins.is_accepted_elsewhere(&state),
        "a state was accepted for another purpose or host"
    );

    let at = state.len() - 1 - usize::from(*from_end) % state.len();
    let before = &state[..at];
    let old = &state[at..=at];
    let after = &state[at + 1..];
    let new = char::from(*new);

    // Don't compare whole states: libFuzzer would copy a valid one into later inputs.
    let replaced = (!old.starts_with(new)).then(|| format!("{before}{new}{after}"));
    let others = [
        format!("{before}{old}{new}{after}"),
        format!("{before}{after}"),
    ];
    for changed in replaced.into_iter().chain(others) {
        assert!(
            !logins.is_state(&changed),
            "{changed} was accepted for {state}"
        );
    }
}
