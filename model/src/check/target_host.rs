//! Finds HTTPS targets that get the client's `Host`, although the config has not chosen that.
//! Hosted APIs and CDNs need their own name, which `gwctl upstream add --to` and nginx send.

use std::net::IpAddr;

use super::text;
use crate::{Route, Upstream, upstream::SniFrom};

/// The only target of an upstream with TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedTarget {
    /// The DNS name, which is also the default of `tls.sni`.
    pub name: String,
    /// The `Host` header that names the target.
    pub host: String,
}

/// Returns the only target of an upstream with TLS, if it has a DNS name and the upstream does not
/// choose a `Host`. Settings for the server name count as the choice of the client's `Host`.
pub fn target_without_host(upstream: &Upstream) -> Option<NamedTarget> {
    let tls = upstream.tls.as_ref()?;
    let [target] = upstream.targets.as_slice() else {
        return None;
    };
    // With a secret, `Host` is the address of the target.
    let sets_host = upstream
        .headers
        .iter()
        .any(|(name, value)| name.eq_ignore_ascii_case("host") || value.secret().is_some());
    if sets_host || tls.sni.is_some() || tls.sni_from == SniFrom::Host {
        return None;
    }

    let (name, port) = target.address.as_deref()?.rsplit_once(':')?;
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    if name.parse::<IpAddr>().is_ok() || !text::is_name_or_address(&name) {
        return None;
    }
    let host = if port == "443" {
        name.clone()
    } else {
        format!("{name}:{port}")
    };
    Some(NamedTarget { name, host })
}

impl NamedTarget {
    /// True if the route passes on the client's `Host`, and that can differ from the target's name.
    pub fn gets_other_host_from(&self, route: &Route) -> bool {
        let has_only_this_host = route.hosts.len() == 1 && route.hosts.contains(&self.name);
        route.request.host.is_none() && !has_only_this_host
    }
}
