//! Session tickets (RFC 8446, section 4.6.1; RFC 5077) that all nodes of a cluster can read without
//! communication.
//!
//! Each ticket is encrypted with its own key. The key is derived (HKDF, RFC 5869) from the
//! cluster's secret, the current period, the requirements for client certificates, and a random
//! salt at the beginning of the ticket. So keys change automatically, and a key never encrypts two
//! tickets.
//!
//! The layout of a ticket is: period, salt, encrypted session, authentication tag.

use std::{fmt, sync::Arc, time::Duration};

use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, Prk, Salt},
    rand,
};
use base::clock::Timestamp;
use rustls::server::ProducesTickets;

/// Tickets are created with the key of the current period. They are accepted until the end of the
/// next period.
const PERIOD: Duration = Duration::from_secs(6 * 3_600);
/// Separates these keys from others that are derived from the cluster's secret.
const DOMAIN: &[u8] = b"phalanx tls tickets 1";
const PERIOD_BYTES: usize = 4;
const SALT_BYTES: usize = 16;
const TAG_BYTES: usize = 16;
/// The maximum size of an accepted ticket. Larger ones can't be from this cluster, and decrypting
/// them would only cost time.
const TICKET_BYTES_MAX: usize = 32 * 1024;

/// Encrypts and decrypts the session tickets of a cluster.
///
/// The secret never changes, so a handshake uses one secret from start to end. Otherwise a
/// handshake that spans a rotation would exchange an old ticket for a new one.
pub struct Tickets {
    is_enabled: bool,
    secret: Option<Prk>,
}

impl fmt::Debug for Tickets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tickets")
            .field("on", &self.is_enabled)
            .finish_non_exhaustive()
    }
}

/// Identifies the requirements for client certificates, as a SHA-256 hash. A ticket is valid only
/// under the requirements of its handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientAuthContext(pub(crate) [u8; 32]);

impl ClientAuthContext {
    /// No client certificate is requested.
    pub const NO_CLIENT: Self = Self([0; 32]);
}

impl Tickets {
    /// Creates the tickets without a secret. They issue nothing: see [`Self::with_secret`].
    pub fn new(is_enabled: bool) -> Arc<Self> {
        Arc::new(Self {
            is_enabled,
            secret: None,
        })
    }

    /// Never issues tickets.
    pub fn off() -> Arc<Self> {
        Self::new(false)
    }

    /// Returns the tickets for this secret of the cluster.
    pub fn with_secret(&self, secret: Option<&[u8; 32]>) -> Arc<Self> {
        let secret = secret.map(|secret| Salt::new(HKDF_SHA256, DOMAIN).extract(secret));
        Arc::new(Self {
            is_enabled: self.is_enabled,
            secret,
        })
    }

    /// Returns the ticketer for clients with these requirements.
    pub fn for_context(self: &Arc<Self>, context: ClientAuthContext) -> Ticketer {
        Ticketer {
            tickets: self.clone(),
            context,
        }
    }

    /// Derives the key for the ticket with this salt.
    fn derive_key(
        &self,
        context: ClientAuthContext,
        period: [u8; PERIOD_BYTES],
        salt: &[u8],
    ) -> Option<LessSafeKey> {
        let info = [&context.0[..], &period, salt];
        let key = self.secret.as_ref()?.expand(&info, &AES_256_GCM).ok()?;
        Some(LessSafeKey::new(UnboundKey::from(key)))
    }
}

/// Returns the number of the current period.
fn current_period() -> u32 {
    u32::try_from(Timestamp::now().as_secs() / PERIOD.as_secs()).unwrap_or(u32::MAX)
}

/// Encrypts and decrypts tickets for clients with the same requirements.
#[derive(Debug, Clone)]
pub struct Ticketer {
    tickets: Arc<Tickets>,
    context: ClientAuthContext,
}

impl Ticketer {
    fn seal(&self, period: u32, session: &[u8]) -> Option<Vec<u8>> {
        let period = period.to_be_bytes();
        let mut salt = [0; SALT_BYTES];
        rand::fill(&mut salt).ok()?;
        let key = self.tickets.derive_key(self.context, period, &salt)?;

        let mut ticket = Vec::with_capacity(PERIOD_BYTES + SALT_BYTES + session.len() + TAG_BYTES);
        ticket.extend_from_slice(&period);
        ticket.extend_from_slice(&salt);
        ticket.extend_from_slice(session);

        let (_, sealed) = ticket.split_at_mut(PERIOD_BYTES + SALT_BYTES);
        // The key encrypts only this ticket, so the nonce can be constant.
        let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
        let tag = key
            .seal_in_place_separate_tag(nonce, Aad::empty(), sealed)
            .ok()?;
        ticket.extend_from_slice(tag.as_ref());
        Some(ticket)
    }

    fn open(&self, period: u32, ticket: &[u8]) -> Option<Vec<u8>> {
        if ticket.len() > TICKET_BYTES_MAX {
            return None;
        }

        let (ticket_period, rest) = ticket.split_first_chunk::<PERIOD_BYTES>()?;
        // Accepts the next period too, because the clock of another node can be ahead.
        if u32::from_be_bytes(*ticket_period).abs_diff(period) > 1 {
            return None;
        }

        let (salt, sealed) = rest.split_at_checked(SALT_BYTES)?;
        let key = self
            .tickets
            .derive_key(self.context, *ticket_period, salt)?;
        let mut session = sealed.to_vec();
        let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
        let length = key
            .open_in_place(nonce, Aad::empty(), &mut session)
            .ok()?
            .len();
        session.truncate(length);
        Some(session)
    }
}

impl ProducesTickets for Ticketer {
    fn enabled(&self) -> bool {
        self.tickets.is_enabled && self.tickets.secret.is_some()
    }

    fn lifetime(&self) -> u32 {
        u32::try_from(PERIOD.as_secs()).unwrap_or(u32::MAX)
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        self.seal(current_period(), session)
    }

    // For TLS 1.2, rustls calls this even if tickets are disabled.
    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        if !self.enabled() {
            return None;
        }
        self.open(current_period(), ticket)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ticketer(secret: u8) -> Ticketer {
        let tickets = Tickets::new(true).with_secret(Some(&[secret; 32]));
        tickets.for_context(ClientAuthContext::NO_CLIENT)
    }

    #[test]
    fn only_nodes_of_the_same_cluster_can_read_a_ticket() {
        let one = ticketer(1);
        let other = ticketer(1);
        let stranger = ticketer(2);
        let ticket = one.encrypt(b"session").unwrap();
        assert_eq!(other.decrypt(&ticket).as_deref(), Some(&b"session"[..]));
        assert_eq!(stranger.decrypt(&ticket), None);
        assert_eq!(
            other
                .tickets
                .for_context(ClientAuthContext([1; 32]))
                .decrypt(&ticket),
            None
        );
        assert_ne!(one.encrypt(b"session").unwrap(), ticket);
    }

    #[test]
    fn a_ticket_is_accepted_until_the_end_of_the_next_period() {
        let tickets = ticketer(1);
        let ticket = tickets.seal(7, b"session").unwrap();
        for (period, read) in [(5, false), (6, true), (7, true), (8, true), (9, false)] {
            assert_eq!(tickets.open(period, &ticket).is_some(), read, "{period}");
        }
    }

    #[test]
    fn tickets_need_a_secret_and_can_be_disabled() {
        let tickets = Tickets::new(true);
        assert!(!tickets.for_context(ClientAuthContext::NO_CLIENT).enabled());
        assert_eq!(
            tickets
                .for_context(ClientAuthContext::NO_CLIENT)
                .encrypt(b"session"),
            None
        );
        let tickets = tickets.with_secret(Some(&[1; 32]));
        assert!(tickets.for_context(ClientAuthContext::NO_CLIENT).enabled());
        let off = Tickets::off().with_secret(Some(&[1; 32]));
        assert!(!off.for_context(ClientAuthContext::NO_CLIENT).enabled());
    }

    #[test]
    fn a_ticket_has_its_period_of_six_hours_which_can_not_be_changed() {
        let tickets = ticketer(1);
        let now = || u32::try_from(Timestamp::now().as_secs() / (6 * 3_600)).unwrap();
        let before = now();
        let ticket = tickets.encrypt(b"session").unwrap();
        let period = u32::from_be_bytes(*ticket.first_chunk().unwrap());
        assert!((before..=now()).contains(&period), "{period}");
        assert_eq!(tickets.lifetime(), 6 * 3_600);

        let mut expired = tickets.seal(period - 2, b"session").unwrap();
        assert_eq!(tickets.decrypt(&expired), None);
        expired[..PERIOD_BYTES].copy_from_slice(&period.to_be_bytes());
        assert_eq!(tickets.decrypt(&expired), None);
    }

    #[test]
    fn a_ticket_is_refused_if_it_is_too_large_or_if_tickets_are_off() {
        let tickets = ticketer(1);
        let overhead = PERIOD_BYTES + SALT_BYTES + TAG_BYTES;
        for (bytes, is_read) in [(32 * 1024, true), (32 * 1024 + 1, false)] {
            let ticket = tickets.encrypt(&vec![0; bytes - overhead]).unwrap();
            assert_eq!(tickets.decrypt(&ticket).is_some(), is_read, "{bytes}");
        }

        let ticket = tickets.encrypt(b"session").unwrap();
        let off = Tickets::off().with_secret(Some(&[1; 32]));
        for refusing in [off, tickets.tickets.with_secret(None)] {
            let ticketer = refusing.for_context(ClientAuthContext::NO_CLIENT);
            assert_eq!(ticketer.decrypt(&ticket), None);
        }
    }

    proptest! {
        #[test]
        fn forged_tickets_are_rejected(
            bytes in prop::collection::vec(any::<u8>(), 0..200),
            at in 0..200_usize,
        ) {
            let tickets = ticketer(1);
            prop_assert_eq!(tickets.decrypt(&bytes), None);
            let mut ticket = tickets.encrypt(&bytes).unwrap();
            let opened = tickets.decrypt(&ticket);
            prop_assert_eq!(opened.as_ref(), Some(&bytes));
            let at = at % ticket.len();
            ticket[at] ^= 1;
            prop_assert_eq!(tickets.decrypt(&ticket), None);
        }
    }
}
