//! Logins that authenticate a connection instead of a request: NTLM, Negotiate and Kerberos (RFC
//! 4559).
//!
//! A target treats every request on such a connection as a request of the user who logged in. From
//! the first message of a login on, the connection to the target therefore serves one client
//! connection alone, and further requests of that client connection go to the same target.

use std::{
    cell::{OnceCell, RefCell},
    net::IpAddr,
    rc::{Rc, Weak},
};

use http::{HeaderMap, HeaderName, header};
use smallvec::SmallVec;

/// The authentication schemes that log in a connection, in lower case.
const SCHEMES: [&[u8]; 4] = [b"negotiate", b"ntlm", b"kerberos", b"nego2"];
/// The maximum number of targets that keep a login of one client connection. The oldest is removed
/// first.
const TARGETS_MAX: usize = 8;

/// True if the request carries a message of such a login.
pub fn is_sent(request: &HeaderMap) -> bool {
    // One pass over all names is faster than a lookup for each header.
    request.keys().any(|name| {
        matches!(*name, header::AUTHORIZATION | header::PROXY_AUTHORIZATION) && names_scheme(request, name)
    })
}

/// True if the response asks for such a login, or continues one.
pub fn is_requested(response: &HeaderMap) -> bool {
    response.keys().any(|name| {
        matches!(*name, header::WWW_AUTHENTICATE | header::PROXY_AUTHENTICATE) && names_scheme(response, name)
    })
}

/// True if a value of this header, or a part after a comma, begins with a scheme in [`SCHEMES`].
/// Commas in quotes are not recognised. At worst, a connection is then reserved for one client
/// without need.
fn names_scheme(headers: &HeaderMap, name: &HeaderName) -> bool {
    headers.get_all(name).iter().any(|value| {
        value.as_bytes().split(|byte| *byte == b',').map(<[u8]>::trim_ascii).any(|part| {
            let end = part.iter().position(|byte| !byte.is_ascii_alphanumeric()).unwrap_or(part.len());
            SCHEMES.iter().any(|scheme| part[..end].eq_ignore_ascii_case(scheme))
        })
    })
}

/// The client that a logged-in connection to a target serves.
#[derive(Debug, Clone, Default)]
pub struct LoginOwner {
    /// The client connection.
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
        self.connection.ptr_eq(&other.connection) && self.address == other.address && !self.is_gone()
    }
}

/// The targets that keep a login of one client connection.
#[derive(Debug, Default)]
pub struct Logins {
    /// The ids of the targets. The latest target is last.
    targets: RefCell<SmallVec<[u64; 2]>>,
    /// Lives as long as the client connection.
    alive: OnceCell<Rc<()>>,
}

impl Logins {
    /// Returns the mark for connections to targets that serve only the client with this address on
    /// this client connection.
    pub fn owner(&self, address: IpAddr) -> LoginOwner {
        let connection = Rc::downgrade(self.alive.get_or_init(Rc::default));
        LoginOwner { connection, address: Some(address) }
    }

    /// Remembers a target as the latest at which the client logs in.
    pub fn add(&self, target: u64) {
        let mut targets = self.targets.borrow_mut();
        targets.retain(|known| *known != target);
        if targets.len() >= TARGETS_MAX {
            targets.remove(0);
        }
        targets.push(target);
    }

    /// True if the client logs in at the target with this id.
    pub fn has(&self, target: u64) -> bool {
        self.targets.borrow().contains(&target)
    }

    /// True if the client logs in at no target.
    pub fn is_empty(&self) -> bool {
        self.targets.borrow().is_empty()
    }

    /// The result of `find` for the latest target for which there is one. `find` gets the target's
    /// id.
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
                headers.try_append(name.clone(), HeaderValue::from_static("Basic x")).unwrap();
                headers.try_append(name.clone(), HeaderValue::from_static(value)).unwrap();
                assert_eq!(check(&headers), is_login, "{name}: {value}");
            }
        }
    }

    #[test]
    fn a_client_connection_keeps_its_latest_logins() {
        let logins = Logins::default();
        assert!(logins.is_empty());
        (0..20).chain([15]).for_each(|target| logins.add(target));
        assert!(logins.has(15) && logins.has(12) && !logins.has(11));
        assert_eq!(logins.targets.borrow().last(), Some(&15));
        let [one, two] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        let owner = logins.owner(one);
        assert!(owner == logins.owner(one) && owner != Logins::default().owner(one) && !owner.is_gone());
        assert!(owner != logins.owner(two), "another client of the same proxy");
        drop(logins);
        assert!(owner.is_gone() && LoginOwner::default().is_gone());
    }
}
