//! A real Consul agent whose ACLs deny everything by default.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use phalanx_tests::{
    http::{self, Answer},
    until,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::program::Program;

pub(super) const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8500);

const SETTINGS: &str = r#"
disable_update_check = true
acl { enabled = true, default_policy = "deny", tokens { master = "root" } }
"#;
const READ_RULES: &str =
    r#"service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"#;

pub(super) struct Consul {
    _agent: Program,
    _dir: TempDir,
}

pub(super) struct Token {
    id: String,
    pub(super) secret: String,
}

impl Consul {
    /// Starts the agent. Its ports are fixed, so the test needs its own network.
    pub(super) fn start() -> Self {
        let dir = TempDir::new().unwrap();
        let options = [
            "agent",
            "-dev",
            "-bind",
            "127.0.0.1",
            "-log-level",
            "warn",
            "-hcl",
            SETTINGS,
        ];
        let consul = Self {
            _agent: Program::start(dir.path(), "consul", &options),
            _dir: dir,
        };
        let policy = json!({"Name": "read", "Rules": READ_RULES});
        until("Consul accepts a policy", || {
            consul
                .ask("PUT", "acl/policy", &policy)
                .ok()
                .filter(|answer| answer.status == 200)
        });
        consul
    }

    fn ask(&self, method: &str, path: &str, body: &Value) -> io::Result<Answer> {
        let target = format!("/v1/{path}");
        let headers = [("x-consul-token", "root")];
        http::exchange(
            &mut http::connect(ADDRESS)?,
            method,
            &target,
            &headers,
            body.to_string().as_bytes(),
        )
    }

    fn must(&self, method: &str, path: &str, body: &Value) -> Value {
        let answer = self.ask(method, path, body).unwrap();
        assert_eq!(
            answer.status,
            200,
            "{method} {path}: {}",
            String::from_utf8_lossy(&answer.body)
        );
        answer.json()
    }

    /// Creates a token that can read all services and nodes.
    pub(super) fn create_token(&self) -> Token {
        let made = self.must("PUT", "acl/token", &json!({"Policies": [{"Name": "read"}]}));
        let text = |field: &str| made[field].as_str().unwrap().to_owned();
        Token {
            id: text("AccessorID"),
            secret: text("SecretID"),
        }
    }

    pub(super) fn delete_token(&self, token: &Token) {
        self.must("DELETE", &format!("acl/token/{}", token.id), &json!({}));
    }

    /// Registers an instance whose check has this status. Only its node has an IP address.
    pub(super) fn register(&self, service: &str, address: SocketAddr, tags: &[&str], status: &str) {
        let registration = json!({
            "Node": node_name(address),
            "Address": address.ip(),
            "Service": {"Service": service, "Port": address.port(), "Tags": tags},
            "Check": {"Name": "up", "ServiceID": service, "Status": status},
        });
        self.must("PUT", "catalog/register", &registration);
    }

    pub(super) fn deregister(&self, address: SocketAddr) {
        self.must(
            "PUT",
            "catalog/deregister",
            &json!({"Node": node_name(address)}),
        );
    }
}

fn node_name(address: SocketAddr) -> String {
    address.ip().to_string().replace('.', "-")
}
