//! Targets of an upstream that can refuse, hang or reset connections.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Read, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::Instant,
};

/// How a target handles connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TargetMode {
    /// Responds to requests.
    Serves,
    /// Reads a request, but never responds.
    Hangs,
    /// Reads a request, and closes the connection.
    Resets,
    /// Closes the connection immediately.
    Refuses,
}

/// Requests that the targets received.
#[derive(Default)]
struct Requests {
    /// The time of the last request to a broken target.
    last_broken: Option<Instant>,
    /// The number of requests for each POST path.
    posts: BTreeMap<String, u32>,
}

struct Target {
    address: SocketAddr,
    mode: Arc<Mutex<TargetMode>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Targets that can be broken. Their threads end with the process.
pub struct Targets {
    targets: Vec<Target>,
    requests: Arc<Mutex<Requests>>,
}

impl Targets {
    /// Starts this many working targets on free ports of this IP address.
    pub fn start(count: usize, host: IpAddr) -> Self {
        let requests = Arc::default();
        Self {
            targets: (0..count).map(|_| target(host, &requests)).collect(),
            requests,
        }
    }

    /// The addresses of the targets.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.targets.iter().map(|target| target.address)
    }

    /// Changes how a target handles connections.
    pub fn set_mode(&self, index: usize, mode: TargetMode) {
        *lock(&self.targets[index].mode) = mode;
    }

    /// The time of the last request to a broken target.
    pub fn last_broken_request(&self) -> Option<Instant> {
        lock(&self.requests).last_broken
    }

    /// Returns the number of POST requests that arrived more than once.
    pub fn repeated(&self) -> u32 {
        lock(&self.requests)
            .posts
            .values()
            .map(|times| u32::from(*times > 1))
            .sum()
    }
}

fn target(host: IpAddr, requests: &Arc<Mutex<Requests>>) -> Target {
    let listener = TcpListener::bind((host, 0)).expect("the address has a free port");
    let address = listener.local_addr().expect("the socket is bound");
    let mode = Arc::new(Mutex::new(TargetMode::Serves));
    let requests = requests.clone();
    let current_mode = mode.clone();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let requests = requests.clone();
            let current_mode = current_mode.clone();
            thread::spawn(move || serve(stream, &requests, &current_mode));
        }
    });
    Target { address, mode }
}

fn serve(stream: TcpStream, requests: &Mutex<Requests>, current_mode: &Mutex<TargetMode>) {
    if *lock(current_mode) == TargetMode::Refuses {
        lock(requests).last_broken = Some(Instant::now());
        return;
    }
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            match stream.read_line(&mut head) {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }

        let length = head.to_ascii_lowercase();
        let length = length
            .lines()
            .find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
        if stream
            .read_exact(&mut vec![0; length.unwrap_or(0)])
            .is_err()
        {
            return;
        }

        let mut words = head.split(' ');
        if let (Some("POST"), Some(path)) = (words.next(), words.next()) {
            *lock(requests).posts.entry(path.to_owned()).or_default() += 1;
        }

        let mode = *lock(current_mode);
        if mode != TargetMode::Serves {
            lock(requests).last_broken = Some(Instant::now());
        }
        match mode {
            TargetMode::Serves => {}
            TargetMode::Hangs => wait_until_closed(&mut stream),
            TargetMode::Resets | TargetMode::Refuses => return,
        }
        if stream
            .get_mut()
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
            .is_err()
        {
            return;
        }
    }
}

fn wait_until_closed(stream: &mut BufReader<TcpStream>) {
    let mut line = String::new();
    while matches!(stream.read_line(&mut line), Ok(read) if read > 0) {}
}
