//! A real OpenID provider: `oidc-provider-mock` from PyPI. It accepts every client, secret and
//! redirect URI.

use std::{
    io::{BufRead, BufReader},
    net::SocketAddr,
    process::{Child, Command, Stdio},
};

use serde_json::Value;

use crate::http::{self, Answer};

/// A running provider. Dropping it ends the process.
pub struct IdentityProvider {
    /// The issuer, such as `http://127.0.0.1:4711`.
    pub issuer: String,
    address: SocketAddr,
    process: Child,
}

impl IdentityProvider {
    /// Starts the provider on a free port. Needs the Python packages of `tests/requirements.txt`.
    pub fn start() -> Self {
        let mut command = Command::new("python3");
        command.arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/peers/identity_provider.py"
        ));

        let mut process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("Python runs");
        let mut line = String::new();
        let mut output = BufReader::new(process.stdout.take().expect("it is piped"));
        output.read_line(&mut line).expect("the output is text");

        let issuer = line.trim().to_owned();
        let address = issuer
            .trim_start_matches("http://")
            .parse()
            .expect("the provider prints its issuer");
        Self {
            issuer,
            address,
            process,
        }
    }

    /// Creates or replaces the user with this subject.
    pub fn set_user(&self, subject: &str, claims: &Value) {
        let answer = self.send(
            "PUT",
            &format!("/users/{subject}"),
            "application/json",
            &claims.to_string(),
        );
        assert_eq!(answer.status, 204);
    }

    /// Submits the login page at `url`, as a browser would, and returns the URL of the redirect.
    /// `form` is `sub=SUBJECT` or `action=deny`.
    pub fn submit(&self, url: &str, form: &str) -> String {
        let target = url
            .strip_prefix(&self.issuer)
            .expect("the URL is of this provider");
        let answer = self.send("POST", target, "application/x-www-form-urlencoded", form);
        let location = answer.header("location");
        location
            .unwrap_or_else(|| panic!("{url}: {}", String::from_utf8_lossy(&answer.body)))
            .to_owned()
    }

    fn send(&self, method: &str, target: &str, content_type: &str, body: &str) -> Answer {
        let host = self.address.to_string();
        let headers = [("host", host.as_str()), ("content-type", content_type)];
        let mut stream = http::connect(self.address).expect("the provider listens");
        http::exchange(&mut stream, method, target, &headers, body.as_bytes())
            .expect("the provider responds")
    }
}

impl Drop for IdentityProvider {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
