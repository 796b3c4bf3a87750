//! Connection-based authentication: NTLM, Negotiate and Kerberos (RFC 4559).
//!
//! A target attributes every request on such a connection to the user who logged in. So once a
//! login begins, the upstream connection is pinned to one client connection, and further requests
//! on that client connection go to the same target.

use std::{
    cell::{OnceCell, RefCell},
    net::IpAddr,
    rc::{Rc, Weak},
};

use http::{HeaderMap, HeaderName, header};
use smallvec::SmallVec;

/// The connection-based authentication schemes, in lower case.
const SCHEMES: [&[u8]; 4] = [b"negotiate", b"ntlm", b"kerberos", b"nego2"];
/// The maximum number of targets to which one client connection is pinned. The oldest is evicted
/// first.
const TARGETS_MAX: usize = 8;

/// True if the request uses a connection-based authentication scheme.
pub fn is_sent(request: &HeaderMap) -> bool {
    // One pass over all names is faster than a lookup for each header.
    request.keys().any(|name| {
        matches!(*name, header::AUTHORIZATION | header::PROXY_AUTHORIZATION)
            && has_connection_scheme(request, name)
    })
}

/// True if the response starts or continues connection-based authentication.
pub fn is_requested(response: &HeaderMap) -> bool {
    response.keys().any(|name| {
        matches!(*name, header::WWW_AUTHENTICATE | header::PROXY_AUTHENTICATE)
            && has_connection_scheme(response, name)
    })
}

/// True if any comma-separated element of this header begins with a scheme in [`SCHEMES`]. Quoted
/// commas are treated as separators too; at worst, a connection is then pinned needlessly.
fn has_connection_scheme(headers: &HeaderMap, name: &HeaderName) -> bool {
    headers
        .get_all(name)
        .iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','))
        .any(starts_with_connection_scheme)
}

fn starts_with_connection_scheme(element: &[u8]) -> bool {
    let element = element.trim_ascii();
    let end = element
        .iter()
        .position(|byte| !byte.is_ascii_alphanumeric())
        .unwrap_or(element.len());
    SCHEMES
        .iter()
        .any(|scheme| element[..end].eq_ignore_ascii_case(scheme))
}

/// The client to which an authenticated upstream connection is pinned.
#[derive(Debug, Clone, Default)]
pub struct LoginOwner {
    /// Identifies the client connection by pointer, and shows whether it is still open.
    connection: Weak<()>,
    /// The client's address, as reported by trusted proxies: a proxy may send the requests of
    /// several clients on one connection.
    address: Option<IpAddr>,
}

impl LoginOwner {
    /// True if the client connection has ended, or if there was none.
    pub fn is_gone(&self) -> bool {
        self.connection.strong_count() == 0
    }
}

/// A dropped owner equals no other owner, so its connections serve no further request.
impl PartialEq for LoginOwner {
    fn eq(&self, other: &Self) -> bool {
        self.connection.ptr_eq(&other.connection)
            && self.address == other.address
            && !self.is_gone()
    }
}

/// The targets at which one client connection has logged in.
#[derive(Debug, Default)]
pub struct Logins {
    /// The ids of the targets. The latest target is last.
    targets: RefCell<SmallVec<u64, 2>>,
    /// A token that lives as long as the client connection. Each [`LoginOwner`] points to it.
    alive: OnceCell<Rc<()>>,
}

impl Logins {
    /// Returns the key that pins upstream connections to this client connection and client address.
    pub fn owner(&self, address: IpAddr) -> LoginOwner {
        let connection = Rc::downgrade(self.alive.get_or_init(Rc::default));
        LoginOwner {
            connection,
            address: Some(address),
        }
    }

    /// Records a login at this target, as the most recent one.
    pub fn add(&self, target: u64) {
        let mut targets = self.targets.borrow_mut();
        targets.retain(|id| *id != target);
        if targets.len() >= TARGETS_MAX {
            targets.remove(0);
        }
        targets.push(target);
    }

    /// True if the client has begun a login at the target with this id.
    pub fn has(&self, target: u64) -> bool {
        self.targets.borrow().contains(&target)
    }

    /// True if the client has not begun any login.
    pub fn is_empty(&self) -> bool {
        self.targets.borrow().is_empty()
    }

    /// Calls `find` with each target id, most recent first, and returns the first `Some`.
    pub fn find_latest<T>(&self, find: impl FnMut(&u64) -> Option<T>) -> Option<T> {
        self.targets.borrow().iter().rev().find_map(find)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn logins_of_connections_are_recognised_in_every_spelling() {
        for (value, is_login) in [
            ("NTLM", true),
            ("ntlm TlRMTVNTUAAB", true),
            ("Negotiate YII=", true),
            ("negotiate\tYII=", true),
            ("Kerberos YII=", true),
            ("Basic realm=\"a, b\", NTLM", true),
            ("Basic realm=\"a\" ,Negotiate", true),
            ("Basic dXNlcg==", false),
            ("Bearer ntlm", false),
            ("NTLMv3 x", false),
            ("", false),
        ] {
            for (name, check) in [
                (header::AUTHORIZATION, is_sent as fn(&HeaderMap) -> bool),
                (header::PROXY_AUTHORIZATION, is_sent),
                (header::WWW_AUTHENTICATE, is_requested),
                (header::PROXY_AUTHENTICATE, is_requested),
            ] {
                let mut headers = HeaderMap::new();
                headers
                    .try_append(name.clone(), HeaderValue::from_static("Basic x"))
                    .unwrap();
                headers
                    .try_append(name.clone(), HeaderValue::from_static(value))
                    .unwrap();
                assert_eq!(check(&headers), is_login, "{name}: {value}");
            }
        }
    }

    #[test]
    fn a_client_connection_keeps_its_latest_logins() {
        let logins = Logins::default();
        assert!(logins.is_empty());
        for target in (0..20).chain([15]) {
            logins.add(target);
        }
        assert!(logins.has(15) && logins.has(12) && !logins.has(11));
        assert_eq!(logins.targets.borrow().last(), Some(&15));

        let [one, two] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        let owner = logins.owner(one);
        assert!(
            owner == logins.owner(one) && owner != Logins::default().owner(one) && !owner.is_gone()
        );
        assert!(
            owner != logins.owner(two),
            "another client of the same proxy"
        );
        drop(logins);
        assert!(owner.is_gone() && LoginOwner::default().is_gone());
    }
}
