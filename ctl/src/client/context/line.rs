//! Encodes a context as one line of text that can be pasted on another machine.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};

use super::Context;
use crate::{client, error::CommandError};

/// The prefix of an encoded context.
const PREFIX: &str = "gwc1.";

/// Encodes a context, including its token, for [`decode`].
pub(crate) fn encode(context: &Context) -> Result<String, CommandError> {
    let json = serde_json::to_vec(context)
        .map_err(|error| CommandError::refused(format!("not JSON: {error}")))?;
    Ok(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(json)))
}

/// Parses a line that `gwctl token create` has printed.
pub(crate) fn decode(line: &str) -> Result<Context, CommandError> {
    let encoded = line.trim().strip_prefix(PREFIX).ok_or_else(|| {
        CommandError::usage(format!(
            "this is not the line that `gwctl token create` prints, which begins with {PREFIX}"
        ))
        .hint(
            "if you only have a token: gwctl context add NAME --address HOST:PORT --ca FILE \
             --token-file FILE",
        )
    })?;

    let damaged =
        || CommandError::usage("the line is incomplete or mistyped").hint("copy it again");
    let json = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| damaged())?;
    let context: Context = serde_json::from_slice(&json).map_err(|_| damaged())?;
    // The author of the line must not choose a socket on this machine.
    if context.socket.is_some() {
        return Err(damaged());
    }
    check(context)
}

/// Fails if the addresses or the CA certificate are invalid.
pub(crate) fn check(context: Context) -> Result<Context, CommandError> {
    for address in &context.addresses {
        if client::host(address).is_none() {
            return Err(CommandError::usage(format!(
                "{address:?} is not an address: write HOST:PORT, as 10.0.0.1:9000"
            )));
        }
    }
    client::roots(&context.ca)?;
    Ok(context)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_cannot_select_a_socket() {
        let context = Context {
            socket: Some(std::path::PathBuf::from("/tmp/admin.sock").into()),
            ..Context::default()
        };
        let refused = decode(&encode(&context).unwrap()).unwrap_err();
        assert!(refused.text.contains("mistyped"), "{refused:?}");
    }

    #[test]
    fn incomplete_and_wrong_lines_are_refused() {
        let context = Context {
            addresses: vec!["[::1]:9000".into()],
            token: "gwa1.a".into(),
            ca: "x".into(),
            socket: None,
        };
        let line = encode(&context).unwrap();
        assert!(
            line.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)),
            "{line}"
        );

        // The line itself is valid, but its CA certificate is not.
        assert!(
            decode(&format!(" {line}\n"))
                .unwrap_err()
                .text
                .contains("CA certificate")
        );
        assert!(
            decode(&line[..line.len() - 5])
                .unwrap_err()
                .text
                .contains("incomplete")
        );
        assert!(
            decode("gwa1.a.b")
                .unwrap_err()
                .text
                .contains("begins with gwc1.")
        );
    }
}
