//! A TCP relay in front of a registry, which can cut, stall and garble its responses.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

/// How the relay treats new connections.
#[derive(Clone, Copy, Default)]
pub(crate) enum Mode {
    #[default]
    Forward,
    /// Closes them.
    Cut,
    /// Keeps them open, and never responds.
    Stall,
    /// Responds with 200, and JSON that lists no instances but is no empty list either.
    Garble,
}

const GARBLED: &[u8] = b"HTTP/1.1 200 OK\r\nx-consul-index: 9999\r\ncontent-length: 2\r\n\r\n{}";

#[derive(Default)]
struct State {
    mode: Mode,
    clients: Vec<TcpStream>,
}

/// A relay. Its threads end with the test process.
pub(crate) struct Relay {
    pub(crate) address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Relay {
    pub(crate) fn start(server: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = Self {
            address: listener.local_addr().unwrap(),
            state: Arc::default(),
        };
        let state = relay.state.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let mut state = state.lock().unwrap();
                let mode = state.mode;
                let copy = client.try_clone().unwrap();
                state.clients.push(copy);
                thread::spawn(move || serve(client, server, mode));
            }
        });
        relay
    }

    /// Closes all connections, and sets the mode for new connections.
    pub(crate) fn reset(&self, mode: Mode) {
        let mut state = self.state.lock().unwrap();
        state.mode = mode;
        for client in state.clients.drain(..) {
            // The client may have disconnected already.
            let _ = client.shutdown(Shutdown::Both);
        }
    }
}

fn serve(mut client: TcpStream, server: SocketAddr, mode: Mode) -> io::Result<()> {
    match mode {
        Mode::Forward => {
            let server = TcpStream::connect(server)?;
            let from = server.try_clone()?;
            let to = client.try_clone()?;
            thread::spawn(move || forward(from, to));
            forward(client, server)
        }
        Mode::Cut => client.shutdown(Shutdown::Both),
        Mode::Stall => Ok(()),
        Mode::Garble => {
            while client.read(&mut [0; 4096])? > 0 {
                client.write_all(GARBLED)?;
            }
            Ok(())
        }
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream) -> io::Result<()> {
    to.set_nodelay(true)?;
    let copied = io::copy(&mut from, &mut to);
    to.shutdown(Shutdown::Both).and(copied.map(drop))
}
