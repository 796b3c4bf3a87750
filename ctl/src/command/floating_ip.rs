//! `gwctl floating-ip`: options for floating IPs, and the columns of the list.

use clap::Args;
use model::Kind;
use serde_json::Value;

use crate::{command::object::Spec, error::CommandError, input::field};

/// The options for a floating IP.
#[derive(Debug, Args)]
pub(crate) struct FloatingIpSpec {
    /// Unused IPv4 or IPv6 address in a subnet of the nodes, without a prefix length.
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<String>,
}

impl Spec for FloatingIpSpec {
    const KIND: Kind = Kind::FloatingIp;
    const ADD_EXAMPLES: &'static str = "\
Examples:
  gwctl floating-ip add public --ip 192.0.2.100
  gwctl floating-ip add public-v6 --ip 2001:db8::100";
    const SET_EXAMPLES: &'static str = "\
Examples:
  gwctl floating-ip set public --ip 192.0.2.101";
    const COLUMNS: &'static [&'static str] = &["IP"];

    fn change(&self, _name: &str, spec: &mut Value) -> Result<(), CommandError> {
        field::put_option(spec, &["ip"], &self.ip);
        Ok(())
    }

    fn check(spec: &Value) -> Result<(), CommandError> {
        if spec["ip"].is_null() {
            let hint = "use --ip ADDRESS or -f FILE";
            return Err(CommandError::usage("the floating IP has no address").hint(hint));
        }
        Ok(())
    }

    fn cells(spec: &Value) -> Vec<String> {
        vec![spec["ip"].as_str().unwrap_or_default().to_owned()]
    }
}
