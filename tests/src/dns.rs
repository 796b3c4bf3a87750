//! A name server over UDP whose answers are set by a test.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering},
    },
    thread,
};

/// Types of records (RFC 1035, RFC 3596, RFC 2782).
const A: u16 = 1;
const AAAA: u16 = 28;
const SRV: u16 = 33;

/// The data of a DNS record.
#[derive(Debug, Clone)]
pub enum Record {
    /// An address (A or AAAA).
    Address(IpAddr),
    /// A server of a service (SRV).
    Service {
        /// Clients try servers with a lower priority first.
        priority: u16,
        /// The share of this server among servers of the same priority.
        weight: u16,
        /// The port of the server.
        port: u16,
        /// The host name of the server.
        host: String,
    },
}

/// A name server. Its thread ends with the test's process.
pub struct Dns {
    /// The address of the name server.
    pub address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    names: Mutex<HashMap<String, Vec<Record>>>,
    queries: AtomicUsize,
    is_silent: AtomicBool,
    ttl_s: AtomicU16,
}

impl Dns {
    /// Starts a name server without any names, on a free loopback port.
    pub fn start() -> Self {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("loopback has a free port");
        let address = socket.local_addr().expect("the socket is bound");
        let shared = Arc::new(Shared {
            ttl_s: AtomicU16::new(1),
            ..Shared::default()
        });
        let serving = shared.clone();
        thread::spawn(move || {
            let mut query = [0; 512];
            while let Ok((length, from)) = socket.recv_from(&mut query) {
                serving.queries.fetch_add(1, Ordering::Relaxed);
                if !serving.is_silent.load(Ordering::Relaxed)
                    && let Some(answer) = serving.answer(&query[..length])
                {
                    // The client may have closed its socket.
                    let _ = socket.send_to(&answer, from);
                }
            }
        });
        Self { address, shared }
    }

    /// Sets the TTL of all records. The default is one second.
    pub fn set_ttl(&self, seconds: u16) {
        self.shared.ttl_s.store(seconds, Ordering::Relaxed);
    }

    /// Sets the records of a name.
    pub fn set(&self, name: &str, records: &[Record]) {
        self.shared
            .names()
            .insert(name.to_owned(), records.to_vec());
    }

    /// Sets the addresses of a name.
    pub fn set_addresses(&self, name: &str, addresses: &[&str]) {
        let address = |text: &&str| Record::Address(text.parse().expect("an address"));
        self.set(name, &addresses.iter().map(address).collect::<Vec<_>>());
    }

    /// Stops answering queries, or answers them again.
    pub fn silence(&self, is_silent: bool) {
        self.shared.is_silent.store(is_silent, Ordering::Relaxed);
    }

    /// Returns the number of queries received.
    pub fn queries(&self) -> usize {
        self.shared.queries.load(Ordering::Relaxed)
    }
}

impl Shared {
    fn names(&self) -> MutexGuard<'_, HashMap<String, Vec<Record>>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the response to a query with one question (RFC 1035, section 4).
    fn answer(&self, query: &[u8]) -> Option<Vec<u8>> {
        let mut name = String::new();
        let mut at = 12;
        loop {
            let length = usize::from(*query.get(at)?);
            let label = query.get(at + 1..at + 1 + length)?;
            at += 1 + length;
            if length == 0 {
                break;
            }
            name.push_str(&String::from_utf8_lossy(label).to_ascii_lowercase());
            name.push('.');
        }

        let query_type = u16::from_be_bytes(query.get(at..at + 2)?.try_into().ok()?);
        let question = query.get(12..at + 4)?;
        let names = self.names();
        let records = names.get(name.trim_end_matches('.'));
        let answers: Vec<(u16, Vec<u8>)> =
            records.into_iter().flatten().map(Record::data).collect();
        let answers: Vec<_> = answers
            .into_iter()
            .filter(|(kind, _)| *kind == query_type)
            .collect();

        // A response with "recursion desired" and "recursion available". Code 3 means that the name
        // does not exist.
        let code: u16 = if records.is_some() { 0x8180 } else { 0x8183 };
        let count = u16::try_from(answers.len()).ok()?;
        let mut answer = query.get(..2)?.to_vec();
        for number in [code, 1, count, 0, 0] {
            answer.extend(number.to_be_bytes());
        }
        answer.extend(question);

        let ttl_s = self.ttl_s.load(Ordering::Relaxed);
        for (kind, data) in answers {
            // A pointer to the name in the question, and class IN.
            for number in [0xC00C, kind, 1, 0, ttl_s, u16::try_from(data.len()).ok()?] {
                answer.extend(number.to_be_bytes());
            }
            answer.extend(data);
        }
        Some(answer)
    }
}

impl Record {
    /// Returns the record type and the encoded data.
    fn data(&self) -> (u16, Vec<u8>) {
        match self {
            Self::Address(IpAddr::V4(address)) => (A, address.octets().to_vec()),
            Self::Address(IpAddr::V6(address)) => (AAAA, address.octets().to_vec()),
            Self::Service {
                priority,
                weight,
                port,
                host,
            } => {
                let mut data: Vec<u8> = [priority, weight, port]
                    .into_iter()
                    .flat_map(|number| number.to_be_bytes())
                    .collect();
                for label in host.split('.') {
                    data.push(u8::try_from(label.len()).expect("a label is short"));
                    data.extend(label.as_bytes());
                }
                data.push(0);
                (SRV, data)
            }
        }
    }
}
