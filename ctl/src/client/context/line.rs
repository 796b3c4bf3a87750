//! Encodes a context as one line of text that can be pasted on another machine.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};

use super::Context;
use crate::{client, failure::Failure};

/// The prefix of an encoded context.
const PREFIX: &str = "gwc1.";

impl Context {
    /// Encodes the context, including its token, for [`Context::from_line`].
    pub(crate) fn to_line(&self) -> Result<String, Failure> {
        let json =
            serde_json::to_vec(self).map_err(|error| Failure::refused(format!("not JSON: {error}")))?;
        Ok(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(json)))
    }

    /// Parses a line that `gwctl token create` has printed.
    pub(crate) fn from_line(line: &str) -> Result<Self, Failure> {
        let encoded = line.trim().strip_prefix(PREFIX).ok_or_else(|| {
            Failure::usage(format!("this is not the line that `gwctl token create` prints, which begins with {PREFIX}"))
                .hint("if you only have a token: gwctl context add NAME --address HOST:PORT --ca FILE --token-file FILE")
        })?;
        let json = URL_SAFE_NO_PAD.decode(encoded).ok();
        let context: Option<Self> = json.and_then(|json| serde_json::from_slice(&json).ok());
        context
            .ok_or_else(|| Failure::usage("the line is incomplete or mistyped").hint("copy it again"))?
            .check()
    }

    /// Fails if the addresses or the CA certificate are invalid.
    pub(crate) fn check(self) -> Result<Self, Failure> {
        if let Some(wrong) = self.addresses.iter().find(|address| client::host(address).is_none()) {
            return Err(Failure::usage(format!(
                "{wrong:?} is not an address: write HOST:PORT, as 10.0.0.1:9000"
            )));
        }
        client::roots(&self.ca)?;
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_and_wrong_lines_are_refused() {
        let context =
            Context { addresses: vec!["[::1]:9000".into()], token: "gwa1.a".into(), ca: "x".into() };
        let line = context.to_line().unwrap();
        assert!(line.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)), "{line}");
        // The line itself is valid, but its CA certificate is not.
        assert!(Context::from_line(&format!(" {line}\n")).unwrap_err().text.contains("CA certificate"));
        assert!(Context::from_line(&line[..line.len() - 5]).unwrap_err().text.contains("incomplete"));
        assert!(Context::from_line("gwa1.a.b").unwrap_err().text.contains("begins with gwc1."));
    }
}
