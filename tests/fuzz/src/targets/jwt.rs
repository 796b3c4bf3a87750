//! Access tokens and key sets of identity providers. The input is a key set, a line feed, and a
//! token.

pub(super) fn fuzz(data: &[u8]) {
    let Ok(input) = std::str::from_utf8(data) else {
        return;
    };
    let (keys, token) = input.rsplit_once('\n').unwrap_or(("", input));
    let is_signed = policies_auth::fuzzing::is_signed_token(keys.as_bytes(), token);
    if is_signed {
        // Every character of a token is signed, or part of the signature.
        for (index, letter) in token
            .char_indices()
            .filter(|(_, letter)| letter.is_ascii_alphanumeric())
        {
            let other = if letter == 'A' { "Q" } else { "A" };
            let changed = format!("{}{other}{}", &token[..index], &token[index + 1..]);
            assert!(
                !policies_auth::fuzzing::is_signed_token(keys.as_bytes(), &changed),
                "{changed} was accepted"
            );
        }
    }
}
